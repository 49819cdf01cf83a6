//! How the options of nested layers compare and combine.

use std::sync::Arc;

use idem_core::{OnConflict, OnOutage, Policy};

use crate::config::{Config, Storage, combine};

impl Config {
    /// Whether the key may be something other than the header's value.
    pub(super) fn derives_key(&self) -> bool {
        self.admit.is_some() || self.is_webhook
    }

    /// Whether this layer adds nothing to the scope of `outer`. This compares the functions, because their results can
    /// be equal by coincidence, as for user 1 of tenant 1.
    pub(super) fn scopes_like(&self, outer: &Self) -> bool {
        let stateless_type_id = |config: &Self| config.scope.as_ref()?.1;
        inherits(self.scope.as_ref(), outer.scope.as_ref())
            || stateless_type_id(self).is_some_and(|own| Some(own) == stateless_type_id(outer))
    }

    /// Whether `outer` has every `omit_headers` function of this layer.
    pub(super) fn omits_like(&self, outer: &Self) -> bool {
        let outers = || outer.storage.iter().flat_map(|storage| &storage.omitted);
        let mut own = self.storage.iter().flat_map(|storage| &storage.omitted);
        own.all(|own| outers().any(|outer| Arc::ptr_eq(own, outer)))
    }

    /// Whether this layer finds its store, name, scope and key as `outer` does.
    pub(super) fn locates_like(&self, outer: &Self) -> bool {
        self.engine.id() == outer.engine.id()
            && self.headers() == outer.headers()
            && self.name == outer.name
            && self.scopes_like(outer)
    }

    /// Whether this layer has neither a scope function nor storage options of its own.
    pub(super) fn stores_like(&self, outer: &Self) -> bool {
        inherits(self.scope.as_ref(), outer.scope.as_ref()) && inherits(self.storage.as_ref(), outer.storage.as_ref())
    }

    /// Combines these options with those of an enclosing layer. Fails with the name of an option that cannot take
    /// effect because `outer` handles the request first.
    pub(super) fn merge_with_outer(&self, outer: &Self) -> Result<Self, &'static str> {
        let storage = match (&self.storage, &outer.storage) {
            (Some(own), Some(outer)) if !Arc::ptr_eq(own, outer) => Some(Arc::new(Storage {
                policy: combine(outer.policy, own.policy),
                verdicts: [&outer.verdicts[..], &own.verdicts[..]].concat(),
                omitted: [&own.omitted[..], &outer.omitted[..]].concat(),
            })),
            (own, outer) => own.as_ref().or(outer.as_ref()).cloned(),
        };
        let Self { comparison, render, cancels_on_disconnect, .. } = outer.clone();
        let engine_choice = self.engine_choice.or(outer.engine_choice);
        let route = self.route.as_ref().or(outer.route.as_ref()).cloned();
        let mut combined =
            Self { storage, comparison, render, route, cancels_on_disconnect, engine_choice, ..self.clone() };
        combined.replay_header = self.replay_header.as_ref().or(outer.replay_header.as_ref()).cloned();
        combined.task_locals.extend(outer.task_locals.iter().cloned());
        combined.resolve_policy();
        let ineffective = [
            ("compare_*", !inherits(self.comparison.as_ref(), outer.comparison.as_ref())),
            ("render_errors", !inherits(self.render.as_ref(), outer.render.as_ref())),
            ("cancel_on_disconnect", self.cancels_on_disconnect && !cancels_on_disconnect),
        ];
        ineffective
            .into_iter()
            .find(|(_, is_ineffective)| *is_ineffective)
            .map_or(Ok(combined), |(option, _)| Err(option))
    }

    /// Warns of the options that can't take full effect because `outer` claims first.
    pub(super) fn warn_about_overrides(&self, outer: &Self, has_record: bool) {
        let own_policy = self.policy;
        let outer_policy = outer.policy;
        let waits = |policy: Policy| matches!(policy.get_on_conflict(), OnConflict::Wait(_));
        let overrides = [
            ("OnConflict::Wait", waits(own_policy) && !waits(outer_policy)),
            (
                "OnOutage::RunUnprotected",
                own_policy.get_on_outage() != OnOutage::Refuse && outer_policy.get_on_outage() == OnOutage::Refuse,
            ),
            ("route", !has_record && self.route.is_some() && outer.route.is_none()),
            ("replay_header", !has_record && self.replay_header != outer.replay_header),
        ];
        for ((option, is_overridden), warning) in overrides.into_iter().zip(&self.warnings.overrides) {
            if is_overridden {
                warning.call_once(|| {
                    tracing::warn!(
                        option,
                        "an outer idempotency layer claims the key first and lacks this option: set it there too"
                    );
                });
            }
        }
    }
}

fn inherits<T: ?Sized>(own: Option<&Arc<T>>, outer: Option<&Arc<T>>) -> bool {
    own.is_none_or(|own| outer.is_some_and(|outer| Arc::ptr_eq(own, outer)))
}
