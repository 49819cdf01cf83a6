//! The ways in which the attribute's `tx` can name a pool.

use std::sync::Arc;

use idem::{ErrorKind, Outcome, idempotent};
use sqlx::PgPool;
use tokio::sync::Notify;

use crate::support::{Db, PayError, capture, eventually, insert};

type Paid = Result<Outcome<()>, PayError>;

#[idempotent(name = "pools.borrowed", key = order, tx = db)]
async fn borrowed(db: &PgPool, order: &str) -> Paid {
    Ok(insert(db, order).await?.into())
}

#[idempotent(name = "pools.owned", key = order, tx = db)]
async fn owned(db: PgPool, order: String) -> Paid {
    Ok(insert(db, &order).await?.into())
}

#[idempotent(name = "pools.shared", key = order, tx = db, detach)]
async fn shared(db: Arc<PgPool>, order: &str) -> Paid {
    Ok(insert(db, order).await?.into())
}

#[idempotent(name = "pools.field", key = order, tx = app.db, skip(app))]
async fn field(app: &App, order: &str) -> Paid {
    Ok(insert(db, order).await?.into())
}

#[derive(Clone)]
struct App {
    db: PgPool,
    started: Arc<Notify>,
    may_finish: Arc<Notify>,
}

impl App {
    fn new(db: &Db) -> Self {
        Self { db: db.pool.clone(), started: Arc::default(), may_finish: Arc::default() }
    }

    #[idempotent(name = "pools.method", key = order, tx = self.db)]
    async fn method(&self, order: &str) -> Paid {
        Ok(insert(db, order).await?.into())
    }

    #[idempotent(name = "pools.slow", key = order, tx = self.db, detach)]
    async fn slow(&self, order: &str) -> Paid {
        insert(db, order).await?;
        self.started.notify_one();
        self.may_finish.notified().await;
        Ok(().into())
    }

    #[idempotent(name = "pools.checkout", key = order, tx = self.db)]
    async fn checkout(&self, order: &str) -> Paid {
        capture(db, order, 1).await?;
        for nested in [self.method(order).await, self.slow(order).await, self.without_tx(order).await] {
            assert!(matches!(&nested, Err(PayError::Idem(error)) if error.kind() == ErrorKind::Config), "{nested:?}");
        }
        Ok(().into())
    }

    #[idempotent(name = "pools.without_tx", key = order)]
    async fn without_tx(&self, order: &str) -> Paid {
        self.method(order).await
    }
}

#[tokio::test]
async fn tx_names_a_pool_as_an_argument_or_a_field() {
    let Some(db) = Db::start(&[]).await else { return };
    for is_replay in [false, true] {
        let app = App::new(&db);
        // Spawning also checks that the futures are `Send`.
        let calls = tokio::spawn(async move {
            [
                borrowed(&app.db, "order").await,
                owned(app.db.clone(), "order".to_owned()).await,
                shared(Arc::new(app.db.clone()), "order").await,
                field(&app, "order").await,
                app.method("order").await,
            ]
        });
        assert_eq!(calls.await.unwrap().map(|paid| paid.unwrap().is_replayed()), [is_replay; 5]);
        assert_eq!(db.count("*").await, 5);
    }
}

#[tokio::test]
async fn a_detached_call_commits_after_its_caller_has_left() {
    let Some(db) = Db::start(&[]).await else { return };
    let app = App::new(&db);
    tokio::select! {
        paid = app.slow("order") => panic!("{paid:?}"),
        () = app.started.notified() => {}
    }
    app.may_finish.notify_one();
    eventually("the call commits", async || db.count("*").await == 1).await;
    assert!(app.slow("order").await.unwrap().is_replayed());
}

#[tokio::test]
async fn a_nested_call_on_the_same_pool_is_refused_also_if_it_is_detached_or_inside_another_call() {
    let Some(db) = Db::start(&[]).await else { return };
    let app = App::new(&db);
    app.may_finish.notify_one();
    app.checkout("order").await.unwrap();
    assert_eq!((db.count("*").await, db.number("SELECT count(*) FROM idem_records").await), (1, 2));
}
