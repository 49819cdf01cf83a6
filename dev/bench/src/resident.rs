//! The memory use of this process.

use std::fs;

use crate::failure::Failure;

/// Returns the peak resident memory in KiB. This needs Linux.
pub(crate) fn peak_resident_kib() -> Result<u32, Failure> {
    let status = fs::read_to_string("/proc/self/status")?;
    Ok(status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).ok_or("no VmHWM")?.parse()?)
}
