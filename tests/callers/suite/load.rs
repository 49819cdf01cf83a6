//! More calls than the store serves at once.

use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use idem::{Attempt, ErrorKind};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::shop::{AMPLE, Shop, provider};
use crate::stores::Backend;

pub(crate) async fn a_job_runs_a_wide_batch_beside_other_calls(backend: &Backend) {
    let shop = &Shop::open(backend, AMPLE);
    let job = shop.call(("payouts", 1), |attempt: Attempt| async move {
        join_all((0..300).map(|order| shop.charge(order))).await;
        let sellers: Vec<_> = (0..200).map(|seller| format!("seller-{seller}")).collect();
        let classify = |_: &_| idem::ProviderReply::Unknown;
        let payouts = sellers.iter().map(|seller| attempt.with_stable_provider_key(seller, |_| provider(), classify));
        try_join_all(payouts).await?;
        Ok(())
    });
    let others = stream::iter(0..50).for_each_concurrent(5, |order| shop.mail(order));
    join(job, others).await;
    shop.check(backend).await;
}

pub(crate) async fn a_burst_of_refunds_blocks_no_key(backend: &Backend) {
    // With the default timeout, the burst takes long enough for a store to shed requests.
    let shop = Shop::open(backend, Duration::from_secs(1));
    shop.engine.ready().await.expect("the store is up");
    join_all((0..500).map(|order| shop.refund(order))).await;
    assert!(shop.runs() > 250, "{}", shop.runs());
    // On a busy machine a claim may fail, which blocks nothing. A body that fails still fails the check.
    shop.allow(ErrorKind::Store(idem::store::StoreErrorKind::Unavailable));
    shop.allow(ErrorKind::Store(idem::store::StoreErrorKind::Ambiguous));
    shop.check(backend).await;
}

pub(crate) async fn callers_with_short_deadlines_leave_no_claim(backend: &Backend) {
    let shop = Shop::open(backend, AMPLE);
    join_all((0..10).map(|order| shop.mail(order))).await;
    let calls = (0..300).map(|order| timeout(Duration::from_millis((order % 60).into()), shop.charge(order)));
    join_all(calls).await;
    // However fast the machine is, these callers give up.
    for order in 300..330 {
        assert_eq!(shop.charge(order).now_or_never(), None);
    }
    shop.check(backend).await;
}

pub(crate) async fn a_shutdown_finishes_the_calls_in_flight(backend: &Backend) {
    let shop = Shop::open(backend, AMPLE);
    let has_started = Notify::new();
    let checkout = |order| {
        let (shop, has_started) = (&shop, &has_started);
        shop.call(("checkout", order), move |_| async move {
            has_started.notify_one();
            shop.charge(order).await;
            shop.mail(order).await;
            Ok(())
        })
    };
    let shutdown = async {
        has_started.notified().await;
        shop.engine.shutdown(3 * AMPLE).await
    };
    let (_, remaining) = join(join_all((0..200).map(checkout)), shutdown).await;
    assert_eq!(remaining, 0);
    let refused = shop.allow(ErrorKind::ShutDown);
    assert_eq!(shop.runs() as usize, 3 * (200 - refused), "each checkout is refused, or finishes its steps");
    shop.check(backend).await;
}
