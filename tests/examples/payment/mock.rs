//! A payment provider that never deduplicates, and a mail server. They run outside the workers.
//!
//! | Card | Is charged | Reply |
//! |---|---|---|
//! | `expired` | No | A decline |
//! | `dropped` | No | A failure |
//! | `late` | Once the test has the request processed | A failure |
//! | `lost` | Yes | A failure |
//! | `stalls` | No | None |
//! | `hangs` | Yes | None |
//! | Any other | Yes | The receipt |
//!
//! The client itself fails for the card `offline`. Mail to `slow@example.org` gets no reply, and neither does a
//! lookup of the order `slow`.

use std::future::pending;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{RwLock, broadcast};
use tokio::time::sleep;

use crate::clients::Status;
use crate::socket;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The provider has received a request that it will never process.
    Stalled,
    /// The provider has charged a card, and has not replied yet.
    Charged,
    /// The provider is sending the receipt.
    Replied,
    /// The mail server has received a request.
    Mailing,
}

#[derive(Debug, Clone)]
pub(crate) struct Event {
    pub(crate) stage: Stage,
    pub(crate) worker: usize,
    pub(crate) reference: String,
}

pub(crate) struct Mock {
    /// Each charge's reference, amount and status.
    charges: Mutex<Vec<(String, i64, Status)>>,
    /// The reference and amount of each request with the card `late`.
    late_requests: Mutex<Vec<(String, i64)>>,
    /// The receipts that were mailed.
    mails: Mutex<Vec<String>>,
    latency: Duration,
    pub(crate) events: broadcast::Sender<Event>,
    /// The provider sends no receipt while a test holds the write lock.
    pub(crate) replies: RwLock<()>,
    pub(crate) is_mail_down: AtomicBool,
    pub(crate) is_lookup_down: AtomicBool,
    /// Whether every lookup finds nothing, as for a provider that has none.
    pub(crate) is_lookup_empty: AtomicBool,
    pub(crate) lookups: AtomicUsize,
}

pub(crate) fn receipt(reference: &str, cents: i64) -> String {
    format!("{reference}:{cents}")
}

impl Mock {
    pub(crate) fn start(path: &Path, latency: Duration) -> Arc<Self> {
        let mock = Arc::new(Self {
            charges: Mutex::default(),
            late_requests: Mutex::default(),
            mails: Mutex::default(),
            latency,
            events: broadcast::Sender::new(4096),
            replies: RwLock::default(),
            is_mail_down: AtomicBool::default(),
            is_lookup_down: AtomicBool::default(),
            is_lookup_empty: AtomicBool::default(),
            lookups: AtomicUsize::default(),
        });
        let server = Arc::clone(&mock);
        socket::serve(path, move |request| async move { server.handle(&request).await });
        mock
    }

    /// Returns the amount of each successful charge for `reference`.
    pub(crate) fn charges(&self, reference: &str) -> Vec<i64> {
        let charges = self.charges.lock().unwrap();
        let kept = charges.iter().filter(|(charged, _, status)| charged == reference && *status == Status::Succeeded);
        kept.map(|(_, cents, _)| *cents).collect()
    }

    /// Records a charge, as for a request that the provider processes late.
    pub(crate) fn add(&self, reference: &str, cents: i64, status: Status) {
        self.charges.lock().unwrap().push((reference.to_owned(), cents, status));
    }

    /// Charges each request with the card `late`, and returns their number.
    pub(crate) fn process_late_requests(&self) -> usize {
        let requests = std::mem::take(&mut *self.late_requests.lock().unwrap());
        for (reference, cents) in &requests {
            self.add(reference, *cents, Status::Succeeded);
        }
        requests.len()
    }

    /// Changes the status of the latest charge for `reference`.
    pub(crate) fn set_status(&self, reference: &str, status: Status) {
        self.charges.lock().unwrap().iter_mut().rfind(|(charged, ..)| charged == reference).unwrap().2 = status;
    }

    pub(crate) fn find(&self, reference: &str) -> Option<String> {
        self.charges(reference).first().map(|cents| receipt(reference, *cents))
    }

    pub(crate) fn mails(&self) -> Vec<String> {
        self.mails.lock().unwrap().clone()
    }

    /// Resolves to the first event at `stage` after this call.
    pub(crate) fn next(&self, stage: Stage) -> impl Future<Output = Event> + use<> {
        let mut events = self.events.subscribe();
        async move {
            loop {
                let event = events.recv().await.expect("an event");
                if event.stage == stage {
                    return event;
                }
            }
        }
    }

    async fn handle(&self, request: &str) -> String {
        let words: Vec<_> = request.split(' ').collect();
        let worker = words[0].parse().unwrap();
        match words[1..] {
            ["charge", reference, "expired", cents] => {
                self.add(reference, cents.parse().unwrap(), Status::Failed);
                "declined".to_owned()
            }
            ["charge", reference, "stalls", _] => {
                self.announce(Stage::Stalled, worker, reference);
                pending().await
            }
            ["charge", reference, "late", cents] => {
                self.late_requests.lock().unwrap().push((reference.to_owned(), cents.parse().unwrap()));
                "failed".to_owned()
            }
            ["charge", _, "dropped", _] => "failed".to_owned(),
            ["charge", reference, card, cents] => self.charge(worker, reference, card, cents.parse().unwrap()).await,
            ["list", reference] if reference.ends_with("/slow") => pending().await,
            ["list", _] if self.is_lookup_empty.load(SeqCst) => String::new(),
            ["list", _] if self.is_lookup_down.load(SeqCst) => "failed".to_owned(),
            ["list", reference] => self.list(reference),
            ["mail", address, receipt] => self.mail(worker, address, receipt).await.to_owned(),
            _ => panic!("unknown request: {request}"),
        }
    }

    fn list(&self, reference: &str) -> String {
        self.lookups.fetch_add(1, SeqCst);
        let charges = self.charges.lock().unwrap();
        let listed = charges.iter().filter(|(charged, ..)| charged == reference);
        listed.map(|(_, cents, status)| format!("{status:?}:{cents}")).collect::<Vec<_>>().join(" ")
    }

    async fn charge(&self, worker: usize, reference: &str, card: &str, cents: i64) -> String {
        self.add(reference, cents, Status::Succeeded);
        self.announce(Stage::Charged, worker, reference);
        sleep(self.latency).await;
        drop(self.replies.read().await);
        match card {
            "lost" => "failed".to_owned(),
            "hangs" => pending().await,
            _ => {
                self.announce(Stage::Replied, worker, reference);
                receipt(reference, cents)
            }
        }
    }

    async fn mail(&self, worker: usize, address: &str, receipt: &str) -> &'static str {
        self.announce(Stage::Mailing, worker, receipt.split_once(':').unwrap().0);
        sleep(self.latency).await;
        if address == "slow@example.org" {
            return pending().await;
        }
        if self.is_mail_down.load(SeqCst) {
            return "failed";
        }
        if !address.contains('@') {
            return "invalid";
        }
        self.mails.lock().unwrap().push(receipt.to_owned());
        "sent"
    }

    fn announce(&self, stage: Stage, worker: usize, reference: &str) {
        // It fails if no test is listening.
        let _ = self.events.send(Event { stage, worker, reference: reference.to_owned() });
    }
}
