//! How long a list of steps lasts.

use metrics_util::debugging::DebuggingRecorder;

use super::*;

const MINUTE: Duration = Duration::from_mins(1);
const SHORT: Duration = Duration::from_mins(10);

impl Shop {
    /// Opens the shop in a new process, which has seen no step yet.
    fn process(store: &MemoryStore, retention: Duration) -> Self {
        Self::on(Engine::builder(store.clone()).policy(Policy::new().retention(retention)).build().expect("valid"))
    }

    async fn fail_before_the_step(&self) {
        assert_eq!(self.attempt(async { Err(Failed::Warehouse) }).await, Err(Failed::Warehouse));
    }

    async fn list_ttl(&self) -> Duration {
        let page = self.engine.list(Some("idem.steps".into())).next_page().await.expect("a reply").expect("a list");
        let InspectReply::Known(list) = page[0].reply else { panic!("a corrupt list") };
        list.expires_in.expect("a TTL")
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_outlasts_its_caller_by_thirty_retentions_and_at_most_thirty_days() {
    for (retention, ttl) in [(MINUTE, MINUTE * 31), (SHORT, SHORT * 31), (DAY, DAY * 31), (DAY * 7, DAY * 37)] {
        let shop = Shop::process(&MemoryStore::new(), retention);
        assert_eq!((shop.fail().await, shop.list_ttl().await), (Err(Failed::Warehouse), ttl));
    }
}

#[tokio::test(start_paused = true)]
async fn the_lists_of_abandoned_callers_stop_accumulating() {
    let shop = Shop::process(&MemoryStore::new(), SHORT);
    for order in 0..300_u32 {
        let charge =
            async || shop.engine.operation("charge").key(&order).at_most_once().run(async |_| shop.pay()).await;
        let fulfil = shop.engine.operation("fulfil").key(&order);
        assert_eq!(
            fulfil.run(async |_| charge().await.and(Err::<(), _>(Failed::Warehouse))).await,
            Err(Failed::Warehouse)
        );
        sleep(SHORT + Duration::from_secs(1)).await;
    }
    assert_eq!(shop.lists().await, 30);
}

#[tokio::test(start_paused = true)]
async fn a_list_outlasts_retries_in_new_processes_that_fail_before_the_step() {
    for retention in [MINUTE, SHORT, HOUR, DAY] {
        let store = MemoryStore::new();
        assert_eq!(Shop::process(&store, retention).fail().await, Err(Failed::Warehouse));
        for _ in 0..60 {
            sleep(retention / 2).await;
            Shop::process(&store, retention).fail_before_the_step().await;
        }
        let shop = Shop::process(&store, retention);
        assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 0), "{retention:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failures_renew_a_short_list_once_per_retention() {
    let store = Scripted::default();
    let shop = Shop::on(Engine::builder(store.clone()).policy(Policy::new().retention(SHORT)).build().unwrap());
    assert_eq!(shop.fail().await, Err(Failed::Warehouse));
    store.script([]);
    for _ in 0..1100 {
        sleep(MINUTE).await;
        shop.fail_before_the_step().await;
        assert!(shop.list_ttl().await >= SHORT * 30);
    }
    assert_eq!(store.requests(), 1100 + 100, "each failure reads the list, and every eleventh writes it");
    assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 1));
}

#[tokio::test(start_paused = true)]
async fn a_new_metrics_recorder_does_not_stop_the_renewal_of_a_list() {
    let shop = Shop::new(PLAIN, ONCE);
    assert_eq!(shop.fail().await, Err(Failed::Warehouse));
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    for _ in 0..100 {
        sleep(DAY / 2).await;
        shop.fail_before_the_step().await;
    }
    assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 1));
}

