//! The report of the overhead benchmarks, as JSON and as text.

use std::fmt;

use serde::Serialize;

use crate::commands::CommandsPerCall;
use crate::many_keys::ManyKeys;
use crate::memory::BytesPerKey;
use crate::throughput::{Case, Load, Row};

#[derive(Serialize)]
pub(crate) struct Report {
    pub(crate) rows: Vec<Row>,
    pub(crate) many_keys: ManyKeys,
    pub(crate) bytes_per_key: BytesPerKey,
    pub(crate) commands_per_call: CommandsPerCall,
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "| Call | Callers | Result | idem/s | Baseline/s | Ratio | Ratio to Nagle | p50 ratio | p99 ratio | Commands |"
        )?;
        writeln!(out, "|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|")?;
        for Row { load, idem, by_hand, ratio, ratio_nagle, p50_ratio, p99_ratio, .. } in &self.rows {
            let commands = match load.case {
                Case::First => self.commands_per_call.first,
                Case::Replay => self.commands_per_call.replay,
                Case::Conflict => self.commands_per_call.conflict,
            };
            let Load { case, callers, bytes } = load;
            let idem_rate = idem.per_second;
            let baseline_rate = by_hand.per_second;
            writeln!(
                out,
                "| {case:?} | {callers} | {bytes} B | {idem_rate} | {baseline_rate} | {ratio:.2} | {ratio_nagle:.2} \
                 | {p50_ratio:.2} | {p99_ratio:.2} | {commands} |"
            )?;
        }
        let ManyKeys { keys, few, many, bytes_per_key } = &self.many_keys;
        let ratio = few / many;
        writeln!(
            out,
            "\nfirst-call time with {keys} records, relative to 10000: {ratio:.2}; {bytes_per_key:.0} bytes per record"
        )?;
        self.write_bytes(out)
    }
}

impl Report {
    fn write_bytes(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = &self.bytes_per_key;
        writeln!(out, "\nbytes per key               bare SET       idem   ratio")?;
        let lines = [
            ("36 bytes, same Redis key", bytes.bare_set, bytes.idem),
            ("36 bytes, user's key", bytes.bare_set_users_key, bytes.idem),
            ("38 bytes, same Redis key", bytes.bare_set_uuid, bytes.idem_uuid),
        ];
        for (what, bare, idem) in lines {
            writeln!(out, "{what:24} {bare:11.1} {idem:10.1} {:7.3}", idem / bare)?;
        }
        writeln!(out, "(the user's key is 36 characters; \"same Redis key\" includes idem's prefix on both sides)")
    }
}
