//! Reports a result that duplicates would receive with a different value, and decides whether to store it.

use tracing::Span;

use super::Engine;
use crate::codec::Difference;
use crate::metrics;
use crate::telemetry::instruments::Instruments;

impl Engine {
    /// Counts and logs a lossy result. Returns whether it may be stored.
    pub(crate) fn accept_lossy(&self, difference: &Difference, instruments: &Instruments, span: &Span) -> bool {
        let is_accepted = !self.settings().refuses_lossy_results;
        instruments.add_one(metrics::LOSSY_RESULTS);
        if instruments.lossy_warning.is_due() {
            let message = if is_accepted {
                "the result changes when it is deserialized, so duplicates will receive a different value"
            } else {
                "the result changes when it is deserialized, so `refuse_lossy_results` keeps it from being stored"
            };
            tracing::warn!(
                parent: span,
                operation = &**instruments.operation(),
                result_type = difference.type_name,
                field = difference.field(),
                "{message}"
            );
        }
        is_accepted
    }
}
