//! Counts the money after a kill, a failing provider, a power loss and a lost or expired record, on both stores.
//!
//! In each event, the buyer of `a` retries, the buyer of `b` never returns, and no operator helps.

use std::env;
use std::process::Stdio;
use std::time::Duration;

use idem::postgres::PostgresStore;
use idem::{Engine, RedisStore};
use sqlx::{Executor as _, PgPool};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::time::timeout;

use crate::clients::Client;
use crate::mock::Stage;
use crate::process::Call;
use crate::shop::{CENTS, LIMIT, Shop, eventually, only_charged, paid, reference, untouched};
use crate::store::{Mark, Store};
use crate::{only_recover, plain};

type Books = (Vec<i64>, Vec<i64>, bool);

#[derive(Debug, Clone, Copy)]
enum Code {
    Example,
    /// The control, whose body does not ask the provider.
    OnlyRecover,
}

impl Code {
    async fn call(self, shop: &Shop, call: Call) -> Result<(), String> {
        match self {
            Self::Example => shop.call(plain::call, call).await,
            Self::OnlyRecover => shop.call(only_recover::call, call).await,
        }
    }

    /// Tries to pay. Only the books show whether that has worked.
    async fn pay(self, shop: &Shop, order: &str, card: &'static str) {
        let _ = self.call(shop, Call::Pay { tenant: 1, order: order.to_owned(), card }).await;
    }

    /// Lets the buyer of `a` retry after the recovery delay, runs the job until it is done, and returns the books.
    async fn settle(self, shop: &Shop) -> [Books; 4] {
        shop.advance("6 minutes").await;
        self.pay(shop, "a", "visa").await;
        eventually("no row is pending", async || {
            shop.advance("1 hour").await;
            self.call(shop, Call::Job).await.unwrap();
            shop.pending().await.is_empty()
        })
        .await;
        assert_eq!(shop.blocked().await, [""; 0]);
        [shop.books("a").await, shop.books("b").await, shop.books("c").await, shop.books("d").await]
    }

    /// Leaves `a` blocked, `b` with a stored receipt but no credit, and `c` paid. All three are charged.
    async fn charge_three(self, shop: &Shop) {
        self.pay(shop, "a", "late").await;
        shop.mock.process_late_requests();
        shop.without_credits(self.pay(shop, "b", "visa")).await;
        self.pay(shop, "c", "visa").await;
    }
}

fn charged_twice() -> Books {
    (vec![CENTS; 2], vec![CENTS], true)
}

/// The worker is this test program, in which this test finds these variables.
const WORKER: &str = "events::on_postgres::a_killed_worker";
const DATABASE_URL: &str = "EVENTS_DATABASE_URL";
const REDIS_URL: &str = "EVENTS_REDIS_URL";
const MOCK: &str = "EVENTS_MOCK";

/// If this process is the worker, begins four payments, and runs until it is killed or its parent has ended.
async fn work_if_requested() {
    let Ok(url) = env::var(DATABASE_URL) else { return };
    let db = PgPool::connect(&url).await.unwrap();
    let builder = match env::var(REDIS_URL) {
        Ok(url) => Engine::builder(RedisStore::from_url(&url).unwrap()),
        Err(_) => Engine::builder(PostgresStore::new(&db)),
    };
    idem::install(builder.store_timeout(Duration::from_secs(20)).build().unwrap()).unwrap();
    let client = Client { socket: env::var(MOCK).unwrap().into(), worker: 1, breakpoint: None };
    let payments = plain::payments(db, client);
    for (order, card) in [("a", "hangs"), ("b", "visa"), ("c", "visa"), ("d", "stalls")] {
        let payments = payments.clone();
        tokio::spawn(async move { payments.pay(order, Some(card)).await });
    }
    let _ = tokio::io::stdin().read(&mut [0]).await;
    std::process::exit(0);
}

