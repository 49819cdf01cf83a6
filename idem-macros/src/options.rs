//! Checks the arguments about how the function runs: its durations, its errors, `recover`, `detach` and `tx`.

use proc_macro2::Span;
use quote::ToTokens;
use syn::visit::{self, Visit};
use syn::{Error, Expr, ExprPath, FnArg, Ident, Lifetime, ReceiverKind, Result, Signature, TypeReference};

use crate::args::{Args, Duration, Given};
use crate::function::{Body, Function};
use crate::words::{self, Words};

/// The arguments about how the function runs.
pub(crate) struct Options {
    pub(crate) policy: Option<Expr>,
    pub(crate) retention: Option<Duration>,
    pub(crate) lease: Option<Duration>,
    pub(crate) unknown: Option<ExprPath>,
    pub(crate) keep: Option<ExprPath>,
    pub(crate) reject: Option<ExprPath>,
    pub(crate) map_err: Option<Expr>,
    pub(crate) recover: Option<Expr>,
    pub(crate) detach: bool,
    /// The argument that is the caller's transaction.
    pub(crate) tx: Option<Ident>,
}

impl Options {
    pub(crate) fn take(args: &mut Args, function: &Function) -> Result<Self> {
        let tx = args.tx.take().map(|tx| tx.value.0);
        if tx.is_some() {
            check_beside_tx(args)?;
        }
        if args.detach.is_some() {
            require_owned(&function.sig)?;
            require_no_recursion(function)?;
        }
        if let Some(recover) = &args.recover
            && let Some(word) = Words::of(recover.value.to_token_stream()).keyword("return")
        {
            return Err(Error::new(
                word.span(),
                "`return` is not allowed in `recover`; it must resolve to `Ok(Some(…))` if the side effect \
                 happened, `Ok(None)` if it did not, or `Err(…)` if that is unknown",
            ));
        }
        check_durations(args.retention.as_ref(), args.lease.as_ref())?;
        Ok(Self {
            policy: args.policy.take().map(|given| given.value),
            retention: args.retention.take().map(|given| given.value),
            lease: args.lease.take().map(|given| given.value),
            unknown: args.unknown.take().map(|given| given.value.0),
            keep: args.keep.take().map(|given| given.value.0),
            reject: args.reject.take().map(|given| given.value.0),
            map_err: args.map_err.take().map(|given| given.value.0),
            recover: args.recover.take().map(|given| given.value),
            detach: args.detach.take().is_some(),
            tx,
        })
    }
}

/// The end of the transaction decides everything, so some other arguments have no meaning beside it.
fn check_beside_tx(args: &Args) -> Result<()> {
    let rolled_back = "a failed call is rolled back, so its outcome is never unknown";
    let beside = [
        (keyword(args.lease.as_ref()), "the key is free as soon as the transaction has ended"),
        (keyword(args.unknown.as_ref()), rolled_back),
        (keyword(args.recover.as_ref()), rolled_back),
        (keyword(args.keep.as_ref()), "errors are rolled back; to store a permanent failure, return it inside `Ok`"),
        (keyword(args.reject.as_ref()), "every error is rolled back, so the key already accepts different arguments"),
        (keyword(args.detach.as_ref()), "a spawned task cannot borrow the caller's transaction"),
    ];
    match beside.into_iter().find_map(|(keyword, why)| Some((keyword?, why))) {
        Some((keyword, why)) => Err(Error::new(keyword.span(), format!("`{keyword}` cannot be used with `tx`: {why}"))),
        None => Ok(()),
    }
}

fn keyword<T>(given: Option<&Given<T>>) -> Option<&Ident> {
    given.map(|given| &given.keyword)
}

/// A task outlives its caller, so it can't borrow. The compiler reports borrows that can't be seen here.
fn require_owned(sig: &Signature) -> Result<()> {
    let complain = |span, instead| {
        let sentence = format!("`detach` spawns a task, which cannot borrow its arguments: take {instead}");
        Err(Error::new(span, sentence))
    };
    for input in &sig.inputs {
        let ty = match input {
            FnArg::Receiver(receiver) => match &receiver.kind {
                ReceiverKind::Value => continue,
                ReceiverKind::Typed(_, ty) => ty,
                _ => return complain(receiver.self_token.span, "`self: Arc<Self>`"),
            },
            FnArg::Typed(argument) => &argument.ty,
        };
        let mut borrows = Borrows(None);
        borrows.visit_type(ty);
        if let Some(span) = borrows.0 {
            return complain(span, "an owned value (`String`, `Arc<T>`)");
        }
    }
    Ok(())
}

/// A detached body must be `Send`. The compiler can't check that for a future that contains itself, and reports a cycle.
fn require_no_recursion(function: &Function) -> Result<()> {
    let Body::Plain { tokens, .. } = &function.body else { return Ok(()) };
    words::recursion(tokens.clone(), &function.sig.ident, function.is_method()).map_or(Ok(()), |call| {
        Err(Error::new(
            call.span(),
            format!(
                "recursion under `detach`: the compiler cannot tell whether a future that holds itself is `Send`; call \
                 `{call}` through a function that returns `Pin<Box<dyn Future<Output = …> + Send>>`"
            ),
        ))
    })
}

/// Finds a borrow in a type, except a `'static` one.
struct Borrows(Option<Span>);

impl<'ast> Visit<'ast> for Borrows {
    fn visit_type_reference(&mut self, reference: &'ast TypeReference) {
        if reference.lifetime.as_ref().is_none_or(|lifetime| lifetime.ident != "static") {
            self.0.get_or_insert(reference.and_token.span);
        }
        visit::visit_type_reference(self, reference);
    }

    fn visit_lifetime(&mut self, lifetime: &'ast Lifetime) {
        if lifetime.ident == "_" {
            self.0.get_or_insert(lifetime.span());
        }
    }
}

/// The longest duration that a policy accepts.
const TEN_YEARS_MILLIS: u64 = 10 * 365 * 86_400_000;

/// Checks the literals. Whether one of them fits to the policy shows at the first call.
fn check_durations(retention: Option<&Given<Duration>>, lease: Option<&Given<Duration>>) -> Result<()> {
    let (retention, lease) = (retention.map(|given| &given.value), lease.map(|given| &given.value));
    if let Some(retention) = retention
        && retention.millis == 0
    {
        return Err(Error::new(
            retention.literal.span(),
            "`retention` must be greater than zero; set it to cover the retry window, as in \"24h\"",
        ));
    }
    if let Some(lease) = lease
        && lease.millis < 100
    {
        return Err(Error::new(lease.literal.span(), "`lease` must be at least 100 ms"));
    }
    for (name, given) in [("retention", retention), ("lease", lease)] {
        if let Some(given) = given
            && given.millis > TEN_YEARS_MILLIS
        {
            return Err(Error::new(given.literal.span(), format!("`{name}` must be at most ten years (\"3650d\")")));
        }
    }
    if let (Some(retention), Some(lease)) = (retention, lease)
        && lease.millis >= retention.millis
    {
        return Err(Error::new(
            lease.literal.span(),
            format!("`lease` must be shorter than `retention`, which is \"{}\" here", retention.literal.value()),
        ));
    }
    Ok(())
}
