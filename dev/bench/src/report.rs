//! The figures, and how they are shown.

use std::fmt;

use serde::Serialize;

use crate::batch::Batch;
use crate::far::Far;
use crate::load::Round;
use crate::many_keys::ManyKeys;
use crate::throughput::{Case, Load};

#[derive(Serialize)]
pub(crate) struct Report {
    pub(crate) rows: Vec<Row>,
    pub(crate) far: Vec<Far>,
    pub(crate) batch: Batch,
    pub(crate) many_keys: ManyKeys,
    pub(crate) bytes_per_key: BytesPerKey,
    pub(crate) commands_per_call: CommandsPerCall,
    pub(crate) in_process_ns: InProcess,
}

/// idem beside the same commands by hand, under one load. Ratios are idem's figures over the others.
#[derive(Serialize)]
pub(crate) struct Row {
    #[serde(flatten)]
    load: Load,
    idem: Summary,
    by_hand: Summary,
    /// By hand, without `TCP_NODELAY`.
    by_hand_nagle: Summary,
    ratio: f64,
    ratio_nagle: f64,
    p50_ratio: f64,
    p99_ratio: f64,
}

#[derive(Serialize)]
struct Summary {
    /// The median round.
    per_second: f64,
    p50_us: f64,
    p99_us: f64,
    /// Processor time of the server for each call.
    server_us: f64,
}

/// The measurements of one side.
pub(crate) struct Figures {
    per_second: Vec<f64>,
    took: Vec<f32>,
    server_time: f64,
}

impl Figures {
    pub(crate) const fn new() -> Self {
        Self { per_second: Vec::new(), took: Vec::new(), server_time: 0.0 }
    }

    pub(crate) fn add(&mut self, round: Round, server_time: f64) {
        self.per_second.push(round.per_second);
        self.took.extend(round.took);
        self.server_time += server_time;
    }

    #[expect(clippy::cast_precision_loss, reason = "nobody makes 2^52 calls")]
    fn summary(mut self) -> Summary {
        self.took.sort_unstable_by(f32::total_cmp);
        let quantile = |percent| f64::from(self.took.get(self.took.len() * percent / 100).copied().unwrap_or_default());
        Summary {
            per_second: median(&self.per_second).round(),
            p50_us: quantile(50).round(),
            p99_us: quantile(99).round(),
            server_us: rounded(self.server_time * 1e6 / self.took.len() as f64),
        }
    }
}

impl Row {
    pub(crate) fn new(load: Load, figures: [Figures; 3]) -> Self {
        let [idem, by_hand, by_hand_nagle] = figures.map(Figures::summary);
        Self {
            load,
            ratio: rounded(idem.per_second / by_hand.per_second),
            ratio_nagle: rounded(idem.per_second / by_hand_nagle.per_second),
            p50_ratio: rounded(idem.p50_us / by_hand.p50_us),
            p99_ratio: rounded(idem.p99_us / by_hand.p99_us),
            idem,
            by_hand,
            by_hand_nagle,
        }
    }
}

fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// `bare_set` and `idem` are the figures to compare: the same 36 bytes of JSON under Redis keys of the same length, in
/// which the user's key is 36 characters and the rest is what idem puts around it.
#[derive(Serialize)]
pub(crate) struct BytesPerKey {
    pub(crate) bare_set: f64,
    pub(crate) idem: f64,
    /// The same payload under the user's 36 characters alone.
    pub(crate) bare_set_users_key: f64,
    /// A text of 36 characters, so 38 bytes of JSON.
    pub(crate) bare_set_uuid: f64,
    pub(crate) idem_uuid: f64,
}

#[derive(Serialize)]
pub(crate) struct CommandsPerCall {
    pub(crate) first: usize,
    pub(crate) replay: usize,
    pub(crate) conflict: usize,
}

/// Nanoseconds per call, in the least disturbed round.
#[derive(Serialize)]
pub(crate) struct InProcess {
    pub(crate) alone: PerCall,
    /// With a Prometheus exporter.
    pub(crate) measured: PerCall,
    /// And with a subscriber that takes the spans.
    pub(crate) traced: PerCall,
    /// With a `CachedStore` in front of a Redis, which first calls ask.
    pub(crate) cached: PerCall,
}

#[derive(Serialize)]
pub(crate) struct PerCall {
    pub(crate) first: f64,
    pub(crate) replay: f64,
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
            let idem = idem.per_second;
            let by_hand = by_hand.per_second;
            writeln!(
                out,
                "| {case:?} | {callers} | {bytes} B | {idem} | {by_hand} | {ratio:.2} | {ratio_nagle:.2} | {p50_ratio:.2} \
                 | {p99_ratio:.2} | {commands} |"
            )?;
        }
        for Far { callers, round_trips, .. } in &self.far {
            writeln!(out, "\nfirst call, {callers} callers, server 5 ms away: {round_trips:.2} round trips")?;
        }
        let Batch { one_by_one, together, by_hand } = &self.batch;
        writeln!(
            out,
            "\n500 messages, per second: {one_by_one:.0} sequential, {together:.0} concurrent, {by_hand:.0} hand-pipelined"
        )?;
        let ManyKeys { keys, few, many, bytes_per_key } = &self.many_keys;
        let ratio = few / many;
        writeln!(
            out,
            "\nfirst-call time with {keys} records, relative to 10000: {ratio:.2}; {bytes_per_key:.0} bytes per record"
        )?;
        self.write_bytes(out)?;
        self.write_in_process(out)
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

    fn write_in_process(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "\nnanoseconds per call in memory       first     replay")?;
        let InProcess { alone, measured, traced, cached } = &self.in_process_ns;
        for (what, ns) in [("idem", alone), ("with an exporter", measured), ("with an exporter and spans", traced)] {
            writeln!(out, "{what:32} {:9} {:10}", ns.first, ns.replay)?;
        }
        writeln!(out, "{:32} {:>9} {:10}", "from a cache", "", cached.replay)
    }
}

/// The middle value; 0 of none.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}