/// Kills a worker after the charge of `a`, during the credit of `b` and the mail of `c`, and before the charge of `d`.
async fn a_killed_worker(start: impl AsyncFn() -> Option<Shop>) {
    work_if_requested().await;
    let Some(shop) = start().await else { return };
    shop.run("UPDATE orders SET email = 'slow@example.org' WHERE id = 'c'").await;
    let mut lock = shop.db.begin().await.unwrap();
    lock.execute("SELECT FROM orders WHERE id = 'b' FOR SHARE").await.unwrap();
    let (mailing, stalled) = (shop.mock.next(Stage::Mailing), shop.mock.next(Stage::Stalled));

    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", WORKER]).env(DATABASE_URL, shop.server.url()).env(MOCK, shop.client().socket);
    if let Store::Redis(server) = &shop.store {
        command.env(REDIS_URL, server.url());
    }
    let mut worker = command.stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    timeout(LIMIT, async { tokio::join!(mailing, stalled) }).await.unwrap();
    eventually("`a` is charged, and the credit of `b` waits", async || {
        let waiting = "SELECT query FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%KEY UPDATE'";
        shop.books("a").await == only_charged() && !shop.texts(waiting).await.is_empty()
    })
    .await;
    worker.kill().await.unwrap();
    lock.rollback().await.unwrap();
    shop.run("UPDATE orders SET email = 'ann@example.org'").await;

    assert_eq!(Code::Example.settle(&shop).await, [paid(), paid(), paid(), untouched()]);
    assert_eq!(shop.mock.mails().len(), 3);
}

/// The provider's failures and its timeout, which `blocked` waits for, are the same error.
async fn a_provider_that_fails_and_charges_later_or_never(start: impl AsyncFn() -> Option<Shop>) {
    let Some(shop) = start().await else { return };
    for (order, card) in [("a", "late"), ("b", "late"), ("c", "dropped"), ("d", "dropped")] {
        shop.pay(order, card).await.unwrap_err();
    }
    shop.mock.process_late_requests();
    assert_eq!(shop.blocked().await, ["a", "b", "c", "d"].map(reference));
    shop.advance("6 minutes").await;
    shop.pay("c", "visa").await.unwrap();
    assert_eq!(Code::Example.settle(&shop).await, [paid(), paid(), paid(), untouched()]);
}

/// The store keeps the claim of `d`, and loses its result and all later records.
async fn a_power_loss(start: impl AsyncFn() -> Option<Shop>) {
    for (code, a, b) in [(Code::Example, paid(), paid()), (Code::OnlyRecover, charged_twice(), only_charged())] {
        let Some(mut shop) = start().await else { return };
        let (held, charged) = (shop.mock.replies.write().await, shop.mock.next(Stage::Charged));
        let during_the_charge = async {
            charged.await;
            let mark = shop.mark().await;
            drop(held);
            mark
        };
        let ((), mark) =
            shop.without_credits(async { tokio::join!(code.pay(&shop, "d", "visa"), during_the_charge) }).await;
        code.charge_three(&shop).await;
        shop.lose_records_since(mark).await;
        shop.advance("1 minute").await;
        assert_eq!(shop.blocked().await, [reference("d")]);
        assert_eq!(code.settle(&shop).await, [a, b, paid(), paid()], "{code:?}");
    }
}

async fn an_empty_store(start: impl AsyncFn() -> Option<Shop>) {
    for (code, a, b) in [(Code::Example, paid(), paid()), (Code::OnlyRecover, charged_twice(), only_charged())] {
        let Some(mut shop) = start().await else { return };
        code.charge_three(&shop).await;
        shop.lose_records_since(Mark::default()).await;
        code.pay(&shop, "c", "visa").await;
        assert_eq!(code.settle(&shop).await, [a, b, paid(), untouched()], "{code:?}");
    }
}

async fn expired_records(start: impl AsyncFn() -> Option<Shop>) {
    for (code, a, b) in [(Code::Example, paid(), paid()), (Code::OnlyRecover, charged_twice(), only_charged())] {
        let Some(shop) = start().await else { return };
        for order in ["a", "b"] {
            shop.without_credits(code.pay(&shop, order, "visa")).await;
        }
        code.pay(&shop, "c", "late").await;
        shop.mock.process_late_requests();
        shop.advance("40 days").await;
        assert_eq!(code.settle(&shop).await, [a, b, paid(), untouched()], "{code:?}");
    }
}

macro_rules! on_both_stores {
    ($($event:ident),*) => {
        mod on_postgres {
            $(#[tokio::test]
            async fn $event() {
                Box::pin(super::$event(super::Shop::start)).await;
            })*
        }

        mod on_redis {
            $(#[tokio::test]
            async fn $event() {
                Box::pin(super::$event(super::Shop::on_redis)).await;
            })*
        }
    };
}
pub(crate) use on_both_stores;

on_both_stores!(
    a_killed_worker,
    a_provider_that_fails_and_charges_later_or_never,
    a_power_loss,
    an_empty_store,
    expired_records
);
