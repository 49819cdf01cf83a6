//! Records a day of scrapes, one per minute.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use idem::metrics::{ALL, MetricKind};
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use super::exporter::{Exporter, is_read};
use crate::alerts::samples;

pub const MINUTES: u32 = 24 * 60;
pub const MINUTE: Duration = Duration::from_mins(1);

/// The scrapes of each process of a service.
pub struct Day(pub Vec<Scrapes>);

/// The consecutive scrapes of one process.
#[derive(Default)]
pub struct Scrapes {
    count: usize,
    /// Each series, with the number of scrapes before its first value.
    series: BTreeMap<String, (usize, Vec<f64>)>,
    latest: String,
}

pub fn paused_runtime() -> Runtime {
    Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime")
}

impl Day {
    /// Runs `traffic` with the number of each minute, in one process and on a paused clock.
    pub fn of(traffic: impl AsyncFn(u32)) -> Self {
        let exporter = Exporter::default();
        let _recording = metrics::set_default_local_recorder(&exporter);
        let mut scrapes = Scrapes::default();
        // The runtime outlives the check for faults, because dropping it cancels the calls that are still running.
        let runtime = paused_runtime();
        runtime.block_on(async {
            idem_core::macros::test_engine();
            for minute in 0..MINUTES {
                tokio::join!(sleep(MINUTE), Box::pin(traffic(minute)));
                scrapes.push(exporter.scrape());
            }
        });
        exporter.assert_no_faults();
        Self(vec![scrapes])
    }

    /// Runs `traffic` on the real clock, and repeats its scrapes for a day. It calls its argument to end each minute.
    pub fn repeating(traffic: impl AsyncFnOnce(&mut dyn FnMut())) -> Self {
        let exporter = Exporter::default();
        let _recording = metrics::set_default_local_recorder(&exporter);
        let mut scrapes = Scrapes::default();
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            idem_core::macros::test_engine();
            Box::pin(traffic(&mut || scrapes.push(exporter.scrape()))).await;
        });
        exporter.assert_no_faults();
        scrapes.repeat_for_a_day();
        Self(vec![scrapes])
    }

    /// Returns each series with its labels and its values, in promtool's notation.
    pub fn input_series(&self, job: &str) -> Vec<(String, String)> {
        let bounds: BTreeSet<_> = self.0.iter().flat_map(Scrapes::bounds_in_use).collect();
        let mut input = Vec::new();
        for (instance, scrapes) in self.0.iter().enumerate() {
            for (series, (missed, values)) in &scrapes.series {
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                if !is_read(name) || bound(series).is_some_and(|bound| !bounds.contains(bound)) {
                    continue;
                }
                // The first scrape is at the end of the first minute.
                let gap = "_ ".repeat(missed + 1);
                let values: Vec<_> = values.iter().map(f64::to_string).collect();
                let series = format!(r#"{name}{{job="{job}",instance="{instance}",{labels}"#);
                input.push((series, format!("{gap}{} stale", values.join(" "))));
            }
        }
        input
    }
}

impl Scrapes {
    pub fn starting_in(minute: u32) -> Self {
        Self { count: minute.try_into().expect("a minute of the day"), ..Self::default() }
    }

    pub fn push(&mut self, scrape: String) {
        for (series, value) in samples(&scrape) {
            let value = value.parse().expect("a number");
            if let Some((_, values)) = self.series.get_mut(series) {
                values.push(value);
            } else {
                self.series.insert(series.to_owned(), (self.count, vec![value]));
            }
        }
        self.count += 1;
        self.latest = scrape;
    }

    /// Repeats the values of gauges, and the increases of all other series.
    fn repeat_for_a_day(&mut self) {
        let minutes = usize::try_from(MINUTES).expect("a small number");
        for (series, (_, values)) in &mut self.series {
            let is_gauge = ALL.iter().any(|metric| metric.kind == MetricKind::Gauge && series.starts_with(metric.name));
            let period = values.len();
            let increase = if is_gauge { 0.0 } else { values[period - 1] };
            for minute in period..minutes {
                values.push(values[minute - period] + increase);
            }
        }
    }

    /// Returns both bounds of each bucket that has observations. Other bounds do not affect a quantile, and take
    /// promtool a long time to read.
    fn bounds_in_use(&self) -> Vec<&str> {
        let buckets: Vec<_> =
            samples(&self.latest).filter_map(|(series, count)| Some((bound(series)?, count))).collect();
        let mut bounds = vec!["+Inf"];
        let mut previous = ("+Inf", "0");
        for (bound, count) in buckets {
            if count != previous.1 {
                bounds.extend([previous.0, bound]);
            }
            previous = if bound == "+Inf" { (bound, "0") } else { (bound, count) };
        }
        bounds
    }
}

/// Returns the upper bound of a series that is a histogram's bucket.
fn bound(series: &str) -> Option<&str> {
    series.split_once("le=\"")?.1.split('"').next()
}
