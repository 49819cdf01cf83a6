//! Detects that the operator may have left out the service's Redis prefix.

use crate::backend::Backend;
use crate::error::{self, Error, Exit};
use crate::output::Output;

const ASSUMED: &str = "This command uses the default prefix, `idem`. If the service has another one, set IDEM_PREFIX, \
    because its records are not here.";

/// This does not offer `--prefix`. If only the last command of a pipeline got it, that command would succeed with no input.
const REMEDY: &str = "set IDEM_PREFIX to the service's prefix, even if that is `idem`, and export it, so that every \
    command of a pipeline gets it";

/// Says that the service's records may be under another prefix, unless the operator has named one.
pub(crate) fn suggest(backend: &Backend, out: &Output) {
    if backend.assumes_prefix {
        out.remark(ASSUMED);
    }
}

/// Fails if the operator has named no prefix, and the default one has no record of `operation`, or else none at all.
///
/// The scan continues until it finds a record, because most keys on a shared server are not idem's.
pub(crate) async fn require_records(backend: &Backend, operation: Option<&str>) -> Result<(), Error> {
    if !backend.assumes_prefix {
        return Ok(());
    }
    let mut listing = backend.engine.list(operation.map(|name| name.to_owned().into()));
    loop {
        match listing.next_page().await {
            Ok(Some(page)) if page.is_empty() => {}
            Ok(Some(_)) => return Ok(()),
            Ok(None) => break,
            // A user who is limited to some operations has found a record of another.
            Err(error) if operation.is_none() && error::is_denial(&error) => return Ok(()),
            Err(error) => {
                let cause = Error::from(error).message;
                return Err(Exit::Failure.because(format!("cannot check the default prefix: {cause}; {REMEDY}")));
            }
        }
    }
    let of_operation = operation.map_or_default(|name| format!(" of the operation {name}"));
    Err(Exit::NotFound.because(format!("the default prefix has no records{of_operation}; {REMEDY}")))
}
