//! Faults of the store while a list of steps is read or written, and while an expired step is being blocked.

use std::iter::repeat_n;

use idem_core::store::StoreErrorKind;

use super::*;
use crate::support::scripted::Fault;
use crate::support::watched::{self, Watched, inject};

/// Fails the caller until the record of its step has expired, without another call of that step.
async fn let_the_step_expire(shop: &Shop) {
    assert_eq!(shop.fail_for(23).await, Err(Failed::Warehouse));
    sleep(HOUR * 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_denied_list_fails_no_call() {
    let store = Scripted::default();
    store.script(repeat_n(Fault::Denied, 1000));
    let shop = Shop::on(Engine::new(store.clone()));
    assert_eq!(shop.fail_for(3).await, Err(Failed::Warehouse));
    assert_eq!((shop.succeed().await, shop.charges.get()), (Ok(()), 1));
    assert!(store.requests() > 0);
}

#[tokio::test(start_paused = true)]
async fn a_list_is_written_once_the_outage_has_ended() {
    let store = Scripted::default();
    store.script(repeat_n(Fault::Refused, 200));
    let shop = Shop::on(Engine::new(store.clone()));
    assert_eq!(shop.fail().await, Err(Failed::Warehouse));
    sleep(HOUR).await;
    assert_eq!((shop.fail_for(30).await, shop.charges.get()), (BLOCKED, 1));
}

#[tokio::test(start_paused = true)]
async fn a_list_is_stored_before_its_call_returns() {
    let store = Scripted::default();
    store.script([Fault::Delayed(Duration::from_millis(300)); 2]);
    let shop = Shop::on(Engine::new(store));
    assert_eq!(shop.fail().await, Err(Failed::Warehouse));
    assert_eq!(shop.lists().await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_step_does_not_run_while_its_list_is_unavailable() {
    let store = Scripted::default();
    let shop = Shop::on(Engine::new(store.clone()));
    let_the_step_expire(&shop).await;
    store.script(repeat_n(Fault::Refused, 100));
    assert_eq!(shop.succeed().await, Err(Failed::Idem(ErrorKind::Store(StoreErrorKind::Unavailable))));
    store.script([]);
    assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 1));
}

#[tokio::test(start_paused = true)]
async fn cancelling_the_claim_of_an_expired_step_does_not_free_its_key() {
    let store = Watched::new();
    let shop = Shop::on(store.engine(Policy::new()));
    let_the_step_expire(&shop).await;
    let cancels = async {
        inject(&store.0.claims, &[watched::Fault::LateReply(Duration::from_secs(5))]);
        timeout(Duration::from_secs(1), shop.charge()).await.map(drop).or(Err(Failed::Warehouse))
    };
    assert_eq!(shop.attempt(cancels).await, Err(Failed::Warehouse));
    sleep(HOUR).await;
    assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 1));
}

#[tokio::test(start_paused = true)]
async fn withdrawing_the_claim_of_a_step_that_an_operator_has_freed_leaves_it_free() {
    let store = Watched::new();
    let shop = Shop::on(store.engine(Policy::new()));
    assert_eq!(shop.fail_for(30).await, BLOCKED);
    let (charge, blocked) = shop.record("charge").await;
    shop.engine.resolve(&charge, blocked.fence).rejected().await.unwrap();
    // The reply is too late to start the body, so the claim is withdrawn and repeated.
    let late = async {
        inject(&store.0.claims, &[watched::Fault::LateReply(Duration::from_secs(25))]);
        shop.charge().await.map(drop)
    };
    assert_eq!((shop.attempt(late).await, shop.charges.get()), (Ok(()), 2));
}

#[tokio::test(start_paused = true)]
async fn a_listed_step_never_runs_unprotected() {
    let store = Watched::new();
    let step = PLAIN.on_crash(OnCrash::Refuse).on_outage(idem_core::OnOutage::RunUnprotected);
    let shop = Shop { step, ..Shop::on(store.engine(Policy::new())) };
    assert_eq!(shop.fail().await, Err(Failed::Warehouse));
    let during_outage = async {
        inject(&store.0.claims, &[watched::Fault::Refused; 10]);
        shop.charge().await.map(drop)
    };
    assert_eq!(shop.attempt(during_outage).await, Err(Failed::Idem(ErrorKind::Store(StoreErrorKind::Unavailable))));
    assert_eq!(shop.charges.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn cancelling_the_claim_of_a_step_that_an_operator_has_freed_leaves_it_free() {
    for change in ["rejected", "run_again", "forget"] {
        let store = Watched::new();
        let shop = Shop::on(store.engine(Policy::new()));
        assert_eq!(shop.fail_for(30).await, BLOCKED);
        let (charge, blocked) = shop.record("charge").await;
        match change {
            "rejected" => drop(shop.engine.resolve(&charge, blocked.fence).rejected().await.unwrap()),
            "run_again" => drop(shop.engine.resolve(&charge, blocked.fence).run_again().await.unwrap()),
            _ => drop(shop.engine.amend(&charge, Expected::of(&blocked)).forget().await.unwrap()),
        }
        let cancels = async {
            inject(&store.0.claims, &[watched::Fault::LateReply(Duration::from_secs(5))]);
            timeout(Duration::from_secs(1), shop.charge()).await.map(drop).or(Err(Failed::Warehouse))
        };
        assert_eq!(shop.attempt(cancels).await, Err(Failed::Warehouse));
        sleep(HOUR).await;
        assert_eq!((shop.succeed().await, shop.charges.get()), (Ok(()), 2), "{change}");
    }
}
