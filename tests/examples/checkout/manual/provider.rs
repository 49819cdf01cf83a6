//! A payment provider that fails on request.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// What happens to one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Success,
    Decline,
    /// The connection is refused, so nothing is sent.
    Unreachable,
    /// A 503 without a charge, which the caller cannot tell from one with a charge.
    ServerError,
    TimeoutBefore,
    TimeoutAfter,
    CrashBefore,
    CrashAfter,
    /// A decline whose reply is lost.
    LostDecline,
}

impl Event {
    pub(super) const ALL: [Self; 8] = [
        Self::Success,
        Self::Decline,
        Self::Unreachable,
        Self::ServerError,
        Self::TimeoutBefore,
        Self::TimeoutAfter,
        Self::CrashBefore,
        Self::CrashAfter,
    ];
}

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub(super) enum PayError {
    #[error("the card was declined")]
    Declined,
    #[error("could not connect to the provider")]
    Unreachable,
    #[error("the provider failed or timed out")]
    Provider,
    #[error(transparent)]
    Idem(#[from] idem::Error),
    #[error("a step after the charge failed")]
    AfterCharge,
    #[error("a step before the charge failed")]
    BeforeCharge(idem::Error),
}

/// Serves one order. It repeats its first reply to an idempotency key, even a decline, and refuses that key with
/// another card.
#[derive(Default)]
pub(super) struct Provider(Mutex<State>);

#[derive(Default)]
struct State {
    /// The provider is healthy once these are used up.
    script: VecDeque<Event>,
    history: Vec<Event>,
    replies: HashMap<String, (String, Result<String, PayError>)>,
    charges: usize,
}

impl Provider {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("a crash happens outside the lock")
    }

    pub(super) fn expect(&self, events: impl IntoIterator<Item = Event>) {
        self.state().script = events.into_iter().collect();
    }

    pub(super) fn charges(&self) -> usize {
        self.state().charges
    }

    pub(super) fn requests(&self) -> usize {
        self.state().history.len()
    }

    /// Returns whether a caller has been left without a definite reply.
    pub(super) fn has_caused_doubt(&self) -> bool {
        self.state().history.iter().any(|event| !matches!(event, Event::Success | Event::Decline | Event::Unreachable))
    }

    pub(super) fn receipt(&self) -> Option<String> {
        (self.charges() > 0).then(|| "receipt".to_owned())
    }

    pub(super) async fn charge(&self, key: Option<String>, card: &str) -> Result<String, PayError> {
        let (event, reply) = self.state().receive(key, card);
        tokio::time::sleep(Duration::from_millis(1)).await;
        match event {
            Event::Success | Event::Decline => reply,
            Event::Unreachable => Err(PayError::Unreachable),
            // A panic writes nothing to the store, like a killed process.
            Event::CrashBefore | Event::CrashAfter => std::panic::resume_unwind(Box::new("crashed")),
            _ => Err(PayError::Provider),
        }
    }
}

impl State {
    fn receive(&mut self, key: Option<String>, card: &str) -> (Event, Result<String, PayError>) {
        let event = self.script.pop_front().unwrap_or(Event::Success);
        self.history.push(event);
        let reply = match (event, key.as_ref().and_then(|key| self.replies.get(key))) {
            (Event::Unreachable | Event::ServerError | Event::TimeoutBefore | Event::CrashBefore, _) => {
                return (event, Err(PayError::Provider));
            }
            (_, Some((first, reply))) => {
                return (event, if first == card { reply.clone() } else { Err(PayError::Provider) });
            }
            (Event::Decline | Event::LostDecline, None) => Err(PayError::Declined),
            (Event::Success | Event::TimeoutAfter | Event::CrashAfter, None) => {
                self.charges += 1;
                Ok("receipt".to_owned())
            }
        };
        self.replies.extend(key.map(|key| (key, (card.to_owned(), reply.clone()))));
        (event, reply)
    }
}
