//! Validated view -> tokens.
//!
//! ```text
//! #[idempotent(key = order_id, skip(gateway), retention = "24h")]
//! async fn charge(gateway: &Gateway, order_id: &str, cents: u64) -> Result<Receipt, ChargeError> {
//!     gateway.charge(order_id, cents).await
//! }
//! ```
//!
//! becomes, the absolute paths shortened:
//!
//! ```text
//! async fn charge(gateway: &Gateway, order_id: &str, cents: u64) -> Result<Receipt, ChargeError> {
//!     static SITE: Site = Site::new(concat!(module_path!(), "::charge"))
//!         .unnamed(|| ())
//!         .retention(Duration::from_millis(86_400_000));
//!     let call = SITE.operation();
//!     let call = call.key(&order_id);                // evaluated here, owned afterwards: no borrow is left
//!     let call = call.arg(&cents);
//!     let returns = returns::<Result<Receipt, ChargeError>>();           // the only bound, at the return type
//!     let typed = returns.typed();
//!     let body = pin!(async move {
//!         if let Some(ret) = typed.never() {         // types the block as the function: coercions, `?`, `todo!()`
//!             return ret;
//!         }
//!         let gateway = gateway;                     // moves whole arguments, which drop in the order they always did
//!         #[allow(unused_variables)]                 // used already, by the key and the fingerprint
//!         let order_id = order_id;
//!         #[allow(unused_variables)]
//!         let cents = cents;
//!         '_body: {
//!             gateway.charge(order_id, cents).await
//!         }
//!     });
//!     call.run_pinned(&returns, body).await
//! }
//! ```
//!
//! An argument that is itself the key counts in the fingerprint with what `IdempotencyKey` says beyond its text, not with
//! all that serde would write. Of any other key (`order.id`) only the text counts: `.key_only(&order.id)`.
//!
//! With `tx = tx` the body borrows the transaction, and the last line becomes three: `claim_in`, `run_unleased`, `record_in`.
//!
//! With `detach`, `call` is still built in the caller's task, whose task-locals the key and the scope may read. The rest runs
//! in a task of its own; see `detach.rs`.
//!
//! Every path is absolute, since nothing is known of what the function's module imports or defines. Locals have mixed-site
//! spans, so neither the body nor the user's expressions see them; items cannot have one, so they are in a block of their own.

use proc_macro2::{Delimiter, Group, Span, TokenStream, TokenTree};
use quote::{ToTokens, quote, quote_spanned};
use syn::{Expr, Ident, Lifetime, LitInt, Path, spanned::Spanned};

use crate::args::Duration;
use crate::boxed::Boxed;
use crate::function::{Binding, Body};
use crate::operation::{Argument, Name, Operation};

