//! Reports a result that is not stored because duplicates would receive a different value.

use tracing::Span;

use super::instruments::Instruments;
use crate::metrics;

impl Instruments {
    pub(crate) fn report_lossy(&self, result_type: &str, field: Option<&str>, span: &Span) {
        self.add_one(metrics::LOSSY_RESULTS);
        if self.lossy_warning.is_due() {
            tracing::warn!(
                parent: span,
                operation = &**self.operation(),
                result_type,
                field,
                "the result changes when it is deserialized, so it is not stored; duplicates will fail with \
                 `ResultNotKept`"
            );
        }
    }
}
