//! Summary statistics over measured rounds.

use serde::Serialize;

use crate::load::Round;

#[derive(Serialize)]
pub(crate) struct Summary {
    /// The median round.
    pub(crate) per_second: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// Processor time of the server for each call.
    pub(crate) server_us: f64,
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
    pub(crate) fn summary(mut self) -> Summary {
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

pub(crate) fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// Returns the median, or 0 if `values` is empty.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}
