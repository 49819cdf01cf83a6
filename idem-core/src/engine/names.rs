//! Detects two annotated functions that use the same operation name.
//!
//! Names are tracked per engine, because a test may have its own engine and functions. Calls without the attribute
//! (`engine.operation(…)`) are not checked, because several call sites may share a name on purpose.

use std::collections::HashMap;
use std::ptr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use crate::site::{NameError, Site};

/// The operation names that have been used on an engine.
pub(crate) struct Names {
    pub(super) engine: u64,
    sites: Mutex<HashMap<&'static str, &'static Site>>,
}

impl Names {
    pub(crate) fn new() -> Self {
        static ENGINES: AtomicU64 = AtomicU64::new(1);
        Self { engine: ENGINES.fetch_add(1, Relaxed), sites: Mutex::default() }
    }

    /// Fails if another function on this engine uses the name of `site`. After the first call, this costs one atomic
    /// load.
    pub(crate) fn check(&self, site: &'static Site) -> Result<(), NameError> {
        if site.known_to.load(Relaxed) == self.engine {
            return Ok(());
        }
        let mut is_new = false;
        let first = *self.sites.lock().unwrap_or_else(PoisonError::into_inner).entry(site.name).or_insert_with(|| {
            is_new = true;
            site
        });
        if is_new && site.has_ambiguous_name() {
            tracing::warn!(
                operation = site.name,
                location = %site.location,
                "the default name omits the enclosing function, so a namesake in this module would share its records; \
                 set `name` to this operation name to keep the records, and give any namesake another"
            );
        }
        // Functions from one macro call have the same location, so compare the sites themselves.
        if !ptr::eq(first, site) {
            let (first, second) = (first.location, site.location);
            return Err(if first == second { NameError::Copied(first) } else { NameError::Shared { first, second } });
        }
        site.known_to.store(self.engine, Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_names_are_detected_per_engine() {
        static FIRST: Site = Site::new("charge");
        static SECOND: Site = Site::new("charge");
        let names = Names::new();
        let other_engine = Names::new();
        names.check(&FIRST).unwrap();
        names.check(&FIRST).unwrap();
        let error = names.check(&SECOND).unwrap_err().to_string();
        assert_eq!(error.matches("idem-core/src/engine/names.rs:").count(), 2, "{error}");
        other_engine.check(&SECOND).unwrap();
        assert!(other_engine.check(&FIRST).is_err() && names.check(&SECOND).is_err());
        names.check(&FIRST).unwrap();
    }
}
