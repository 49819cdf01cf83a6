//! The example refunds each return once, without help from its client or an operator, even if the scanning job runs
//! too. As with that job, a second refund is only possible if a request receives a 500 and then completes after the
//! recovery delay.

use std::sync::Arc;
use std::time::Duration;

use idem::admin::InspectReply;
use idem::{Engine, ErrorKind};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::example::db::Return;
use super::example::error::ShopError;
use super::example::provider::{Endpoint, Fault};
use super::example::refunds::Requested;
use super::refunds::{self, Refunds, TOTAL};
use super::{FAULTS, WAIT, World, hang_up, replay, status, survive};

/// The example's `recover_after`.
const DELAY: Duration = Duration::from_mins(5);

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    Return,
    ReturnWithFault(Fault),
    /// The request times out, and the provider completes it at the end of `DELAY`.
    SlowReturn,
    /// A return of more than was paid, which the provider refuses.
    Excessive(Option<Fault>),
    Hangup,
    /// The job runs after less than half of the wait.
    EarlyJob,
    Job,
    JobWithFault(Endpoint, Fault),
    /// An instance of the previous version runs its job.
    ScanningJob,
    /// An event that does not call the shop's refund.
    Other(refunds::Event),
}

pub(super) struct Returns {
    world: Refunds,
    /// The first return, which is the only one that the shop accepts.
    stored: Option<Return>,
    /// The request that is pending at the provider, and when it was sent.
    slow: Option<(JoinHandle<()>, Instant)>,
}

impl World for Returns {
    type Event = Event;

    fn events() -> Vec<Event> {
        let mut events = FAULTS.map(Event::ReturnWithFault).to_vec();
        events.extend([
            Event::Return,
            Event::SlowReturn,
            Event::Excessive(None),
            Event::Excessive(Some(Fault::LateTimeout)),
            Event::Hangup,
            Event::EarlyJob,
            Event::Job,
            Event::JobWithFault(Endpoint::Read, Fault::Timeout),
            Event::JobWithFault(Endpoint::Read, Fault::Crash),
            Event::JobWithFault(Endpoint::Refund, Fault::LateTimeout),
            Event::JobWithFault(Endpoint::Refund, Fault::Unreachable),
            Event::ScanningJob,
            Event::Other(refunds::Event::NewAmount),
            Event::Other(refunds::Event::KeyExpiry),
            Event::Other(refunds::Event::LateRequests),
            Event::Other(refunds::Event::Webhook),
        ]);
        events
    }

    async fn new() -> Self {
        Self { world: Refunds::new().await, stored: None, slow: None }
    }

    async fn apply(&mut self, event: Event) {
        let fault = match event {
            Event::ReturnWithFault(fault) | Event::Excessive(Some(fault)) => Some((Endpoint::Refund, fault)),
            Event::SlowReturn => Some((Endpoint::Refund, Fault::Timeout)),
            Event::JobWithFault(endpoint, fault) => Some((endpoint, fault)),
            _ => None,
        };
        self.world.shop.provider.account().faults.extend(fault);
        let before = self.world.refunded().len();
        let had_slow_request = self.slow.is_some();
        match event {
            Event::Return | Event::ReturnWithFault(_) | Event::SlowReturn => drop(self.accept(self.world.cents).await),
            Event::Excessive(_) => drop(self.accept(TOTAL + 1).await),
            Event::Hangup => {
                let row = self.row(self.world.cents);
                hang_up(&self.world.engine, self.world.shop.refund_return(&row)).await;
            }
            Event::EarlyJob => self.run_job((DELAY / 2).saturating_sub(Duration::from_secs(1))).await,
            Event::Job | Event::JobWithFault(..) => self.run_job(WAIT).await,
            Event::ScanningJob => {
                sleep(WAIT).await;
                self.world.apply(refunds::Event::Job).await;
            }
            // `Refunds` does not expect a request to complete during its event.
            Event::Other(refunds::Event::KeyExpiry) if had_slow_request => sleep(WAIT).await,
            Event::Other(event) => self.world.apply(event).await,
        }
        let was_fault_used = self.world.shop.provider.account().faults.drain().count() == 0;
        match event {
            Event::ReturnWithFault(Fault::ServerError) if was_fault_used => self.world.late.push(self.world.cents),
            Event::SlowReturn if was_fault_used => self.complete_slowly(),
            _ => {}
        }
        if self.slow.take_if(|(request, _)| request.is_finished()).is_some() {
            self.world.owes_webhook = true;
        }
        // A request that met a 500 may already have made the first refund.
        let limit = if had_slow_request { before + 1 } else { before.max(1) };
        let is_late = matches!(event, Event::Other(refunds::Event::LateRequests));
        assert!(is_late || self.world.refunded().len() <= limit, "refunded twice");
    }

    async fn state(&self) -> String {
        let record = self.world.engine.inspect(&self.world.identity()).await.expect("a reply");
        let waited = match record {
            InspectReply::Known(known) if known.is_unresolved() => {
                let age = Duration::from_hours(30 * 24).saturating_sub(known.expires_in.expect("a TTL"));
                Some(age.min(WAIT).as_secs() / 10)
            }
            _ => None,
        };
        let slow = self.slow.as_ref().map(|(_, sent)| sent.elapsed().as_secs() / 10);
        let stored = self.stored.as_ref().map(|row| row.cents);
        format!("{} {waited:?} {slow:?} {stored:?} {}", self.world.state().await, self.is_open().await)
    }

