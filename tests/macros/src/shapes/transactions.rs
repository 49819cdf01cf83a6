//! Functions that run in their caller's transaction.

use async_trait::async_trait;
use idem::store::protocol::{self, Claim, ClaimReply, Complete, CompleteReply, Stored};
use idem::store::record::Record;
use idem::store::{Pool, StoreError, Transaction};
use idem::{Error, idempotent};

use super::{ran, runs_once};

/// A mock transaction that reads its own writes.
#[derive(Default)]
struct Tx<'a> {
    record: Option<Record>,
    rows: Vec<&'a str>,
}

impl Transaction<Payments> for Tx<'_> {
    async fn claim(&mut self, request: &Claim) -> Result<ClaimReply, StoreError> {
        let stored = self.record.as_ref().map(|record| Stored { record, left: Some(1000) });
        Ok(protocol::claim(stored, request).reply)
    }

    async fn complete(&mut self, request: &Complete) -> Result<CompleteReply, StoreError> {
        self.record = Some(request.finished());
        Ok(CompleteReply::Completed)
    }

    async fn undo_call(&mut self, _: u32) -> Result<(), StoreError> {
        self.rows.clear();
        Ok(())
    }
}

#[idempotent(name = "plain", key = order, tx = tx)]
async fn plain<'a>(tx: &mut Tx<'a>, order: &'a str, cents: u64) -> Result<u64, Error> {
    ran();
    tx.rows.push(order);
    Ok(cents)
}

#[idempotent(name = "lends_on", key = order, tx = db)]
async fn lends_on(order: String, mut db: &mut Tx<'_>) -> anyhow::Result<usize> {
    fn insert(db: &mut Tx<'_>) {
        db.rows.push("row");
    }
    ran();
    insert(db);
    let other = &mut Tx::default();
    #[expect(clippy::mut_mut, reason = "the binding itself must be mutable")]
    insert(std::mem::replace(&mut db, other));
    insert(db);
    anyhow::ensure!(!order.is_empty(), "no order");
    Ok(db.rows.len())
}

struct Payments;

impl Payments {
    #[idempotent(name = "payments.capture", key = order, tx = tx)]
    async fn capture(&self, tx: &mut Tx<'_>, order: u64) -> Result<u64, Error> {
        ran();
        tx.rows.push("row");
        Ok(order)
    }
}

#[async_trait]
trait Refunds {
    async fn refund(&self, tx: &mut Tx<'_>, order: u64) -> Result<u64, Error>;
}

#[async_trait]
impl Refunds for Payments {
    #[idempotent(name = "payments.refund", key = order, tx = tx)]
    async fn refund(&self, tx: &mut Tx<'_>, order: u64) -> Result<u64, Error> {
        ran();
        tx.rows.push("row");
        Ok(order)
    }
}

#[test]
fn a_body_borrows_the_transaction() {
    let mut tx = Tx::default();
    runs_once(5, async || plain(&mut tx, "order", 5).await);
    assert_eq!(tx.rows, ["order"]);
    let mut tx = Tx::default();
    runs_once(1, async || lends_on("order".to_owned(), &mut tx).await);
    let mut tx = Tx::default();
    runs_once(7, async || Payments.capture(&mut tx, 7).await);
    let mut tx = Tx::default();
    runs_once(7, async || Payments.refund(&mut tx, 7).await);
    assert_eq!(tx.rows, ["row"]);
}

#[idempotent(name = "foreign_error", key = order, tx = tx, map_err = std::io::Error::other)]
async fn foreign_error(tx: &mut Tx<'_>, order: u64) -> std::io::Result<u64> {
    ran();
    tx.rows.push("row");
    Ok(order)
}

#[test]
fn a_function_in_a_transaction_converts_errors() {
    let mut tx = Tx::default();
    runs_once(7, async || foreign_error(&mut tx, 7).await);
}

/// A mock pool, whose transactions are all empty.
#[derive(Clone)]
struct Db;

impl Pool<Payments> for Db {
    type Connection = Vec<&'static str>;
    type Transaction = Tx<'static>;

    fn own_transaction(&self) -> Tx<'static> {
        Tx::default()
    }
}

impl<'a> AsMut<Vec<&'a str>> for Tx<'a> {
    fn as_mut(&mut self) -> &mut Vec<&'a str> {
        &mut self.rows
    }
}

#[idempotent(name = "on_a_pool", key = order, tx = db)]
async fn on_a_pool(db: &Db, order: u64) -> Result<usize, Error> {
    db.push("row");
    Ok(db.len())
}

#[idempotent(name = "on_an_owned_pool", key = order, tx = db, detach)]
async fn on_an_owned_pool(db: Db, order: u64) -> Result<usize, Error> {
    db.push("row");
    Ok(db.len())
}

#[derive(Clone)]
struct Ledger {
    db: Db,
}

#[async_trait]
trait Bookings {
    async fn book(&self, order: u64) -> Result<usize, Error>;
    async fn book_detached(&self, order: u64) -> Result<usize, Error>;
}

#[async_trait]
impl Bookings for Ledger {
    #[idempotent(name = "ledger.book", key = order, tx = self.db)]
    async fn book(&self, order: u64) -> Result<usize, Error> {
        db.push("row");
        Ok(db.len())
    }

    #[idempotent(name = "ledger.book_detached", key = order, tx = self.db, detach)]
    async fn book_detached(&self, order: u64) -> Result<usize, Error> {
        db.push("row");
        Ok(db.len())
    }
}

#[tokio::test]
async fn a_body_gets_the_connection_of_a_pool() {
    let ledger = Ledger { db: Db };
    let calls = async {
        [on_a_pool(&Db, 1).await, on_an_owned_pool(Db, 1).await, ledger.book(1).await, ledger.book_detached(1).await]
    };
    let engine = idem::Engine::transactions_only().build().expect("valid settings");
    assert_eq!(idem::with_engine(engine, calls).await, [Ok(1), Ok(1), Ok(1), Ok(1)]);
}
