//! A call, from the key to the answer: [`claim`](claim), [`run`](run), [`record`](record).

pub(crate) mod attempt;
mod claim;
mod locations;
mod record;
mod replay;
pub(crate) mod run;
mod span;
mod transaction;
mod waking;

use std::borrow::Cow;
use std::fmt;
use std::future::{Future, ready};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use self::attempt::Attempt;
use self::claim::{Claiming, FormerFingerprint};
use self::locations::{FirstRelease, Location, Parts};
use self::replay::Answer;
use self::run::Run;
use self::span::CallSpan;
use crate::clock;
use crate::engine::{Engine, current};
use crate::error::{Error, Failure};
use crate::fingerprint::{Argument, Fingerprint, FingerprintBuilder, FingerprintError};
use crate::identity::Identity;
use crate::key::{IdempotencyKey, InvalidKey, Key, KeyOnly};
use crate::outcome::Keepable;
use crate::policy::{ConfigError, Policy, millis};
use crate::protocol::{Claim, OnCrash};
use crate::record::Token;
use crate::returns::{CarriesIdem, Errors, Reply, Returns, returns};
use crate::site::Site;

impl Engine {
    /// An operation by its name, without the attribute. Records are found by the name: keep it stable.
    pub fn operation(&self, name: impl Into<Cow<'static, str>>) -> Operation {
        Operation { engine: Some(self.clone()), ..Operation::new(name.into()) }
    }
}

/// An operation by name, without a key yet; made by [`Engine::operation`].
#[derive(Debug, Clone)]
#[must_use = "an operation does nothing until a call of it runs"]
pub struct Operation {
    name: Cow<'static, str>,
    site: Option<&'static Site>,
    engine: Option<Engine>,
    scope: Option<Result<Key, InvalidKey>>,
    first_scope: Option<Box<Key>>,
    policy: Option<Policy>,
    retention: Option<Duration>,
    lease: Option<Duration>,
}

impl Operation {
    fn new(name: Cow<'static, str>) -> Self {
        Self {
            name,
            site: None,
            engine: None,
            scope: None,
            first_scope: None,
            policy: None,
            retention: None,
            lease: None,
        }
    }

    /// The operation of an annotated function.
    pub(crate) fn of_site(site: &'static Site) -> Self {
        let Site { name, retention, lease, .. } = *site;
        Self { site: Some(site), retention, lease, ..Self::new(name.into()) }
    }

    /// Runs on `engine`.
    pub fn engine(mut self, engine: &Engine) -> Self {
        self.engine = Some(engine.clone());
        self
    }

    /// Runs under `policy` instead of the engine's.
    pub fn policy(mut self, policy: Policy) -> Self {
        self.policy = Some(policy);
        self
    }

    /// Puts the keys of this operation under `scope` (a tenant): equal keys in different scopes are different intents. A missing
    /// or blank scope is refused when the call is made.
    pub fn scope<K: IdempotencyKey + ?Sized>(mut self, scope: &K) -> Self {
        self.scope = Some(Key::of(scope));
        self.first_scope = FirstRelease::text(scope).map(Box::new);
        self
    }

    /// Names the intent: the same `key` on every repeat, and a different one for every other intent.
    ///
    /// A missing or blank key is refused when the call is made, with [`InvalidKey`](crate::ErrorKind::InvalidKey). What a key
    /// of your own type says [beyond its text](IdempotencyKey::fingerprint) is compared.
    pub fn key<K: IdempotencyKey + ?Sized>(self, key: &K) -> Call {
        let arguments = Arguments::Listed(key.fingerprint(FingerprintBuilder::new()));
        Call {
            operation: self,
            key: Key::of(key),
            arguments,
            former: None,
            first_release: FirstRelease::of(key),
            recovers: false,
        }
    }

