//! The types with which the compiler checks that a layer has a name.

/// The state of an [`IdempotencyLayer`](crate::IdempotencyLayer) that has a name, and can be applied. It is the
/// default.
#[derive(Debug, Clone, Copy)]
pub enum Named {}

/// The state of an [`IdempotencyLayer`](crate::IdempotencyLayer) until you call
/// [`name`](crate::IdempotencyLayer::name).
///
/// **If the layer is deployed without a name, a wrong one makes retries run again.** The entry for 0.2.0 in idem's
/// changelog says which name keeps its records.
// The compiler prints only the type's name for mismatched types, so the name has to say what is missing.
#[derive(Debug, Clone, Copy)]
pub enum NameRequired {}

#[diagnostic::on_unimplemented(
    message = "this `IdempotencyLayer` has no name",
    label = "call `.name(\"…\")` on it",
    note = "records are stored under the name, so a wrong one makes retries run again",
    note = "if this layer is deployed, the entry for 0.2.0 in idem's CHANGELOG.md says which name keeps its records"
)]
pub trait HasName {}

impl HasName for Named {}
