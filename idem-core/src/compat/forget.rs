//! The methods that release 0.1.1 provided for freeing a key.

use crate::engine::Engine;
use crate::error::Error;
use crate::identity::Identity;
use crate::protocol::{Resolution, ResolveReply};
use crate::record::Fence;

// cargo-semver-checks reports the methods of a hidden `impl` block as removed, so each method is hidden instead.
impl Engine {
    /// Deletes a result, but leaves an unfinished record bound to its arguments.
    #[doc(hidden)]
    #[deprecated(since = "0.1.5", note = "use `amend(identity, expected).forget()`, or `Call::forget`")]
    pub async fn forget(&self, identity: &Identity, fence: Fence) -> Result<ResolveReply, Error> {
        self.resolve(identity, fence).send(Resolution::Forget).await
    }

    /// Like `forget`, but also frees a running attempt.
    #[doc(hidden)]
    #[deprecated(since = "0.1.5", note = "use `amend(identity, Expected::InFlight(fence)).forget()`")]
    pub async fn forget_running(&self, identity: &Identity, fence: Fence) -> Result<ResolveReply, Error> {
        self.resolve(identity, fence).send(Resolution::ForgetRunning).await
    }
}