    /// [`key`](Self::key), without what it says beyond its text.
    #[doc(hidden)]
    pub fn key_only<K: IdempotencyKey + ?Sized>(self, key: &K) -> Call {
        self.key(&KeyOnly(key))
    }
}

/// A call of an operation with its key.
#[must_use = "a call does nothing until it runs"]
pub struct Call {
    operation: Operation,
    key: Result<Key, InvalidKey>,
    arguments: Arguments,
    former: Option<FormerFingerprint>,
    first_release: Option<Box<FirstRelease>>,
    /// Whether it can find out what became of a crashed attempt.
    recovers: bool,
}

enum Arguments {
    /// One by one, in order.
    Listed(FingerprintBuilder),
    /// As a whole.
    Given(Result<Fingerprint, FingerprintError>),
}

/// What [`Call::begin`] is working on. Boxed: an annotated function's future has a pointer to all of it.
pub(crate) type Beginning = Pin<Box<dyn Future<Output = Result<Box<Run>, Answer>> + Send>>;

/// A checked call's policy, claim and old locations, and whether it has a key.
type Prepared = (Policy, Claim, Box<[Location]>, bool);

impl Call {
    /// Puts the key under `scope`; the same as [`Operation::scope`].
    pub fn scope<K: IdempotencyKey + ?Sized>(mut self, scope: &K) -> Self {
        self.operation = self.operation.scope(scope);
        self
    }

    /// Binds the key to `arguments`: a repeat with different ones is refused with
    /// [`Mismatch`](crate::ErrorKind::Mismatch). They replace what the key itself says
    /// [beyond its text](IdempotencyKey::fingerprint). For a text or a number that is nothing, so without this there is never a
    /// mismatch.
    pub fn fingerprint<T: Serialize + ?Sized>(mut self, arguments: &T) -> Self {
        self.arguments = Arguments::Given(Fingerprint::of(arguments));
        if let Some(first) = &mut self.first_release {
            first.arguments = None;
        }
        self
    }

    /// Also accepts a record with the fingerprint that an earlier release computed for this call. `former` is only called after a
    /// mismatch, and new records never get its result. Not public API.
    #[doc(hidden)]
    pub fn or_fingerprint(mut self, former: Arc<dyn Fn() -> Option<Fingerprint> + Send + Sync>) -> Self {
        self.former = Some(former);
        self
    }

    /// Appends one argument to the fingerprint.
    #[doc(hidden)]
    pub fn arg<T: Argument + ?Sized>(mut self, argument: &T) -> Self {
        if let Arguments::Listed(listed) = self.arguments {
            self.arguments = Arguments::Listed(argument.add_to(listed));
        }
        if let Some(first) = &mut self.first_release {
            first.arguments = first.arguments.take().map(|listed| argument.add_to(listed));
        }
        self
    }

    /// Says what the body's errors mean. By default, the same call may run again after each.
    pub fn errors<E>(self, errors: Errors<E>) -> Judged<E> {
        Judged { call: self, errors }
    }

    /// Finds out what became of an earlier attempt that crashed, before the body runs. See [`Judged::recover`].
    pub fn recover<T, E, A: AsyncFnOnce() -> Result<Option<T>, E>>(self, recover: A) -> Recovering<E, A> {
        self.errors(Errors::new()).recover(recover)
    }

    /// Runs `body` unless its result is known, and keeps the result.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), idem_core::Error> {
    /// # let engine = idem_core::Engine::in_memory();
    /// # let (order, cents) = ("order-1", 4200_u64);
    /// let receipt = engine
    ///     .operation("payments.charge")
    ///     .key(order)
    ///     .fingerprint(&(order, cents))
    ///     .run(async |attempt| -> Result<String, idem_core::Error> {
    ///         Ok(format!("charged in attempt {}", attempt.number()))
    ///     })
    ///     .await?;
    /// assert_eq!(receipt, "charged in attempt 1");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The body's own error, unchanged: then the claim is released, and the next call runs. Otherwise an [`Error`], in the
    /// body's error type; [`Error::may_have_run`] tells whether there can have been an effect.
    ///
    /// # Panics
    ///
    /// If the body panics. The panic passes through and counts as a crash: the next call takes over after the lease.
    ///
    /// # Cancellation
    ///
    /// If it is dropped while the body runs, nobody can know how far the body came. Nothing more is sent, and the next call
    /// takes over after the lease.
    pub async fn run<R: Reply>(self, body: impl AsyncFnOnce(Attempt) -> R) -> R {
        self.run_as(&returns(), body).await
    }

