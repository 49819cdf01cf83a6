use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use idem::{Engine, Error, ErrorKind, Policy, idempotent};

#[derive(Default)]
struct Gateway {
    charges: AtomicU32,
    questions: AtomicU32,
}

impl Gateway {
    async fn charge(&self, hang: bool) -> u32 {
        let charge = self.charges.fetch_add(1, Ordering::SeqCst) + 1;
        if hang {
            std::future::pending::<()>().await;
        }
        charge
    }

    async fn find(&self, order: &str) -> Result<Option<u32>, Error> {
        self.questions.fetch_add(1, Ordering::SeqCst);
        Ok((order == "charged").then(|| self.charges.load(Ordering::SeqCst)))
    }
}

const SHORT: Policy = Policy::new().lease(Duration::from_millis(100)).valid();

// The `recover` lookup borrows the arguments, which the body then moves.
#[idempotent(
    name = "charge", key = order, skip(gateway, hang), policy = SHORT,
    unknown = |_| false, recover = gateway.find(&order), recover_after = "at once",
)]
async fn charge(gateway: &Gateway, order: String, hang: bool) -> Result<u32, Error> {
    let charge = gateway.charge(hang).await;
    drop(order);
    Ok(charge)
}

// This lookup uses `?` and awaits more than once.
#[idempotent(
    name = "asks_twice", key = order, skip(gateway, hang), policy = SHORT, unknown = |_| false, recover = async {
    gateway.find(&order).await?;
    gateway.find("charged").await
}, recover_after = "at once"
)]
async fn asks_twice(gateway: &Gateway, order: String, hang: bool) -> Result<u32, Error> {
    Ok(gateway.charge(hang).await)
}

async fn is_cut_short(call: impl Future<Output = Result<u32, Error>>) {
    assert!(tokio::time::timeout(Duration::from_millis(20), call).await.is_err());
    tokio::time::sleep(Duration::from_millis(120)).await;
}

#[tokio::test]
async fn recover_can_borrow_arguments_that_the_body_moves() {
    let gateway = Gateway::default();
    let seen = || (gateway.charges.load(Ordering::SeqCst), gateway.questions.load(Ordering::SeqCst));
    idem::with_engine(Engine::in_memory(), async {
        is_cut_short(charge(&gateway, "charged".to_owned(), true)).await;
        assert_eq!(charge(&gateway, "charged".to_owned(), false).await.unwrap(), 1);
        assert_eq!(charge(&gateway, "charged".to_owned(), false).await.unwrap(), 1);
        assert_eq!(seen(), (1, 1));

        is_cut_short(charge(&gateway, "not charged".to_owned(), true)).await;
        assert_eq!(charge(&gateway, "not charged".to_owned(), false).await.unwrap(), 3);
        assert_eq!(seen(), (3, 2));

        is_cut_short(asks_twice(&gateway, "x".to_owned(), true)).await;
        assert_eq!(asks_twice(&gateway, "x".to_owned(), false).await.unwrap(), 4);
        assert_eq!(seen(), (4, 4));
    })
    .await;
}

/// A courier whose bookings take effect 20 seconds after the request, which has timed out by then.
#[derive(Default)]
struct Courier(Arc<AtomicU32>);

impl Courier {
    fn request(&self) -> anyhow::Result<u32> {
        let bookings = Arc::clone(&self.0);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(20)).await;
            bookings.fetch_add(1, Ordering::SeqCst);
        });
        anyhow::bail!("timed out")
    }

    async fn find(&self) -> anyhow::Result<Option<u32>> {
        Ok(Some(self.0.load(Ordering::SeqCst)).filter(|bookings| *bookings > 0))
    }

    #[idempotent(name = "delayed", key = order, at_most_once, recover = self.find(), recover_after = "5m")]
    async fn book(&self, order: u8) -> anyhow::Result<u32> {
        self.request()
    }

    #[idempotent(name = "at_once", key = order, at_most_once, recover = self.find(), recover_after = "at once")]
    async fn book_at_once(&self, order: u8) -> anyhow::Result<u32> {
        self.request()
    }
}

#[tokio::test(start_paused = true)]
async fn the_advised_delay_lets_a_late_request_arrive_before_the_lookup() {
    idem::test_engine!();
    let courier = Courier::default();
    courier.book(1).await.unwrap_err();
    let error: Error = courier.book(1).await.unwrap_err().downcast().unwrap();
    assert_eq!(error.kind(), ErrorKind::InFlight);
    tokio::time::sleep(error.retry_after().unwrap()).await;
    assert_eq!(courier.book(1).await.unwrap(), 1);
    tokio::time::sleep(Duration::from_mins(1)).await;
    assert_eq!(courier.0.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn at_once_does_not_even_wait_for_the_lease() {
    idem::test_engine!();
    let courier = Courier::default();
    courier.book_at_once(1).await.unwrap_err();
    tokio::time::sleep(Duration::from_secs(21)).await;
    assert_eq!(courier.book_at_once(1).await.unwrap(), 1);
}
