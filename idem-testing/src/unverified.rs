//! Keeps a mock from verifying its expectations in a run that is not checked.

use crate::failure::Failure;

/// Ignores a panic in the destructor of its value.
///
/// A mock such as wiremock's panics on drop if its expectations are unmet. They need not hold in a run that the
/// simulation abandons, and in a run that has already failed, the panic would hide the failure.
pub(crate) struct Unverified<T>(Option<T>);

impl<T> Unverified<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Some(value))
    }

    pub(crate) fn get(&self) -> &T {
        self.0.as_ref().expect("only `into_inner` and the drop take the value")
    }

    pub(crate) fn into_inner(mut self) -> T {
        self.0.take().expect("only `into_inner` and the drop take the value")
    }
}

impl<T> Drop for Unverified<T> {
    fn drop(&mut self) {
        let _ = Failure::catch(|| drop(self.0.take()));
    }
}
