//! Finds installed programs.

use std::env;
use std::path::PathBuf;

/// Common installation directories, in case `PATH` lacks them.
const USUAL_PLACES: &str = "/usr/bin:/usr/local/bin:/opt/homebrew/bin:/usr/sbin:/snap/bin";

/// The first program of this name on `PATH`, else one in the usual places.
#[must_use]
pub fn find_program(name: &str) -> Option<PathBuf> {
    which::which(name).or_else(|_| which::which_in(name, Some(USUAL_PLACES), "/")).ok()
}

/// Returns the path in the environment variable `variable`, or else the result of [`find_program`]. The variable is not
/// validated, so a wrong path causes an error instead of a silent fallback.
pub(crate) fn named_or_found(variable: &str, name: &str) -> Option<PathBuf> {
    named(variable).or_else(|| find_program(name))
}

/// Returns the path in an environment variable, unless that is unset or empty.
pub(crate) fn named(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_by_name() {
        assert!(find_program("sh").unwrap().ends_with("sh"));
        assert_eq!(find_program("no-such-program-at-all"), None);
    }
}
