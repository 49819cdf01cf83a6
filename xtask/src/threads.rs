//! Decides how many tests run concurrently.

use std::num::NonZero;
use std::thread;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The open files to allow for each test, with its runtimes, servers and connections.
const FILES_PER_TEST: u64 = 64;
/// The highest soft limit that every version of macOS accepts. Its default is 256.
const WANTED_FILES: u64 = 10_240;

/// Raises the limit of open files, which the tests inherit, and returns the number of threads that it allows.
pub(crate) fn for_tests() -> u64 {
    let cores = thread::available_parallelism().map_or(2, NonZero::get);
    allowed(cores as u64, raise_file_limit())
}

/// Most tests wait for a server, so more of them run concurrently than there are cores.
fn allowed(cores: u64, files: u64) -> u64 {
    (5 * cores).min(files / FILES_PER_TEST).max(1)
}

/// Returns the new soft limit.
fn raise_file_limit() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current = current.unwrap_or(u64::MAX);
    let wanted = maximum.unwrap_or(u64::MAX).min(WANTED_FILES);
    let is_raised = wanted > current && setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).is_ok();
    if is_raised { wanted } else { current }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_hard_limit_reduces_the_threads() {
        assert_eq!([WANTED_FILES, 256, 20].map(|files| allowed(10, files)), [50, 4, 1]);
    }

    #[test]
    fn a_low_soft_limit_is_raised() {
        setrlimit(Resource::Nofile, Rlimit { current: Some(200), ..getrlimit(Resource::Nofile) }).unwrap();
        assert!(raise_file_limit() > 200);
        assert!(getrlimit(Resource::Nofile).current > Some(200));
    }
}
