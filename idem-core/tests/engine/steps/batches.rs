//! What the list costs a caller that has many steps.

use std::iter::repeat_n;
use std::ops::Range;

use futures_util::poll;
use idem_core::store::StoreErrorKind;

use super::*;
use crate::support::scripted::Fault;

const SECOND: Duration = Duration::from_secs(1);

impl Shop {
    async fn charge_item(&self, item: u32) -> Result<u32, Failed> {
        Box::pin(self.engine.operation("charge").key(&item).at_most_once().run(async |_| self.pay())).await
    }

    async fn charge_items(&self, items: Range<u32>) -> Result<(), Failed> {
        for item in items {
            self.charge_item(item).await?;
        }
        Ok(())
    }

    /// Leaves what a caller that is killed after its steps leaves: their results, a crashed record and no list.
    async fn killed_after(store: &Scripted, steps: u32) -> Self {
        let shop = Self::on(Engine::new(store.clone()));
        assert_eq!(shop.charge_items(0..steps).await, Ok(()));
        assert!(timeout(SECOND, shop.attempt(pending())).await.is_err());
        sleep(HOUR).await;
        shop
    }

    async fn listed_steps(&self) -> usize {
        let page = self.engine.list(Some("idem.steps".into())).next_page().await.expect("a reply").expect("a list");
        let record = self.engine.read(&page[0].identity).await.expect("a reply").record.expect("a record");
        let (_, kept) = record.state.kept().expect("a payload");
        serde_json::from_slice::<Vec<String>>(&kept.payload).expect("digests").len()
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_after_a_crash_does_not_write_its_list_for_each_replay() {
    let store = Scripted::default();
    let shop = Shop::killed_after(&store, 1000).await;
    assert_eq!(shop.attempt(shop.charge_items(0..1000)).await, Ok(()));
    sleep(HOUR).await;
    // The retry reads the list once. Ten writes and the deletion take two requests each.
    assert_eq!((store.requests(), shop.charges.get(), shop.lists().await), (23, 1000, 0));
}

#[tokio::test(start_paused = true)]
async fn the_first_ten_replays_are_stored_at_once_and_later_ones_within_a_second() {
    let shop = Shop::killed_after(&Scripted::default(), 60).await;
    let body = async {
        for item in 0..10 {
            shop.charge_item(item).await?;
            assert_eq!(shop.listed_steps().await, item as usize + 1);
        }
        for items in [10..30, 30..31] {
            shop.charge_items(items.clone()).await?;
            assert_eq!(shop.listed_steps().await, items.start as usize);
            sleep(SECOND).await;
            assert_eq!(shop.listed_steps().await, items.end as usize);
        }
        // A steady stream of replays does not postpone the write.
        for item in 31..60 {
            shop.charge_item(item).await?;
            sleep(SECOND / 10).await;
            assert!(shop.listed_steps().await + 9 > item as usize);
        }
        Ok(())
    };
    assert_eq!(shop.attempt(body).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn replays_are_stored_before_a_step_runs() {
    // After half a second, the delayed write is in flight.
    for (step, pause) in [(ONCE, Duration::ZERO), (PLAIN, Duration::ZERO), (ONCE, SECOND * 11 / 20)] {
        let store = Scripted::default();
        let shop = Shop::killed_after(&store, 30).await;
        let body = async {
            shop.charge_items(0..30).await?;
            store.script([Fault::Delayed(SECOND / 5); 2]);
            sleep(pause).await;
            let listed = shop.call("ship", step).run(async |_| Ok::<_, Failed>(shop.listed_steps().await)).await?;
            store.script([]);
            shop.charge_items(30..60).await?;
            assert_eq!((listed, store.requests()), (30, 0), "only the first step that runs needs a write");
            Ok(())
        };
        assert_eq!(shop.attempt(body).await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_steps_share_the_write_that_precedes_them() {
    let store = Scripted::default();
    let shop = Shop::killed_after(&store, 30).await;
    let body = async {
        shop.charge_items(0..30).await?;
        store.script([Fault::Delayed(SECOND / 10); 2]);
        assert!(join_all((30..60).map(|item| shop.charge_item(item))).await.iter().all(Result::is_ok));
        assert_eq!(store.requests(), 2);
        Ok(())
    };
    assert_eq!((shop.attempt(body).await, shop.charges.get()), (Ok(()), 60));
}

#[tokio::test(start_paused = true)]
async fn concurrent_steps_share_one_read_of_the_list() {
    let store = Scripted::default();
    let shop = Shop::on(Engine::new(store.clone()));
    assert_eq!(
        shop.attempt(async { shop.charge_items(0..500).await.and(Err(Failed::Warehouse)) }).await,
        Err(Failed::Warehouse)
    );
    store.script([Fault::Delayed(SECOND / 10); 500]);
    let retry = async {
        assert!(join_all((0..500).map(|item| shop.charge_item(item))).await.iter().all(Result::is_ok));
        assert_eq!(store.requests(), 1);
        Ok(())
    };
    assert_eq!((shop.attempt(retry).await, shop.charges.get()), (Ok(()), 500));
}

#[tokio::test(start_paused = true)]
async fn a_step_that_is_not_polled_does_not_hold_up_the_read_of_the_list() {
    let store = Scripted::default();
    let shop = Shop::on(Engine::new(store.clone()));
    assert_eq!(shop.fail().await, Err(Failed::Warehouse));
    store.script([Fault::Delayed(SECOND / 10)]);
    let retry = async {
        let mut idle = Box::pin(shop.charge_item(1));
        assert!(poll!(&mut idle).is_pending());
        timeout(SECOND, shop.charge()).await.expect("a replay").map(drop)
    };
    assert_eq!(shop.attempt(retry).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_failed_read_fails_the_steps_that_share_it_but_no_later_one() {
    let store = Scripted::default();
    let shop = Shop::on(Engine::new(store.clone()));
    assert_eq!(shop.fail().await, Err(Failed::Warehouse));
    store.script(repeat_n(Fault::Refused, 100));
    let retry = async {
        for result in join_all((0..20).map(|item| shop.charge_item(item))).await {
            assert_eq!(result, Err(Failed::Idem(ErrorKind::Store(StoreErrorKind::Unavailable))));
        }
        store.script([]);
        shop.charge_items(0..20).await
    };
    assert_eq!((shop.attempt(retry).await, shop.charges.get()), (Ok(()), 21));
}

#[tokio::test(start_paused = true)]
async fn a_step_runs_unprotected_if_its_list_is_down_but_not_if_it_is_overloaded() {
    for (fault, charges) in [(Fault::Refused, 3), (Fault::Throttled, 1)] {
        let store = Scripted::default();
        let step = PLAIN.on_crash(OnCrash::Refuse).on_outage(idem_core::OnOutage::RunUnprotected);
        let shop = Shop { step, ..Shop::on(Engine::new(store.clone())) };
        assert_eq!(shop.fail().await, Err(Failed::Warehouse));
        store.script(repeat_n(fault, 10_000));
        let both =
            async { join_all([shop.charge(), shop.charge()]).await.into_iter().try_for_each(|step| step.map(drop)) };
        assert_eq!((shop.attempt(both).await.is_ok(), shop.charges.get()), (charges > 1, charges), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn with_max_attempts_a_first_attempt_that_calls_no_step_does_not_look_for_a_list() {
    let store = Scripted::default();
    let shop = Shop { caller: PLAIN.max_attempts(3.try_into().unwrap()), ..Shop::on(Engine::new(store.clone())) };
    assert_eq!((shop.succeed().await, store.requests()), (Ok(()), 1));
    for result in [|| Ok(()), || Err(Failed::Warehouse)] {
        sleep(DAY * 2).await;
        assert_eq!((shop.attempt(async { result() }).await, store.requests()), (result(), 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replay_that_ends_after_its_caller_has_failed_is_stored_at_once() {
    let store = Scripted::default();
    let shop = Shop::killed_after(&store, 21).await;
    let mut late = Box::pin(shop.charge_item(20));
    let body = async {
        shop.charge_items(0..20).await?;
        store.stall(SECOND / 10);
        assert!(poll!(&mut late).is_pending());
        Err(Failed::Warehouse)
    };
    assert_eq!(shop.attempt(body).await, Err(Failed::Warehouse));
    assert_eq!((late.await, shop.listed_steps().await), (Ok(21), 21));
}