/// The annotated function, run through its operation.
pub(crate) fn expand(operation: &Operation) -> TokenStream {
    let function = &operation.function;
    let (attrs, vis, sig) = (&function.attrs, &function.vis, &function.sig);
    let here = Span::mixed_site();
    let (site, call, returns) = (site(operation), call(operation), returns(operation));
    let recover = operation.options.recover.as_ref().map(recover);
    let body = body(operation);
    let run = if let Some(tx) = &operation.options.tx {
        let is_shared =
            operation.arguments.iter().any(|Argument { binding, .. }| binding.is_shared && binding.ident == *tx);
        run_in(tx, is_shared, &body)
    } else {
        quote_spanned!(here=> #body call.run_pinned(&returns, body).await)
    };
    let statements = quote_spanned!(here=> #recover #run);
    let statements = match &operation.options.detach {
        Some(detach) => detach.expand(&operation.krate, statements),
        None => statements,
    };
    let warnings = [transaction_warnings(operation), recover_warning(operation)];
    let statements = quote_spanned!(here=> #(#warnings)* let site = #site; #returns #call #statements);
    let block = match &function.body {
        // The user's own braces, or what is said of the function as a whole would be said of its body.
        Body::Plain { span, .. } => braced(statements, *span),
        Body::Boxed(boxed) => {
            let Boxed { head, future, unpacked, .. } = &**boxed;
            let unpacked = unpacked.iter().filter(|unpacked| !unpacked.is_plain());
            let statements = braced(quote!(#(#unpacked)* #statements), boxed.body_span);
            braced(quote!(#head(#future #statements)), boxed.body_span)
        }
    };
    quote!(#(#attrs)* #vis #sig #block)
}

/// Warns about each transaction that would have been an error without `skip_all` or `fingerprint`. A macro can only warn by
/// using something deprecated.
fn transaction_warnings(operation: &Operation) -> TokenStream {
    let is_unchecked = |binding: &&Binding| {
        operation.compares_nothing
            && operation.options.tx.as_ref() != Some(&binding.ident)
            && (binding.mutates("Transaction") || binding.mutates("PgConnection"))
    };
    let warning = |Binding { ident, attrs, .. }: &Binding| {
        let krate = located_at(&operation.krate, ident.span());
        quote_spanned!(ident.span()=> #(#attrs)* #krate::__private::transaction_without_tx();)
    };
    operation.arguments.iter().map(|argument| &argument.binding).filter(is_unchecked).map(warning).collect()
}

/// Warns about a `recover` that would run only after a crash, unless the attribute says that this is intended.
fn recover_warning(Operation { options, krate, .. }: &Operation) -> TokenStream {
    let recover = options.recover.iter().filter(|_| !options.at_most_once && options.unknown.is_none());
    let warning = |recover: &Expr| {
        let krate = located_at(krate, recover.span());
        quote_spanned!(recover.span()=> #krate::__private::recover_without_at_most_once();)
    };
    recover.map(warning).collect()
}

/// `let call = …;`: who calls, and with what key and arguments. They are read now and borrowed no longer.
///
/// Each step is a statement of its own. So whatever an expression holds on to (the guard of a lock) is gone before the
/// next one runs, and a `#[cfg]` can stand on an argument's.
fn call(operation: &Operation) -> TokenStream {
    let here = Span::mixed_site();
    let given = [
        operation.engine.as_ref().map(|engine| step("engine", engine)),
        operation.options.policy.as_ref().map(|policy| quote_spanned!(here=> .policy(#policy))),
        Some(key(operation)),
        operation.scope.as_ref().map(|scope| step("scope", scope)),
        operation.fingerprint.as_ref().map(|fingerprint| step("fingerprint", fingerprint)),
        operation.options.at_most_once.then(|| quote_spanned!(here=> .at_most_once())),
    ];
    let given = given.into_iter().flatten();

    let intent = operation.arguments.iter().filter(|argument| argument.is_intent && !argument.is_key);
    let compared = intent.map(|Argument { binding: Binding { attrs, ident, .. }, .. }| {
        let borrow = borrow_at(ident.span());
        (attrs, quote_spanned!(here=> .arg(#borrow #ident)))
    });
    let (attrs, compared): (Vec<_>, Vec<_>) = compared.unzip();

    let used = operation.arguments.iter().filter(|argument| argument.is_used);
    let allow = used
        .map(|argument| &argument.binding.ident)
        .any(is_underscored)
        .then(|| quote_spanned!(here=> #[allow(clippy::used_underscore_binding)]));
    quote_spanned! {here=>
        let call = site.operation();
        #(#allow let call = call #given;)*
        #(#(#attrs)* #allow let call = call #compared;)*
    }
}

/// What is known of the function before any call, in a block of its own.
fn site(operation: &Operation) -> TokenStream {
    let here = Span::mixed_site();
    let krate = &operation.krate;
    let name = match &operation.name {
        Name::Given(name) => quote_spanned!(here=> new(#name)),
        Name::OfFunction(name) => {
            let path = format!("::{name}");
            quote_spanned!(here=> new(::core::concat!(::core::module_path!(), #path)).unnamed(|| ()))
        }
    };
    let retention = operation.options.retention.as_ref().map(|retention| limit("retention", retention));
    let lease = operation.options.lease.as_ref().map(|lease| limit("lease", lease));
    let wait = operation.options.wait.as_ref().map(|wait| limit("wait", wait));
    quote_spanned! {here=>
        {
            static SITE: #krate::__private::Site = #krate::__private::Site::#name #retention #lease #wait;
            &SITE
        }
    }
}

/// `.lease(::core::time::Duration::from_millis(30_000))`.
fn limit(method: &str, duration: &Duration) -> TokenStream {
    let here = Span::mixed_site();
    let method = Ident::new(method, here);
    let digits = duration.millis.to_string();
    let groups: Vec<&str> = digits.as_bytes().rchunks(3).rev().filter_map(|group| str::from_utf8(group).ok()).collect();
    let millis = LitInt::new(&groups.join("_"), here);
    quote_spanned!(here=> .#method(::core::time::Duration::from_millis(#millis)))
}

/// `.key(&order_id)`, `.key_only(&order.id)`, or `.key(&(&order_id, &KeyOnly(&part.id)))`.
fn key(operation: &Operation) -> TokenStream {
    if !operation.compares_key() {
        return step("key_only", &operation.key);
    }
    let (here, krate) = (Span::mixed_site(), &operation.krate);
    let key = borrowed(&operation.key, &|element, borrowed| {
        if operation.is_compared(element) {
            borrowed
        } else {
            let borrow = borrow_at(element.span());
            quote_spanned!(here=> #borrow #krate::__private::KeyOnly(#borrowed))
        }
    });
    quote_spanned!(here=> .key(#key))
}

/// `.scope(&tenant)`.
fn step(method: &str, expr: &Expr) -> TokenStream {
    let here = Span::mixed_site();
    let method = Ident::new(method, here);
    let expr = borrowed(expr, &|_, borrowed| borrowed);
    quote_spanned!(here=> .#method(#expr))
}

/// A reference to the value of `expr`, made by `element`. A tuple literal borrows each of its elements, so that the key
/// moves no argument.
fn borrowed(expr: &Expr, element: &dyn Fn(&Expr, TokenStream) -> TokenStream) -> TokenStream {
    let borrow = borrow_at(expr.span());
    let borrowed = match expr {
        // Groups without delimiters are what `macro_rules!` passes on.
        Expr::Group(group) => return borrowed(&group.expr, element),
        Expr::Paren(paren) => return borrowed(&paren.expr, element),
        Expr::Tuple(tuple) => {
            let elems = tuple.elems.iter().map(|elem| borrowed(elem, element));
            return quote_spanned!(expr.span().resolved_at(Span::mixed_site())=> #borrow (#(#elems,)*));
        }
        Expr::Path(_) | Expr::Field(_) | Expr::MethodCall(_) | Expr::Call(_) | Expr::Macro(_) | Expr::Try(_) => {
            quote!(#borrow #expr)
        }
        _ => quote_spanned!(expr.span().resolved_at(Span::mixed_site())=> #borrow (#expr)),
    };
    element(expr, borrowed)
}

/// An `&` that stands where `span` does: a complaint about the whole then points at the user's expression.
fn borrow_at(span: Span) -> TokenStream {
    quote_spanned!(span.resolved_at(Span::mixed_site())=> &)
}

/// `let returns = …;`: a witness of what the return type must be. It is the only place with a bound on it, so each
/// mistake is told once, and every token of it stands at the return type, so it is told there.
fn returns(operation: &Operation) -> TokenStream {
    let ty = &operation.returns;
    let there = ty.span();
    let krate = located_at(&operation.krate, there);
    let options = &operation.options;
    let witness = if let Some(map_err) = &options.map_err {
        quote_spanned!(there=> : #krate::__private::Returns<#ty, _> = #krate::__private::returns_mapped(#map_err))
    } else {
        quote_spanned!(there=> = #krate::__private::returns::<#ty>())
    };
    let errors = [("unknown", &options.unknown), ("keep", &options.keep), ("reject", &options.reject)];
    let errors: Vec<_> =
        errors.into_iter().filter_map(|(method, predicate)| Some(errors_step(method, predicate.as_ref()?))).collect();
    let mutable = (!errors.is_empty()).then(|| quote_spanned!(Span::mixed_site()=> mut));
    quote_spanned!(Span::mixed_site()=> let #mutable returns #witness; #(#errors)* let typed = returns.typed();)
}

/// `returns.errors = returns.errors.unknown(PayError::is_timeout);`. If the function or the error does not fit, that is told
/// where it is named.
fn errors_step(method: &str, predicate: &Expr) -> TokenStream {
    let there = predicate.span().resolved_at(Span::mixed_site());
    let method = Ident::new(method, there);
    quote_spanned!(there=> returns.errors = returns.errors.#method(#predicate);)
}

/// `let call = …;`: the call, once it is known what became of the attempts before. What is asked borrows the arguments, and is
/// done with them before the body moves them.
fn recover(recover: &Expr) -> TokenStream {
    let there = recover.span().resolved_at(Span::mixed_site());
    let recover = match recover {
        Expr::Async(_) | Expr::Call(_) | Expr::Macro(_) | Expr::MethodCall(_) | Expr::Path(_) => {
            recover.to_token_stream()
        }
        _ => quote_spanned!(there=> (#recover)),
    };
    // In a block of its own, so that a `?` leaves what is asked and not the call.
    let recovered = quote_spanned!(there=> async { returns.recovered(async { #recover.await }.await) });
    quote_spanned! {Span::mixed_site()=>
        let call = {
            let recover = ::core::pin::pin!(#recovered);
            match call.recover_pinned(&returns, recover).await {
                ::core::result::Result::Ok(ready) => ready,
                ::core::result::Result::Err(answer) => return answer,
            }
        };
    }
}

/// The call in the transaction `tx`, which the body borrows in between.
fn run_in(tx: &Ident, is_shared: bool, body: &TokenStream) -> TokenStream {
    // For a `&T` argument, the reference itself implements `Transaction`.
    let borrow = |span| if is_shared { quote_spanned!(span=> &mut { #tx }) } else { quote_spanned!(span=> &mut *#tx) };
    let at_name = tx.span().resolved_at(Span::mixed_site());
    let (claiming, recording) = (borrow(at_name), borrow(Span::mixed_site()));
    let lent = if is_shared { tx.to_token_stream() } else { recording.clone() };
    // At its name, so that it is told there if idem does not know its type.
    let claimed = quote_spanned!(at_name=> call.claim_in(&returns, #claiming).await);
    quote_spanned! {Span::mixed_site()=>
        let mut call = match #claimed {
            ::core::result::Result::Ok(ready) => ready,
            ::core::result::Result::Err(answer) => return answer,
        };
        let reply = {
            let lent = #lent;
            #body
            call.run_unleased(body).await
        };
        call.record_in(&returns, #recording, reply).await
    }
}

/// `path` with every token at `span`, each still meaning what it did (`$crate` is known by its span).
fn located_at(path: &Path, span: Span) -> TokenStream {
    let tokens = path.to_token_stream().into_iter();
    tokens
        .map(|mut token: TokenTree| {
            token.set_span(token.span().located_at(span));
            token
        })
        .collect()
}

/// `let body = …;`: the user's block as a future that nothing has polled yet.
fn body(operation: &Operation) -> TokenStream {
    let here = Span::mixed_site();
    let (unnamed, tokens, span) = match &operation.function.body {
        Body::Plain { tokens, span } => (None, tokens, *span),
        Body::Boxed(boxed) => (Some(&boxed.unnamed), &boxed.body, boxed.body_span),
    };
    let bindings = operation.arguments.iter().map(|argument| rebind(argument, operation.options.tx.as_ref()));
    // Clippy takes a block that begins at a token of ours for ours, and says nothing of the macros called in it. So the
    // user's block begins at a token of theirs; the label is there to keep `unused_braces` quiet about a short one.
    let label = Lifetime::new("'_body", span);
    let block = braced(tokens.clone(), span);
    let statements = quote_spanned! {here=>
        if let ::core::option::Option::Some(ret) = typed.never() {
            return ret;
        }
        #unnamed
        #(#bindings)*
        #label: #block
    };
    // At the place of the user's braces, or a missing tail expression would be reported at the attribute.
    let there = span.resolved_at(here);
    let statements = braced(statements, there);
    let future = quote_spanned!(there=> async move #statements);
    quote_spanned!(here=> let body = ::core::pin::pin!(#future);)
}

/// `let mut order = order;`: moves an argument whole, and has it drop where it would have dropped without us.
fn rebind(Argument { binding, is_used, .. }: &Argument, tx: Option<&Ident>) -> TokenStream {
    let Binding { attrs, expects, mutability, ident, .. } = binding;
    let here = Span::mixed_site();
    // An argument that nothing used yet must go on being reported when the body does not use it either.
    let used = is_used.then(|| quote_spanned!(here=> unused_variables,));
    let underscored = is_underscored(ident)
        .then(|| quote_spanned!(here=> clippy::used_underscore_binding, clippy::no_effect_underscore_binding,));
    let from = if tx == Some(ident) { quote_spanned!(here=> lent) } else { ident.to_token_stream() };
    quote_spanned! {here=>
        #(#attrs)*
        #(#expects)*
        #[allow(#used #underscored clippy::shadow_same)]
        let #mutability #ident = #from;
    }
}

fn is_underscored(ident: &Ident) -> bool {
    ident.to_string().starts_with('_')
}

fn braced(tokens: TokenStream, span: Span) -> Group {
    let mut group = Group::new(Delimiter::Brace, tokens);
    group.set_span(span);
    group
}
