//! How calls are counted and traced. [`metrics`](crate::metrics) has the names.

pub(crate) mod instruments;
pub(crate) mod shown;
pub(crate) mod throttle;
pub(crate) mod trace;