#[tokio::test(start_paused = true)]
async fn a_list_outlasts_a_retry_that_runs_for_longer_than_its_ttl() {
    let shop = Shop::process(&MemoryStore::new(), MINUTE);
    assert_eq!(shop.fail().await, Err(Failed::Warehouse));
    let slow = async {
        shop.charge().await?;
        sleep(HOUR).await;
        Err(Failed::Warehouse)
    };
    assert_eq!(shop.attempt(slow).await, Err(Failed::Warehouse));
    assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 1));
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_may_block_its_key_keeps_its_list_for_thirty_days() {
    let callers = [
        (ONCE, Errors::new()),
        (ONCE.expire_unresolved(), Errors::new()),
        (PLAIN, Errors::new().unknown(|_| true)),
        (PLAIN.expire_unresolved(), Errors::new().unknown(|_| true)),
        // This attempt releases its key, but the next one could crash without writing the list.
        (PLAIN.on_crash(OnCrash::Refuse), Errors::new()),
    ];
    for (caller, errors) in callers {
        let shop = Shop::process(&MemoryStore::new(), SHORT);
        let body = async |_| shop.charge().await.and(Err::<(), _>(Failed::Warehouse));
        assert_eq!(shop.call("fulfil", caller).errors(errors).run(body).await, Err(Failed::Warehouse));
        assert_eq!(shop.list_ttl().await, SHORT + DAY * 30, "{caller:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_extends_the_list_that_its_attempt_has_written() {
    let shop = Shop::process(&MemoryStore::new(), SHORT);
    shop.crash().await;
    sleep(MINUTE).await;
    let body = async |_| shop.charge().await.and(Err::<(), _>(Failed::Warehouse));
    shop.call("fulfil", PLAIN).errors(Errors::new().unknown(|_| true)).run(body).await.unwrap_err();

    sleep(DAY * 29).await;
    let (fulfil, record) = shop.record("fulfil").await;
    shop.engine.resolve(&fulfil, record.fence).run_again().await.unwrap();
    assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 1));
}

#[tokio::test(start_paused = true)]
async fn a_list_outlasts_the_longer_record_of_a_cancelled_caller() {
    let shop = Shop::process(&MemoryStore::new(), SHORT);
    // With `unknown`, as under the HTTP layer, the record of a crash lasts for a week.
    let call = shop.call("fulfil", PLAIN).errors(Errors::new().unknown(|_| false));
    let hangs = call.run(async |_| shop.charge().await.and(pending::<Result<(), Failed>>().await));
    assert!(timeout(MINUTE, hangs).await.is_err());
    sleep(DAY * 6).await;
    assert_eq!(shop.list_ttl().await, DAY + SHORT * 30);
    assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 1));
}

#[tokio::test(start_paused = true)]
async fn a_shorter_retention_does_not_shorten_a_list() {
    let store = MemoryStore::new();
    assert_eq!(Shop::process(&store, DAY).fail().await, Err(Failed::Warehouse));
    let shop = Shop::process(&store, SHORT);
    let adds_a_step = async { shop.call("ship", ONCE).run(async |_| shop.pay()).await.and(Err(Failed::Warehouse)) };
    assert_eq!((shop.attempt(adds_a_step).await, shop.list_ttl().await), (Err(Failed::Warehouse), DAY * 31));
}

#[tokio::test(start_paused = true)]
async fn with_max_attempts_a_reused_key_blocks_its_step_until_the_list_expires() {
    for (pause, expected) in [(SHORT * 30, (BLOCKED, 1)), (SHORT * 32, (Ok(()), 2))] {
        let caller = PLAIN.max_attempts(3.try_into().unwrap());
        let shop = Shop { caller, ..Shop::process(&MemoryStore::new(), SHORT) };
        assert_eq!(shop.fail().await, Err(Failed::Warehouse));
        sleep(pause).await;
        assert_eq!((shop.succeed().await, shop.charges.get()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_in_the_new_store_of_a_move_makes_failures_in_the_old_one_renew_their_lists() {
    let old = MemoryStore::new();
    assert_eq!(Shop::process(&old, DAY).fail().await, Err(Failed::Warehouse));
    let shop = Shop::on(Engine::builder(MemoryStore::new()).fallback(Fallback::new().store(old)).build().unwrap());
    let shipping = async |_| shop.call("ship", ONCE).run(async |_| Ok::<_, Failed>(())).await;
    assert_eq!(Box::pin(shop.engine.operation("fulfil").key("another order").run(shipping)).await, Ok(()));
    for _ in 0..100 {
        sleep(DAY / 2).await;
        shop.fail_before_the_step().await;
    }
    assert_eq!((shop.succeed().await, shop.charges.get()), (BLOCKED, 0));
}
