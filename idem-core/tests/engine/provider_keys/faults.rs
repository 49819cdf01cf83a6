//! Provider keys under overload and outages.

use std::iter::repeat_n;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use idem_core::protocol::{self, Claim, ClaimReply, Complete, CompleteReply};
use idem_core::store::{StoreError, Transaction};
use idem_core::{Engine, Error, ErrorKind, Policy, ProviderReply, StoreErrorKind};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{LABEL, PayError, decline, fail, identity, key, payment, reject, send, sent};
use crate::support::confirming::{Confirming, LEVEL, Wait};
use crate::support::scripted::{Fault, Scripted};
use crate::support::server::{SECOND, Server, call, results};

const UNAVAILABLE: ErrorKind = ErrorKind::Store(StoreErrorKind::Unavailable);

/// Starts `count` refunds, whose bodies all ask for their provider keys at `start`.
fn refunds(engine: &Engine, count: usize, start: Instant) -> Vec<JoinHandle<Result<(), Error>>> {
    let refund = |number: usize| {
        tokio::spawn(engine.operation("refund").key(&number).at_most_once().run(async move |attempt| {
            sleep_until(start).await;
            attempt.with_stable_provider_key(LABEL, |_| async { Ok(()) }, |_| ProviderReply::Unknown).await
        }))
    };
    (0..count).map(refund).collect()
}

