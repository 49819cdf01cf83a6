//! How an annotated method uses `self`, from which a step finds out that its caller would skip it.

/// The description of an annotated method. Not public API: the attribute's expansion has one for each method that calls
/// another on `self`, or that has a part of `self` in its scope or key.
///
/// Fields are written as in the source, such as `self.user.id`.
#[derive(Debug)]
pub struct Method {
    /// Returns the name of the `Self` type.
    pub self_type: fn() -> &'static str,
    /// The method's name in Rust.
    pub name: &'static str,
    /// The methods that its body calls as `self.name(…)`.
    pub calls: &'static [&'static str],
    /// The fields in its scope and its key, which its callers need too.
    pub needs: &'static [&'static str],
    /// The fields in its scope, key and fingerprint. A getter counts as the field of its name.
    pub identifying: &'static [&'static str],
    /// The methods of `self` that those expressions call. Each stands for the fields of its name at any depth.
    pub getters: &'static [&'static str],
    /// The fields in its `skip(…)`.
    pub skipped: &'static [&'static str],
}

impl Method {
    /// If this method calls `step`, returns a field that tells the calls of `step` apart, but not its own.
    pub(crate) fn lacks(&self, step: &Self) -> Option<&'static str> {
        if !self.calls.contains(&step.name) {
            return None;
        }
        let field = step.needs.iter().copied().find(|field| !self.accounts_for(field))?;
        ((self.self_type)() == (step.self_type)()).then_some(field)
    }

    fn accounts_for(&self, field: &str) -> bool {
        // A part stands for the whole field, because a step with `scope = self.user.id()` needs all of `self.user`.
        self.identifying.iter().any(|known| is_within(field, known) || is_within(known, field))
            || field.split('.').any(|member| self.getters.contains(&member))
            || self.skipped.iter().any(|skipped| is_within(field, skipped))
    }
}

/// Returns whether `field` is `outer` or a part of it.
fn is_within(field: &str, outer: &str) -> bool {
    field.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}
