//! Sums the counters of many workers, as `sum without (instance)` would in Prometheus.

use std::collections::BTreeMap;
use std::fmt;

/// Metrics in Prometheus' text form, summed.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    families: BTreeMap<String, Family>,
}

#[derive(Debug, Default)]
struct Family {
    /// The lines `# HELP …` and `# TYPE …`.
    comments: Vec<String>,
    series: BTreeMap<String, f64>,
}

impl Totals {
    /// Adds the metrics of one worker.
    pub(crate) fn add(&mut self, rendered: &str) {
        for line in rendered.lines() {
            if let Some(comment) = line.strip_prefix("# ") {
                let name = comment.split(' ').nth(1).unwrap_or_default();
                let comments = &mut self.family(name).comments;
                if !comments.iter().any(|known| known == line) {
                    comments.push(line.to_owned());
                }
            } else if let Some((series, value)) = line.rsplit_once(' ')
                && let Ok(value) = value.parse::<f64>()
            {
                let name = series.split('{').next().unwrap_or_default();
                *self.family(name).series.entry(series.to_owned()).or_default() += value;
            }
        }
    }

    /// Returns the nonzero counters, one per line.
    pub(crate) fn counted(&self) -> String {
        let counters = self.families.iter().filter(|(name, _)| name.ends_with("_total"));
        let series = counters.flat_map(|(_, family)| &family.series).filter(|(_, value)| **value > 0.0);
        series.map(|(series, value)| format!("{series} {value}")).collect::<Vec<_>>().join("\n")
    }

    fn family(&mut self, name: &str) -> &mut Family {
        self.families.entry(name.to_owned()).or_default()
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for family in self.families.values() {
            for comment in &family.comments {
                writeln!(f, "{comment}")?;
            }
            for (series, value) in &family.series {
                writeln!(f, "{series} {value}")?;
            }
        }
        Ok(())
    }
}
