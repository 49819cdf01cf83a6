//! Stores the OpenTelemetry context of a call with its result, so that replays can link to it. Requires the
//! `opentelemetry` feature.

use tracing::Span;

use crate::record::TraceContext;

cfg_select! {
    feature = "opentelemetry" => {
        use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState};
        use tracing_opentelemetry::OpenTelemetrySpanExt as _;

        /// Returns the OpenTelemetry context of `span`, or `None` if it is not part of a trace.
        pub(crate) fn context_of(span: &Span) -> Option<TraceContext> {
            let context = span.context();
            let otel_span = context.span();
            let span_context = otel_span.span_context();
            span_context.is_valid().then(|| TraceContext {
                trace_id: span_context.trace_id().to_bytes(),
                span_id: span_context.span_id().to_bytes(),
                flags: span_context.trace_flags().to_u8(),
            })
        }

        /// Links `span` to the span of the call that produced the replayed result.
        pub(crate) fn link(span: &Span, to: TraceContext) {
            let TraceContext { trace_id, span_id, flags } = to;
            span.add_link(SpanContext::new(
                TraceId::from_bytes(trace_id),
                SpanId::from_bytes(span_id),
                TraceFlags::new(flags),
                true,
                TraceState::NONE,
            ));
        }
    }
    _ => {
        pub(crate) fn context_of(_: &Span) -> Option<TraceContext> {
            None
        }

        pub(crate) fn link(_: &Span, _: TraceContext) {}
    }
}