    async fn run_as<R, E>(self, returns: &Returns<R, E>, body: impl AsyncFnOnce(Attempt) -> R) -> R {
        let mut run = match self.begin(returns).await {
            Ok(run) => run,
            Err(answer) => return answer.reply(returns),
        };
        // A closure can act before it returns its future, so the body begins here.
        let body = pin!(body(run.begin()));
        run.run(returns, body).await
    }

    /// Lets the call find out what became of a crashed attempt.
    pub(crate) fn recovering(mut self) -> Self {
        self.recovers = true;
        self
    }

    /// Checks the call, then claims its key.
    pub(crate) fn begin<R, E>(self, returns: &Returns<R, E>) -> Beginning {
        // Outside of the future, which need not hold the call as well as what was made of it.
        match self.check(returns.may_be_unknown()) {
            Ok(claiming) => Box::pin(claiming.claim()),
            Err(error) => Box::pin(ready(Err(Answer::Refused(error)))),
        }
    }

    fn check(mut self, may_be_unknown: bool) -> Result<Claiming, Error> {
        let name = self.operation.name.clone();
        let Some(engine) = self.operation.engine.clone().or_else(current::current) else {
            return Err(span::no_engine(name));
        };
        let former = self.former.take();
        match self.prepare(&engine, may_be_unknown) {
            Ok((policy, claim, old, has_key)) => Claiming::begin(engine, policy, claim, former, old, has_key),
            Err(failure) => Err(CallSpan::begin(&engine, name, None).refuse(failure)),
        }
    }

    fn prepare(self, engine: &Engine, may_be_unknown: bool) -> Result<Prepared, Failure> {
        let Operation { name, site, scope, first_scope, policy, retention, lease, .. } = self.operation;
        if let Some(site) = site {
            engine.check_name(site).map_err(Failure::Name)?;
        }
        let mut policy = policy.unwrap_or(engine.settings().policy);
        policy.retention = retention.unwrap_or(policy.retention);
        policy.lease = lease.unwrap_or(policy.lease);
        policy.check_for(|level| engine.store().store().supports(level)).map_err(Failure::Policy)?;
        let on_crash = match policy.on_crash {
            _ if self.recovers => OnCrash::Recover,
            OnCrash::Recover => return Err(Failure::Policy(ConfigError::NoRecover)),
            chosen => chosen,
        };
        let has_key = !(policy.runs_without_key && self.key == Err(InvalidKey::Missing));
        // Without a key it gets one like no other, so that it shares no downstream key either.
        let key = if has_key { self.key } else { Key::of(&rand::random::<u128>()) }.map_err(Failure::InvalidKey)?;
        let scope = scope.transpose().map_err(Failure::InvalidKey)?;
        let fingerprint = match self.arguments {
            Arguments::Listed(listed) => listed.finish(),
            Arguments::Given(given) => given,
        };
        let claim = Claim {
            identity: Identity::new(name, scope.as_ref(), &key),
            fingerprint: fingerprint.map_err(Failure::InvalidArguments)?,
            token: Token::random(),
            proposed: clock::proposed_fence(),
            lease: millis(policy.lease),
            ttl: policy.unfinished_ttl(may_be_unknown || on_crash != OnCrash::Rerun),
            on_crash,
            max_attempts: policy.max_attempts.map(u32::from),
        };
        let old = if has_key && !engine.fallbacks().is_empty() {
            let (scope, first_scope) = (scope.as_ref(), first_scope.as_deref());
            Parts { scope, key: &key, first_scope, first_release: self.first_release }.locations(engine, &claim)
        } else {
            Box::default()
        };
        for location in &old {
            policy.check_for(|level| location.engine.store().store().supports(level)).map_err(Failure::Policy)?;
        }
        Ok((policy, claim, old, has_key))
    }
}

