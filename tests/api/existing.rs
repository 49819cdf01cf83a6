//! Working functions that gain the attribute. Each scenario runs the manual's form, and the mistake that it warns about.
#![cfg(feature = "macros")]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::{Engine, Error, ErrorKind, Outcome, idempotent};
use serde::Serialize;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq)]
enum AppError {
    Forbidden,
    CourierDown,
    Declined,
    Idem(ErrorKind),
}

impl From<Error> for AppError {
    fn from(error: Error) -> Self {
        Self::Idem(error.kind())
    }
}

const MISMATCH: Result<(), AppError> = Err(AppError::Idem(ErrorKind::Mismatch));

/// The side effects so far.
#[derive(Clone, Default)]
struct Ledger(Arc<Mutex<Vec<&'static str>>>);

impl Ledger {
    fn add(&self, entry: &'static str) {
        self.0.lock().expect("no test has panicked").push(entry);
    }

    fn count(&self, entry: &str) -> usize {
        self.0.lock().expect("no test has panicked").iter().filter(|other| **other == entry).count()
    }

    /// Takes a second to add `entry` unless it exists, and returns whether it is new.
    async fn insert(&self, entry: &'static str) -> bool {
        sleep(SECOND).await;
        let is_new = self.count(entry) == 0;
        if is_new {
            self.add(entry);
        }
        is_new
    }
}

/// Makes one delivery whose caller disconnects, and three more. Returns the number of transfers.
async fn transfers(deliver: impl AsyncFn(&Ledger) -> Result<(), AppError>) -> usize {
    let ledger = Ledger::default();
    timeout(SECOND / 2, deliver(&ledger)).await.expect_err("the debit takes a second");
    sleep(SECOND).await;
    for _ in 0..3 {
        deliver(&ledger).await.expect("a replay");
    }
    ledger.count("transfer")
}

#[tokio::test(start_paused = true)]
async fn a_side_effect_happens_once_only_in_the_body() {
    #[idempotent(key = id, skip(ledger), detach)]
    async fn debit_and_transfer(ledger: &Ledger, id: u32) -> Result<(), AppError> {
        if ledger.insert("debit").await {
            ledger.add("transfer");
        }
        Ok(())
    }
    #[idempotent(key = id, skip(ledger), detach)]
    async fn debit(ledger: &Ledger, id: u32) -> Result<Outcome<bool>, AppError> {
        Ok(ledger.insert("debit").await.into())
    }
    idem::test_engine!();
    assert_eq!(transfers(async |ledger| debit_and_transfer(ledger, 1).await).await, 1);

    let if_new = async |ledger: &Ledger| {
        if *debit(ledger, 2).await? {
            ledger.add("transfer");
        }
        Ok(())
    };
    assert_eq!(transfers(if_new).await, 3);
    let unless_replayed = async |ledger: &Ledger| {
        if !debit(ledger, 3).await?.is_replayed() {
            ledger.add("transfer");
        }
        Ok(())
    };
    assert_eq!(transfers(unless_replayed).await, 0);
}

#[tokio::test]
async fn another_user_is_refused_only_by_a_check_before_the_call() {
    fn authorize(session: &str) -> Result<(), AppError> {
        if session == "owner" { Ok(()) } else { Err(AppError::Forbidden) }
    }
    #[idempotent(key = order)]
    async fn invoice(order: u32) -> Result<u32, AppError> {
        Ok(4200)
    }
    async fn checks_before(session: &str, order: u32) -> Result<u32, AppError> {
        authorize(session)?;
        invoice(order).await
    }
    #[idempotent(key = order, skip(session))]
    async fn checks_inside(session: &str, order: u32) -> Result<u32, AppError> {
        authorize(session)?;
        Ok(4200)
    }
    idem::test_engine!();
    assert_eq!(checks_before("owner", 1).await, Ok(4200));
    assert_eq!(checks_before("other", 1).await, Err(AppError::Forbidden));

    assert_eq!(checks_inside("owner", 1).await, Ok(4200));
    assert_eq!(checks_inside("other", 1).await, Ok(4200));
}

#[derive(Serialize)]
struct Order {
    id: u32,
    is_packing: bool,
}

impl Ledger {
    fn load(&self, id: u32) -> Order {
        Order { id, is_packing: self.count("packing") > 0 }
    }

    /// Marks the order as packing and fails, and ships it on the next try.
    fn ship(&self) -> Result<(), AppError> {
        self.add("packing");
        if self.count("packing") == 1 {
            return Err(AppError::CourierDown);
        }
        self.add("shipped");
        Ok(())
    }
}

#[idempotent(name = "orders.ship", key = order.id, skip(engine, ledger, order), engine = engine)]
async fn skips_row(engine: &Engine, ledger: &Ledger, order: &Order, address: &str) -> Result<(), AppError> {
    ledger.ship()
}

#[tokio::test]
async fn a_retry_runs_if_its_reloaded_row_is_skipped() {
    let engine = Engine::in_memory();
    let ledger = Ledger::default();
    let ship = async |address| skips_row(&engine, &ledger, &ledger.load(1), address).await;
    assert_eq!(ship("Oslo").await, Err(AppError::CourierDown));
    assert_eq!(ship("Oslo").await, Ok(()));
    assert_eq!(ship("Oslo").await, Ok(()));
    assert_eq!(ship("Bergen").await, MISMATCH);
    assert_eq!(ledger.count("shipped"), 1);
}

#[tokio::test]
async fn a_compared_row_blocks_its_key_until_the_key_is_forgotten() {
    let engine = Engine::in_memory();
    let ledger = Ledger::default();
    let call = || engine.operation("orders.ship").key(&1_u32);
    let compares_row = async || call().fingerprint(&(ledger.load(1), "Oslo")).run(async |_| ledger.ship()).await;
    assert_eq!(compares_row().await, Err(AppError::CourierDown));
    assert_eq!(compares_row().await, MISMATCH);

    let corrected = async || skips_row(&engine, &ledger, &ledger.load(1), "Oslo").await;
    assert_eq!(corrected().await, MISMATCH);
    assert!(call().forget().await.unwrap());
    assert_eq!(corrected().await, Ok(()));
    assert_eq!(ledger.count("shipped"), 1);
}

#[tokio::test]
async fn an_outer_function_needs_the_skip_and_reject_of_its_payment() {
    fn is_declined(error: &AppError) -> bool {
        *error == AppError::Declined
    }
    #[idempotent(name = "existing.charge", key = order, skip(ledger, card), at_most_once, reject = is_declined, detach)]
    async fn charge(ledger: &Ledger, order: u32, card: &str, cents: u64) -> Result<(), AppError> {
        if card == "expired" {
            return Err(AppError::Declined);
        }
        ledger.add("charge");
        Ok(())
    }
    #[idempotent(key = order, skip(ledger, card), reject = is_declined)]
    async fn with_both(ledger: &Ledger, order: u32, card: &str, cents: u64) -> Result<(), AppError> {
        charge(ledger, order, card, cents).await
    }
    #[idempotent(key = order, skip(ledger))]
    async fn with_neither(ledger: &Ledger, order: u32, card: &str, cents: u64) -> Result<(), AppError> {
        charge(ledger, order, card, cents).await
    }
    idem::test_engine!();
    let ledger = &Ledger::default();
    assert_eq!(with_both(ledger, 1, "expired", 4200).await, Err(AppError::Declined));
    assert_eq!(with_both(ledger, 1, "visa", 9900).await, Ok(()), "`reject` allows another amount");
    assert_eq!(with_both(ledger, 1, "amex", 9900).await, Ok(()), "`skip` replays for another card");

    assert_eq!(with_neither(ledger, 2, "expired", 4200).await, Err(AppError::Declined));
    assert_eq!(with_neither(ledger, 2, "visa", 4200).await, MISMATCH);
    assert_eq!(ledger.count("charge"), 1);
}
