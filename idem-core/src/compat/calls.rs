//! The methods that release 0.1.0 provided for running and observing a call.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use crate::call::attempt::{Attempt, enclosed, enclosing};
use crate::call::detached::spawn;
use crate::call::run::Run;
use crate::call::{Call, Judged, Recovering};
use crate::error::{Error, Failure};
use crate::outcome::{Answered, Keepable, Outcome};
use crate::record::Fence;
use crate::returns::{CarriesIdem, Errors, Reply, Returns, returns};

#[deprecated(since = "0.1.2", note = "use the methods of `Outcome`")]
pub type Seen = Answered;

#[deprecated(since = "0.1.2", note = "use `Attempt::current`")]
#[must_use]
pub fn attempt() -> Attempt {
    Attempt::current()
}

#[deprecated(since = "0.1.2", note = "return an `Outcome` from the function")]
pub async fn observe<F: Future>(call: F) -> (F::Output, Option<Seen>) {
    let (sender, last) = tokio::sync::watch::channel(None);
    let mut nesting = enclosing();
    nesting.listener = Some(Arc::new(move |seen| _ = sender.send_replace(seen)));
    let output = enclosed(Attempt::try_current(), nesting, call).await;
    (output, *last.borrow())
}

#[doc(hidden)]
impl Answered {
    #[must_use]
    pub fn is_replayed(&self) -> bool {
        self.replayed
    }

    #[must_use]
    pub fn is_recorded(&self) -> bool {
        self.recorded
    }

    #[must_use]
    pub fn had_vanished(&self) -> bool {
        self.restored
    }

    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    #[must_use]
    pub fn fence(&self) -> Fence {
        self.fence.unwrap_or(Fence::new(0))
    }

    #[must_use]
    pub fn age(&self) -> Duration {
        self.age
    }
}

#[doc(hidden)]
impl<T> Outcome<T> {
    #[deprecated(since = "0.1.2", note = "use the methods of `Outcome`")]
    pub fn seen(&self) -> Option<&Seen> {
        self.answered.fence.map(|_| &self.answered)
    }
}

#[doc(hidden)]
impl Call {
    #[deprecated(since = "0.1.2", note = "use `errors` with `Errors::unknown`")]
    pub fn hold<E>(self, which: fn(&E) -> bool) -> Judged<E> {
        self.errors(Errors::new().unknown(which))
    }

    #[deprecated(since = "0.1.2", note = "use `errors` with `Errors::keep`")]
    pub fn keep<E: Keepable>(self, which: fn(&E) -> bool) -> Judged<E> {
        self.errors(Errors::new().keep(which))
    }

    #[deprecated(since = "0.1.2", note = "use `errors` with `Errors::reject`")]
    pub fn reject<E>(self, which: fn(&E) -> bool) -> Judged<E> {
        self.errors(Errors::new().reject(which))
    }

    #[deprecated(since = "0.1.2", note = "use the attribute's `detach`, or spawn `run`")]
    pub async fn run_detached<R, F>(self, body: impl FnOnce(Attempt) -> F) -> R
    where
        R: Reply + Send + 'static,
        R::Error: 'static,
        F: Future<Output = R> + Send + 'static,
    {
        let returns = returns();
        match self.begin(&returns).await {
            Ok(run) => detach(run, returns, body).await,
            Err(early) => early.into_reply(&returns),
        }
    }
}

#[doc(hidden)]
impl<E> Judged<E> {
    #[deprecated(since = "0.1.2", note = "use `Errors::unknown`")]
    pub fn hold(self, which: fn(&E) -> bool) -> Self {
        self.call.errors(self.errors.unknown(which))
    }

    #[deprecated(since = "0.1.2", note = "use `Errors::keep`")]
    pub fn keep(self, which: fn(&E) -> bool) -> Self
    where
        E: Keepable,
    {
        self.call.errors(self.errors.keep(which))
    }

    #[deprecated(since = "0.1.2", note = "use `Errors::reject`")]
    pub fn reject(self, which: fn(&E) -> bool) -> Self {
        self.call.errors(self.errors.reject(which))
    }

    #[deprecated(since = "0.1.2", note = "use the attribute's `detach`, or spawn `run`")]
    pub async fn run_detached<T, F>(self, body: impl FnOnce(Attempt) -> F) -> Result<T, E>
    where
        T: Keepable + Send + 'static,
        E: CarriesIdem + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let mut returns = returns::<Result<T, E>>();
        returns.errors = self.errors;
        match self.call.begin(&returns).await {
            Ok(run) => detach(run, returns, body).await,
            Err(early) => early.into_reply(&returns),
        }
    }
}

#[doc(hidden)]
impl<E, A> Recovering<E, A> {
    #[deprecated(since = "0.1.2", note = "use the attribute's `detach`, or spawn `run`")]
    pub async fn run_detached<T, F>(self, body: impl FnOnce(Attempt) -> F) -> Result<T, E>
    where
        T: Keepable + Send + 'static,
        E: CarriesIdem + Send + 'static,
        A: AsyncFnOnce() -> Result<Option<T>, E>,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let Self { judged: Judged { call, errors }, recover } = self;
        let mut returns = returns::<Result<T, E>>();
        returns.errors = errors;
        let run = match call.recovering().begin(&returns).await {
            Ok(run) => run,
            Err(early) => return early.into_reply(&returns),
        };
        match run.recover(&returns, pin!(async { recover().await.transpose() })).await {
            Ok(run) => detach(run, returns, body).await,
            Err(reply) => reply,
        }
    }
}

/// Runs a claimed call in its own task. The `body` closure is called before spawning, so only the future that it
/// returns must be `'static`, and the closure itself can borrow.
async fn detach<R, E, F>(mut run: Box<Run>, returns: Returns<R, E>, body: impl FnOnce(Attempt) -> F) -> R
where
    R: Send + 'static,
    E: 'static,
    F: Future<Output = R> + Send + 'static,
{
    let attempt = run.begin();
    let name = attempt.identity().shared_name();
    let body = body(attempt);
    let ended = spawn(name.clone(), returns.is_error, async move { run.run(&returns, pin!(body)).await }).await;
    ended.unwrap_or_else(|| returns.refuse(Error::new(name, None, Failure::LeaseLost)))
}
