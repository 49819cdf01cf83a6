//! The static description of a function that has the `#[idempotent]` attribute.

use std::any::type_name;
use std::fmt;
use std::panic::Location;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use crate::policy::{OnConflict, Policy};

/// An annotated function. Not public API: the attribute's expansion has one for each function.
#[derive(Debug)]
pub struct Site {
    pub(crate) name: &'static str,
    /// Returns the type name of a closure inside the function, which starts with the function's full path. This is
    /// `None` if the attribute has an explicit `name`.
    path: Option<fn() -> &'static str>,
    retention: Option<Duration>,
    lease: Option<Duration>,
    wait: Option<Duration>,
    pub(crate) recover_after: Option<Duration>,
    /// The source location of the attribute.
    pub(crate) location: &'static Location<'static>,
    /// The ID of the engine that last verified that no other function uses this name.
    pub(crate) known_to: AtomicU64,
}

impl Site {
    /// Creates the site of a function whose operation is called `name`.
    #[must_use]
    #[track_caller]
    pub const fn new(name: &'static str) -> Self {
        Self {
            name,
            path: None,
            retention: None,
            lease: None,
            wait: None,
            recover_after: None,
            location: Location::caller(),
            known_to: AtomicU64::new(0),
        }
    }

    /// Marks the name as the default one, which is the module path and the function's name. The argument is a closure
    /// defined inside that function. Its type name includes any enclosing function, which the attribute itself
    /// cannot see.
    #[must_use]
    pub const fn unnamed<F: Fn() + Copy>(mut self, _: F) -> Self {
        self.path = Some(type_name::<F>);
        self
    }

    /// Sets the attribute's `retention` option.
    #[must_use]
    pub const fn retention(mut self, retention: Duration) -> Self {
        self.retention = Some(retention);
        self
    }

    /// Sets the attribute's `lease` option.
    #[must_use]
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.lease = Some(lease);
        self
    }

    /// Sets the attribute's `wait` option.
    #[must_use]
    pub const fn wait(mut self, limit: Duration) -> Self {
        self.wait = Some(limit);
        self
    }

    /// Sets the attribute's `recover_after` option.
    #[must_use]
    pub const fn recover_after(mut self, delay: Duration) -> Self {
        self.recover_after = Some(delay);
        self
    }

    /// Overrides `policy` with the attribute's durations.
    pub(crate) fn apply_to(&self, mut policy: Policy) -> Policy {
        if let Some(retention) = self.retention {
            policy = policy.retention(retention);
        }
        if let Some(lease) = self.lease {
            policy = policy.lease(lease);
        }
        if let Some(limit) = self.wait {
            policy = policy.on_conflict(OnConflict::Wait(limit));
        }
        policy
    }

    /// Returns whether the function has the default name, which changes if it is moved.
    pub(crate) const fn is_unnamed(&self) -> bool {
        self.path.is_some()
    }

    /// Returns whether the default name leaves out part of the function's path, so that another function may have it
    /// too.
    pub(crate) fn has_ambiguous_name(&self) -> bool {
        let unraw = |path: &str| path.replace("r#", "");
        self.path.is_some_and(|path| !unraw(path()).starts_with(&format!("{}::{{", unraw(self.name))))
    }
}

/// Two functions have the same operation name, so each would replay the other's results.
#[derive(Debug, thiserror::Error)]
pub(crate) struct NameError {
    pub(crate) first: &'static Location<'static>,
    pub(crate) second: &'static Location<'static>,
}

impl fmt::Display for NameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, second } = self;
        if first != second {
            return write!(
                f,
                "two functions have this name: {first} and {second}; give a new `name` to the one that was deployed \
                 later, because a new name hides a function's records"
            );
        }
        write!(
            f,
            "two functions have this name, both from the attribute at {first}; another macro may have copied it, so move \
             the attribute and the body to a separate function"
        )
    }
}
