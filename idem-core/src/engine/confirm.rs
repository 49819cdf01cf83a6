//! Waits for a write to reach its durability level.

use std::error::Error as _;

use super::Engine;
use crate::clock::Instant;
use crate::durability::Durability;
use crate::error::Failure;
use crate::identity::Identity;
use crate::policy::ConfigError;
use crate::protocol::{Confirm, ConfirmReply, Written};
use crate::record::Fence;
use crate::store::StoreError;
use crate::store::client::Client;
use crate::telemetry::instruments::Instruments;

impl Engine {
    /// Confirms that what the attempt with `fence` has `written` is durable. A failure is counted under `op` and logged.
    pub(crate) async fn confirm(
        &self,
        op: &'static str,
        (identity, fence, written): (&Identity, Fence, Written),
        level: Durability,
        instruments: &Instruments,
    ) -> Result<(), Failure> {
        if level == Durability::Acknowledged {
            return Ok(());
        }
        // Boxed, so that calls at the default level do not pay for the size of this future.
        let sending = Box::pin(self.send_confirm(Confirm::new(identity.clone(), fence, written, level), instruments));
        sending.await.inspect_err(|failure| {
            instruments.not_durable(op);
            let (operation, fence, cause) = (identity.name(), fence.get(), failure.source());
            if matches!(op, "complete" | "release") {
                tracing::error!(
                    operation,
                    op,
                    fence,
                    cause,
                    "the outcome is not durable; if it is lost, a duplicate may run"
                );
            } else if instruments.warns_of_store() {
                tracing::warn!(operation, op, fence, cause, "a record did not reach its durability level");
            }
        })
    }

    async fn send_confirm(&self, request: Confirm, instruments: &Instruments) -> Result<(), Failure> {
        let client = self.store();
        // A fallback lookup can lead to a store other than the one that the policy was checked against.
        if !client.store().supports(request.level) {
            return Err(Failure::Policy(ConfigError::UnsupportedDurability));
        }
        // A store may have to finish the wait of earlier requests before it starts this one.
        let deadline = Instant::now() + 2 * request.level.timeout() + client.timeout();
        let send = || {
            let now = Instant::now();
            Client::send("confirm", now, deadline - now, instruments.store(), client.store().confirm(&request))
        };
        let mut reply = send().await;
        // The server may have closed an idle connection.
        if reply.is_err() && Instant::now() < deadline {
            reply = send().await;
        }
        let cause = match reply.inspect_err(|error| instruments.store_error("confirm", error.kind().as_str())) {
            Ok(ConfirmReply::Durable) => return Ok(()),
            Ok(ConfirmReply::NotYet) => format!("timed out waiting for {:?}", request.level).into(),
            Ok(ConfirmReply::Changed) => "the record was lost or replaced before it could be confirmed".into(),
            Err(error @ StoreError::Config(_)) => return Err(Failure::Setup(error)),
            Err(error) => error.into(),
        };
        Err(Failure::NotDurable(cause))
    }
}