    async fn finish(mut self, returns: bool) {
        if returns && let Some(row) = self.stored.clone() {
            self.accept(row.cents).await.expect("no crash").ok();
        }
        self.apply(Event::Job).await;
        assert!(!self.is_open().await, "the return is still open");
        if let Some(row) = self.stored.clone() {
            let is_excessive = row.cents > TOTAL;
            assert_eq!(self.world.refunded().is_empty(), is_excessive, "refunds");
            assert_eq!(self.accept(row.cents).await.expect("no crash").is_err(), is_excessive);
        }
        let status = status(&self.world.engine, &self.world.identity()).await;
        assert!(!["unknown", "crashed"].contains(&status), "the key is {status}");
        self.world.check_books().await;
    }
}

impl Returns {
    fn row(&mut self, cents: i64) -> Return {
        let row = Return { payment: self.world.payment.clone(), number: 1, cents };
        self.stored.get_or_insert_with(|| row.clone());
        row
    }

    async fn accept(&mut self, cents: i64) -> Option<Result<Requested, ShopError>> {
        let row = self.row(cents);
        let result = survive(&self.world.engine, self.world.shop.refund_return(&row)).await;
        match &result {
            Some(Ok(requested)) => {
                let books = self.world.recorded().await;
                assert!(books.iter().any(|it| it.id == requested.refund), "a response without its refund");
            }
            Some(Err(ShopError::Refused)) => assert!(self.world.refunded().is_empty(), "a refusal after a refund"),
            Some(Err(ShopError::Idem(error))) => assert_eq!(error.kind(), ErrorKind::InFlight),
            _ => {}
        }
        result
    }

    async fn run_job(&self, pause: Duration) {
        sleep(pause).await;
        let job = survive(&self.world.engine, self.world.shop.refund_open_returns()).await;
        job.transpose().expect("the returns");
    }

    async fn is_open(&self) -> bool {
        !self.world.shop.db.open_returns().await.expect("the returns").is_empty()
    }

    fn complete_slowly(&mut self) {
        let provider = Arc::clone(&self.world.shop.provider);
        let Return { payment, number, cents } = self.stored.clone().expect("a return");
        let request = tokio::spawn(async move {
            sleep(DELAY).await;
            provider.account().refund(&payment, Some(number), cents).ok();
        });
        self.slow = Some((request, Instant::now()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_timed_out_is_paid_once_whether_it_completes_late_or_was_lost() {
    for first in [Event::SlowReturn, Event::ReturnWithFault(Fault::Timeout)] {
        let mut shop: Returns = replay(&[first, Event::Return, Event::EarlyJob, Event::EarlyJob]).await;
        assert_eq!(shop.world.refunded().len(), 0, "the job did not wait");
        shop.apply(Event::EarlyJob).await;
        assert_eq!((shop.world.recorded().await.len(), shop.world.refunded().len()), (1, 1));
        assert!(!shop.is_open().await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_return_stays_open_after_the_webhook_has_booked_its_refund() {
    let events = [Event::ReturnWithFault(Fault::LateTimeout), Event::Other(refunds::Event::Webhook), Event::EarlyJob];
    let mut shop: Returns = replay(&events).await;
    assert_eq!(shop.world.recorded().await.len(), 1);
    // A job that skipped the returns with a refund in the books would leave the key like this.
    assert_eq!(status(&shop.world.engine, &shop.world.identity()).await, "unknown");
    shop.apply(Event::Job).await;
    assert_eq!(status(&shop.world.engine, &shop.world.identity()).await, "completed");
}

#[tokio::test(start_paused = true)]
async fn a_refund_under_a_later_key_is_not_repeated_after_the_store_is_lost() {
    let mut shop: Returns = replay(&[Event::ReturnWithFault(Fault::ServerError), Event::Job]).await;
    shop.world.engine = Engine::in_memory();
    shop.accept(1000).await.unwrap().unwrap();
    assert_eq!(shop.world.refunded().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_refused_return_is_not_sent_again() {
    let mut shop: Returns = replay(&[Event::Excessive(None)]).await;
    for event in [Event::Job, Event::Excessive(None)] {
        shop.apply(event).await;
    }
    assert_eq!(shop.world.shop.provider.account().saved.len(), 1);
    assert!(matches!(shop.accept(1000).await, Some(Err(ShopError::OtherAmount))));
}

#[tokio::test(start_paused = true)]
async fn the_job_skips_a_return_that_was_flagged_after_it_was_listed() {
    let shop: Returns = Returns::new().await;
    let Refunds { shop: ref service, ref engine, ref payment, .. } = shop.world;
    let [first, excessive] =
        [(1, 100), (2, TOTAL + 1)].map(|(number, cents)| Return { payment: payment.clone(), number, cents });
    for row in [&first, &excessive] {
        service.db.insert_return(row).await.unwrap();
    }
    let other_instance = async {
        sleep(Duration::from_millis(1)).await;
        service.db.flag_return(&excessive).await
    };
    let (job, flagged) = tokio::join!(survive(engine, service.refund_open_returns()), other_instance);
    job.unwrap().and(flagged).unwrap();
    assert_eq!(service.provider.account().saved.len(), 1, "requests");
}
