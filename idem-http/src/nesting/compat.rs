//! Continues the unfinished requests that are stored in the former format of nested layers. This module only applies
//! if the inner layer is a [`Twin`].
//!
//! That format has a twin's requests in the outer layer's record. A retry has to run there, because that record knows
//! of the earlier attempt, and determines its downstream key.

use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

use http::Response;
use idem_core::macros::{Alias, returns};
use idem_core::record::Kept;
use idem_core::{Call, Codec, Error, OnCrash};

use super::Protection;
use crate::problem::Problem;
use crate::recording::{Recorded, Unstored};
use crate::target::{Address, Received};

/// An inner layer with its own record, but with the name, scope and key of the outer layer.
pub(super) struct Twin {
    outer: Arc<Protection>,
    /// The call with which `move_to_own_record` stores the response in the twin's own record.
    own_call: Mutex<Option<Call>>,
}

impl Twin {
    /// Returns the twin if it has to continue in the outer record, because that has an earlier attempt and the twin has
    /// no record yet. In that case, this adds the outer record to the aliases of `address`.
    pub(super) async fn find(
        outer: &Arc<Protection>,
        address: &mut Address,
        request: &Arc<Received>,
    ) -> Result<Option<Self>, Problem> {
        if !outer.attempt.may_repeat() || address.call(request).has_record().await.map_err(Problem::from_layer_error)? {
            return Ok(None);
        }
        let own_call = Some(address.call(request));
        let alias = Alias::default().name(outer.attempt.identity().name().to_owned());
        address.aliases.push(alias.scope(outer.address.operation.scope_key()));
        address.outer_digest = Some(outer.address.digest.into());
        Ok(Some(Self { outer: Arc::clone(outer), own_call: own_call.into() }))
    }

    /// Runs `handling` as the attempt of `own`, which is the twin's claim on either the outer record or its own.
    pub(super) async fn run<E>(
        &self,
        own: &Protection,
        handling: Pin<&mut impl Future<Output = Result<Recorded, Unstored<E>>>>,
    ) -> Result<Recorded, Unstored<E>> {
        let is_in_outer_record = own.attempt.identity() == self.outer.attempt.identity();
        if !is_in_outer_record {
            return handling.await;
        }
        if self.may_follow_refused_crash(own) {
            return Err(Unstored::Blocked("an earlier attempt crashed"));
        }
        let recorded = handling.await?;
        self.move_to_own_record(own, &recorded).await;
        Ok(recorded)
    }

    /// Whether `own` may be about to run after a crash, although it has `OnCrash::Refuse`. An outer layer without that
    /// policy takes over a crashed claim. If that request then never reaches the twin, the twin does not get to block
    /// the key. An operator who frees the key resets the attempt number, so this then returns `false`.
    fn may_follow_refused_crash(&self, own: &Protection) -> bool {
        let refuses = |layer: &Protection| layer.config.policy.get_on_crash() == OnCrash::Refuse;
        own.attempt.is_takeover() && own.attempt.number() > 1 && refuses(own) && !refuses(&self.outer)
    }

    /// Moves a response that would be stored in the outer record to the twin's own.
    // `Recorded` is not `Sync`, so the future must not borrow it.
    fn move_to_own_record<'a>(&self, own: &'a Protection, recorded: &Recorded) -> impl Future<Output = ()> + use<'a> {
        let own_call = self.own_call.lock().unwrap_or_else(PoisonError::into_inner).take();
        let moving = own_call.filter(|_| own.stores_response()).map(|own_call| {
            let kept = Kept::encode(recorded, Codec::Bytes);
            (own_call, Recorded::Fresh { unsent: Ok(Response::default()), kept })
        });
        async move {
            let Some((own_call, copy)) = moving else { return };
            if own_call.run_pinned(&returns(), pin!(async { Ok::<_, Error>(copy) })).await.is_ok() {
                own.hand_over();
                count_attempt(own);
            }
        }
    }
}

/// Makes the handed-over claim of `layer` end as a rejected attempt, which counts in its record, instead of being
/// withdrawn. The last attempt that `max_attempts` allows is not counted, because duplicates would then fail with
/// `Exhausted`.
fn count_attempt(layer: &Protection) {
    let limit = layer.config.policy.get_max_attempts();
    layer.counts_attempt.store(limit.is_none_or(|limit| layer.attempt.number() < limit.get()), Relaxed);
}