async fn failures(refunds: Vec<JoinHandle<Result<(), Error>>>) -> usize {
    results(refunds).await.iter().filter(|result| result.is_err()).count()
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_provider_keys_blocks_no_key() {
    // The server needs longer for the burst than a request is retried, and sheds part of a full window.
    let server = Server::new(1, 8);
    server.0.sheds.store(true, SeqCst);
    let refunds = refunds(&server.engine(Policy::new()), 500, Instant::now() + 6 * SECOND);
    assert_eq!(failures(refunds).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_shed_read_is_retried_for_thirty_timeouts_under_overload_and_three_in_an_outage() {
    // Other calls succeed for the given number of seconds.
    for (progress, seconds) in [(0, 3..=4), (10, 12..=14), (100, 30..=31)] {
        let store = Scripted::default();
        store.script([Fault::Shed; 1000]);
        let engine = Engine::new(store);
        let began = Instant::now();
        let refunds = refunds(&engine, 1, began);
        let others = stream::iter(0..progress * 10).then(move |key| call(engine.clone(), key, SECOND / 10));
        tokio::spawn(others.count());
        assert_eq!(failures(refunds).await, 1);
        assert!(seconds.contains(&began.elapsed().as_secs()), "{progress}: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_with_many_provider_keys_does_not_starve_other_calls() {
    for is_nested in [false, true] {
        let engine = Server::new(4, 5).engine(Policy::new());
        let pay = async |attempt: idem_core::Attempt, seller: u32| {
            attempt
                .with_stable_provider_key(
                    &seller.to_string(),
                    |_| async { Ok::<_, Error>(()) },
                    |_| ProviderReply::Unknown,
                )
                .await
        };
        let job = engine.operation("payouts").key(&1).run(async |attempt| {
            let payouts = stream::iter(0..3000).map(async |seller| {
                if is_nested {
                    engine.operation("payout").key(&seller).run(|attempt| pay(attempt, seller)).await
                } else {
                    pay(attempt.clone(), seller).await
                }
            });
            Ok::<_, Error>(payouts.buffer_unordered(200).all(async |paid| paid.is_ok()).await)
        });
        let others = async {
            sleep(SECOND).await;
            let calls =
                (0..100).map(|key| tokio::spawn(timeout(3 * SECOND, call(engine.clone(), key, Duration::ZERO))));
            results(calls.collect()).await.into_iter().flatten().flatten().count()
        };
        assert_eq!(tokio::join!(job, others), (Ok(true), 100), "{is_nested}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_rarely_polled_gets_its_provider_key() {
    let store = Scripted::default();
    store.script([Fault::TwoSteps; 100]);
    let engine = Engine::new(store);
    let mut payment = Box::pin(decline(&engine));
    loop {
        match payment.as_mut().now_or_never() {
            Some(sent) => break assert_eq!(sent, Ok(key(0))),
            None => sleep(2 * SECOND).await,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn provider_keys_outlast_a_short_outage_and_fail_in_a_long_one() {
    for (is_silent, seconds, expected) in [(false, 2, 0), (true, 2, 0), (false, 8, 200), (true, 8, 200)] {
        let server = Server::new(100, 1);
        let refunds = refunds(&server.engine(Policy::new()), 200, Instant::now() + SECOND);
        let fault = if is_silent { &server.0.is_silent } else { &server.0.is_down };
        sleep(SECOND * 9 / 10).await;
        fault.store(true, SeqCst);
        sleep(seconds * SECOND).await;
        let finished = refunds.iter().filter(|refund| refund.is_finished()).count();
        fault.store(false, SeqCst);
        assert_eq!((finished, failures(refunds).await), (expected, expected), "{is_silent}, {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_provider_key_does_not_wait_for_unpolled_calls_that_hold_every_slot() {
    let engine = Server::new(100, 1).engine(Policy::new());
    let refunds = refunds(&engine, 20, Instant::now() + SECOND);
    sleep(SECOND / 2).await;
    let mut unpolled: Vec<_> = (0..200).map(|key| Box::pin(call(engine.clone(), key, Duration::ZERO))).collect();
    assert!(unpolled.iter_mut().all(|call| call.now_or_never().is_none()));
    sleep(SECOND).await;
    assert!(refunds.iter().all(JoinHandle::is_finished));
    assert_eq!(failures(refunds).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_retried_request_advances_the_key_exactly_once() {
    for fault in [Fault::Refused, Fault::LostReply, Fault::Delayed(2 * SECOND)] {
        // The payment reads the finding and the mark, and reads and writes the counter before and after its decline.
        for position in 0..6 {
            let store = Scripted::default();
            let engine = Engine::new(store.clone());
            assert_eq!(fail(&engine).await, Ok(key(0)));
            reject(&engine).await;
            store.script(repeat_n(Fault::None, position).chain([fault; 3]));
            assert_eq!(decline(&engine).await, Ok(key(1)), "{fault:?} at {position}");
            assert_eq!(store.requests(), 9, "{fault:?} at {position}");
            assert_eq!(decline(&engine).await, Ok(key(2)), "{fault:?} at {position}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_confirmation_of_a_counter_outlasts_a_short_outage() {
    // The first two confirmations are those of the claim, at its level and on the replicas.
    let store = Confirming::new(&[Wait::Succeeds, Wait::Succeeds, Wait::Fails, Wait::Fails, Wait::Fails]);
    let engine = store.engine(Policy::new().durability(LEVEL));
    assert_eq!(decline(&engine).await, Ok(key(0)));
    assert_eq!(decline(&engine).await, Ok(key(1)));
}

#[tokio::test(start_paused = true)]
async fn a_store_that_denies_access_or_is_misconfigured_is_not_retried() {
    for (fault, expected) in [(Fault::Denied, UNAVAILABLE), (Fault::Config, ErrorKind::Config)] {
        let store = Scripted::default();
        store.script([fault]);
        assert_eq!(decline(&Engine::new(store.clone())).await, Err(expected));
        assert_eq!(store.requests(), 1);
    }
}

/// A transaction on an empty database.
struct Tx;

impl Transaction<()> for Tx {
    async fn claim(&mut self, request: &Claim) -> Result<ClaimReply, StoreError> {
        Ok(protocol::claim(None, request).reply)
    }

    async fn complete(&mut self, _: &Complete) -> Result<CompleteReply, StoreError> {
        Ok(CompleteReply::Completed)
    }

    async fn undo_call(&mut self, _: u32) -> Result<(), StoreError> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn neither_a_transaction_nor_an_operator_waits_for_an_outage_to_end() {
    let store = Scripted::default();
    let engine = Engine::new(store.clone());
    store.script([Fault::Refused; 2]);
    let result = payment(&engine).run_in(&mut Tx, async |_, attempt| send(&attempt, PayError::Declined).await).await;
    assert_eq!(sent(result), Err(UNAVAILABLE));
    assert_eq!(engine.provider_key(&identity("pay"), LABEL).await.unwrap_err().kind(), UNAVAILABLE);
    assert_eq!(store.requests(), 2);
}