/// A call that says what its errors mean; made by [`Call::errors`].
#[must_use = "a call does nothing until it runs"]
pub struct Judged<E> {
    pub(crate) call: Call,
    pub(crate) errors: Errors<E>,
}

impl<E> Judged<E> {
    /// Finds out what became of an earlier attempt that crashed, before the body runs. After `Ok(Some(value))` the value is
    /// kept and returned; after `Ok(None)` the body runs; after an error the outcome stays unknown. `recover` is called only if
    /// there was such an attempt, and runs under a claim of its own.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), idem_core::Error> {
    /// # let engine = idem_core::Engine::in_memory();
    /// # async fn look_up(order: &str) -> Result<Option<String>, idem_core::Error> { Ok(None) }
    /// # async fn charge(order: &str) -> Result<String, idem_core::Error> { Ok("receipt-1".to_owned()) }
    /// # let order = "order-1";
    /// let receipt = engine
    ///     .operation("payments.charge")
    ///     .key(order)
    ///     .fingerprint(&order)
    ///     .recover(async || look_up(order).await)
    ///     .run(async |_| charge(order).await)
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub fn recover<T, A: AsyncFnOnce() -> Result<Option<T>, E>>(self, recover: A) -> Recovering<E, A> {
        Recovering { judged: self, recover }
    }

    /// Runs `body` as [`Call::run`] does.
    ///
    /// # Errors
    ///
    /// The same as [`Call::run`].
    pub async fn run<T: Keepable>(self, body: impl AsyncFnOnce(Attempt) -> Result<T, E>) -> Result<T, E>
    where
        E: CarriesIdem,
    {
        let mut returns = returns();
        returns.errors = self.errors;
        self.call.run_as(&returns, body).await
    }
}

/// A call that can find out what became of a crashed attempt; made by [`Judged::recover`].
#[must_use = "a call does nothing until it runs"]
pub struct Recovering<E, A> {
    pub(crate) judged: Judged<E>,
    pub(crate) recover: A,
}

impl<E, A> Recovering<E, A> {
    /// Runs `body` as [`Call::run`] does, unless the outcome of an earlier attempt is found out.
    ///
    /// # Errors
    ///
    /// The same as [`Call::run`], and an error of `recover`, unchanged.
    pub async fn run<T, B>(self, body: B) -> Result<T, E>
    where
        T: Keepable,
        E: CarriesIdem,
        A: AsyncFnOnce() -> Result<Option<T>, E>,
        B: AsyncFnOnce(Attempt) -> Result<T, E>,
    {
        let Self { judged: Judged { call, errors }, recover } = self;
        let mut returns: Returns<Result<T, E>, E> = returns();
        returns.errors = errors;
        let run = match call.recovering().begin(&returns).await {
            Ok(run) => run,
            Err(answer) => return answer.reply(&returns),
        };
        let recover = pin!(async { returns.recovered(recover().await) });
        let mut run = match run.recover(&returns, recover).await {
            Ok(run) => run,
            Err(answer) => return answer,
        };
        let body = pin!(body(run.begin()));
        run.run(&returns, body).await
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("operation", &self.operation).finish_non_exhaustive()
    }
}

impl<E> fmt::Debug for Judged<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Judged").field("call", &self.call).finish_non_exhaustive()
    }
}

impl<E, A> fmt::Debug for Recovering<E, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recovering").field("judged", &self.judged).finish_non_exhaustive()
    }
}
