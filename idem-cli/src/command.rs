//! One module per subcommand.

pub(crate) mod doctor;
pub(crate) mod forget;
pub(crate) mod ls;
pub(crate) mod redrive;
pub(crate) mod resolve;
pub(crate) mod show;
pub(crate) mod stats;
