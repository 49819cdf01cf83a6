//! `detach`: checks that a function can run in a task of its own, copies the arguments that it borrows, and moves
//! the others.
//!
//! ```text
//! let __self = copy(self);
//! let order = copy(order);
//! detached(site, returns, call.caller(), async move {
//!     let __self = __self.get();
//!     let order = order.get();
//!     /* the lookup and the body, with `__self` in place of `self` */
//! }).await
//! ```

use proc_macro2::{Delimiter, Group, Span, TokenStream, TokenTree};
use quote::{format_ident, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{
    Attribute, Error, FnArg, GenericArgument, Generics, Ident, Lifetime, ParenthesizedGenericArguments, Pat, Path,
    PathArguments, ReceiverKind, Result, Type, TypeReference, parse_quote_spanned,
};

use crate::function::{Body, Function, cfgs};
use crate::words::{self, Words, is_punct};

/// What a detached call copies into its task.
pub(crate) struct Detach {
    /// The `self` token, if the receiver is a reference.
    receiver: Option<Span>,
    arguments: Vec<Borrowed>,
    /// The statements that move `self` and the `_` arguments into the task. An `async move` block takes only the fields
    /// that it names, so a lock guard among the others would be dropped if the caller were cancelled.
    holds: TokenStream,
}

/// An argument of type `&T` or `Option<&T>`.
struct Borrowed {
    ident: Ident,
    cfgs: Vec<Attribute>,
    is_optional: bool,
}

impl Detach {
    pub(crate) fn new(function: &Function) -> Result<Self> {
        require_no_recursion(function)?;
        let generics = &function.sig.generics;
        let mut detach = Self { receiver: None, arguments: Vec::new(), holds: TokenStream::new() };
        for input in &function.sig.inputs {
            match input {
                FnArg::Receiver(receiver) => {
                    let span = receiver.self_token.span;
                    let is_borrowed = match &receiver.kind {
                        ReceiverKind::Reference(_, lifetime, None) => !is_static(lifetime.as_ref()),
                        ReceiverKind::Reference(..) => return Err(cannot_copy(span, MUTABLE)),
                        ReceiverKind::Typed(_, ty) => needs_copy(ty, generics)?,
                        _ => false,
                    };
                    detach.receiver = is_borrowed.then_some(span);
                    if !is_borrowed {
                        detach.hold(&Ident::new("self", span), &[]);
                    }
                }
                FnArg::Typed(argument) => {
                    let optional = option_of(&argument.ty).filter(|ty| matches!(ungroup(ty), Type::Reference(_)));
                    if matches!(*argument.pat, Pat::Wild(_)) || !needs_copy(optional.unwrap_or(&argument.ty), generics)?
                    {
                        continue;
                    }
                    let Pat::Ident(pat) = &*argument.pat else {
                        return Err(cannot_copy(
                            argument.pat.span(),
                            "a pattern: name the argument, and destructure it in the body",
                        ));
                    };
                    let cfgs = cfgs(&argument.attrs);
                    detach.arguments.push(Borrowed { ident: pat.ident.clone(), cfgs, is_optional: optional.is_some() });
                }
            }
        }
        if detach.receiver.is_some()
            && let Some(span) = Words::new(function.body_tokens()).capture("self")
        {
            return Err(cannot_copy(span, "`self` inside a format string: pass it as an argument of the macro"));
        }
        Ok(detach)
    }

    /// Names each `_` argument that owns its value, and moves it into the task. The function's bindings must have been
    /// taken already, so that these arguments stay out of the fingerprint.
    pub(crate) fn hold_unnamed(&mut self, function: &mut Function) -> Result<()> {
        let generics = &function.sig.generics;
        for (index, input) in function.sig.inputs.iter_mut().enumerate() {
            let FnArg::Typed(argument) = input else { continue };
            let is_reference = matches!(ungroup(option_of(&argument.ty).unwrap_or(&argument.ty)), Type::Reference(_));
            if is_reference || !matches!(*argument.pat, Pat::Wild(_)) {
                continue;
            }
            needs_copy(&argument.ty, generics).map_err(|error| Error::new(error.span(), BORROWED_GUARD))?;
            let span = argument.pat.span().resolved_at(Span::mixed_site());
            let ident = format_ident!("__idem_unnamed_{index}", span = span);
            // The parentheses hide the name from an `#[instrument]` below, which would start to log the argument.
            *argument.pat = parse_quote_spanned!(span=> (#ident));
            self.hold(&ident, &cfgs(&argument.attrs));
        }
        Ok(())
    }

    fn hold(&mut self, ident: &Ident, cfgs: &[Attribute]) {
        self.holds.extend(quote_spanned!(Span::mixed_site()=> #(#cfgs)* let _ = &#ident;));
    }

    /// Wraps the `statements` of a call in a task.
    pub(crate) fn expand(&self, krate: &Path, mut statements: TokenStream) -> TokenStream {
        let mut copies = TokenStream::new();
        let mut borrows = self.holds.clone();
        if let Some(span) = self.receiver {
            let receiver = Ident::new("self", span);
            let renamed = Ident::new(RENAMED_SELF, span);
            copies.extend(quote!(let #renamed = #krate::__private::copy(#receiver);));
            borrows.extend(quote!(let #renamed = #renamed.get();));
            statements = rename_self(statements);
        }
        for Borrowed { ident, cfgs, is_optional } in &self.arguments {
            let (copy, borrow) = if *is_optional {
                (
                    quote!(#ident.map(#krate::__private::copy)),
                    quote!(#ident.as_ref().map(#krate::__private::Copied::get)),
                )
            } else {
                (quote!(#krate::__private::copy(#ident)), quote!(#ident.get()))
            };
            let attrs = quote!(#(#cfgs)* #[allow(clippy::used_underscore_binding)]);
            copies.extend(quote!(#attrs let #ident = #copy;));
            borrows.extend(quote!(#attrs let #ident = #borrow;));
        }
        quote_spanned! {Span::mixed_site()=>
            #copies
            #krate::__private::detached(__idem_site, __idem_returns, __idem_call.caller(), async move {
                #borrows
                #statements
            }).await
        }
    }
}

const MUTABLE: &str = "an `&mut` argument: take an owned value, or share it through an `Arc<Mutex<_>>`";
const NESTED: &str = "a borrow inside another type: take an owned value, such as `Vec<String>` for `&[&str]`, \
    or annotate an inner function that takes only the values it needs";
const BORROWED_GUARD: &str = "`detach` moves this argument into a task, in case it is a lock guard, but it borrows from \
    the caller: take an owned value, such as an `OwnedMutexGuard`, or a reference if the body does not need it";

fn cannot_copy(span: Span, what: &str) -> Error {
    Error::new(span, format!("`detach` copies borrowed arguments into a task, but cannot copy {what}"))
}

/// Returns whether `ty` is a shared reference whose target has to be copied into the task. Fails for `&mut`, and for a
/// borrow inside another type. A borrow that the type's syntax does not show is left for the compiler to report.
fn needs_copy(ty: &Type, generics: &Generics) -> Result<bool> {
    let (owned, is_borrowed) = match ungroup(ty) {
        Type::Reference(reference) if !is_static(reference.lifetime.as_ref()) => match reference.mutability {
            Some(mutability) => return Err(cannot_copy(mutability.span, MUTABLE)),
            None => (&*reference.elem, true),
        },
        ty => (ty, false),
    };
    let mut borrows = Borrows { generics, first: None };
    borrows.visit_type(owned);
    borrows.first.map_or(Ok(is_borrowed), |span| Err(cannot_copy(span, NESTED)))
}

fn is_static(lifetime: Option<&Lifetime>) -> bool {
    lifetime.is_some_and(|lifetime| lifetime.ident == "static")
}

/// Removes parentheses, and the invisible groups that `macro_rules!` adds.
pub(crate) fn ungroup(ty: &Type) -> &Type {
    match ty {
        Type::Group(group) => ungroup(&group.elem),
        Type::Paren(paren) => ungroup(&paren.elem),
        _ => ty,
    }
}

/// Returns the `T` of `Option<T>`.
fn option_of(ty: &Type) -> Option<&Type> {
    let Type::Path(path) = ungroup(ty) else { return None };
    let option = path.path.segments.last().filter(|last| last.ident == "Option")?;
    let PathArguments::AngleBracketed(list) = &option.arguments else { return None };
    if let GenericArgument::Type(ty) = list.args.first()? { Some(ty) } else { None }
}

/// Finds a borrow in a type, except a `'static` one.
struct Borrows<'a> {
    generics: &'a Generics,
    first: Option<Span>,
}

impl<'ast> Visit<'ast> for Borrows<'_> {
    fn visit_type_reference(&mut self, reference: &'ast TypeReference) {
        if !is_static(reference.lifetime.as_ref()) {
            self.first.get_or_insert(reference.and_token.span);
        }
        visit::visit_type_reference(self, reference);
    }

    // Skip the parameters of a type such as `Fn(&str)`, because a value of that type does not hold those references.
    fn visit_parenthesized_generic_arguments(&mut self, _: &'ast ParenthesizedGenericArguments) {}

    fn visit_lifetime(&mut self, lifetime: &'ast Lifetime) {
        // `#[async_trait]` adds the bound `'async_trait` to every `impl Trait`, even a `'static` one, so it does not
        // indicate a borrow.
        if lifetime.ident == "async_trait" {
            return;
        }
        // Any other lifetime parameter without bounds is a borrow. This covers `'_` under `#[async_trait]`, which
        // replaces each `'_` with a named parameter.
        let is_parameter =
            self.generics.lifetimes().any(|param| param.lifetime == *lifetime && param.bounds.is_empty());
        if lifetime.ident == "_" || is_parameter {
            self.first.get_or_insert(lifetime.span());
        }
    }
}

/// `self` cannot be rebound, so the copy needs another name. `#[async_trait]` uses the same one.
const RENAMED_SELF: &str = "__self";

/// Renames the receiver in `tokens`. Nested functions and `use` declarations have a `self` of their own, and the fields
/// of tracing's macros keep their names.
fn rename_self(tokens: TokenStream) -> TokenStream {
    let trees: Vec<TokenTree> = tokens.into_iter().collect();
    let mut renamed = TokenStream::new();
    let mut in_item = false;
    for (index, tree) in trees.iter().enumerate() {
        let starts_argument = trees[..index].last().is_none_or(|before| is_punct(before, ','));
        let tree = match &trees[index..] {
            _ if in_item => {
                let is_block = matches!(tree, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace);
                in_item = !is_block && !is_punct(tree, ';');
                tree.clone()
            }
            [TokenTree::Ident(word), TokenTree::Ident(_), ..] if word == "fn" || word == "use" => {
                in_item = true;
                tree.clone()
            }
            // tracing names a shorthand field such as `%self.id` after its expression. Rewrite it as
            // `self.id = %__self.id`, so that the field keeps its name.
            [_, rest @ ..] if starts_argument && (is_punct(tree, '%') || is_punct(tree, '?')) => {
                if let Some((name, after)) = self_field(rest)
                    && after.first().is_none_or(|next| is_punct(next, ','))
                {
                    renamed.extend(quote!(#(#name)* =));
                }
                tree.clone()
            }
            rest @ [TokenTree::Ident(word), ..] if word == "self" && !is_path_or_field_name(rest, starts_argument) => {
                Ident::new(RENAMED_SELF, word.span()).into()
            }
            [TokenTree::Group(group), ..] => {
                let mut copy = Group::new(group.delimiter(), rename_self(group.stream()));
                copy.set_span(group.span());
                copy.into()
            }
            _ => tree.clone(),
        };
        renamed.extend([tree]);
    }
    renamed
}

/// Splits `trees` after a leading `self` and its fields, as in `self.user.id`.
fn self_field(trees: &[TokenTree]) -> Option<(&[TokenTree], &[TokenTree])> {
    let (_, fields) =
        trees.split_first().filter(|(first, _)| matches!(first, TokenTree::Ident(ident) if ident == "self"))?;
    let is_field = |pair: &&[TokenTree]| matches!(pair, [dot, TokenTree::Ident(_)] if is_punct(dot, '.'));
    Some(trees.split_at(1 + 2 * fields.chunks(2).take_while(is_field).count()))
}

/// Returns whether the `self` that starts `trees` begins a path, or names a field, as in `self.id = 7`. The receiver is
/// a shared reference, so `self.id = 7` cannot be an assignment, and must be a field name in a macro such as tracing's.
fn is_path_or_field_name(trees: &[TokenTree], starts_argument: bool) -> bool {
    match (self_field(trees), trees) {
        (_, [_, first, second, ..]) if is_punct(first, ':') => is_punct(second, ':'),
        (Some((_, [first, second, ..])), _) if starts_argument && is_punct(first, '=') => {
            !is_punct(second, '=') && !is_punct(second, '>')
        }
        _ => false,
    }
}

/// Rejects direct recursion. A detached body must be `Send`, and the compiler reports a cycle when it checks that for a
/// future that contains itself.
fn require_no_recursion(function: &Function) -> Result<()> {
    let Body::Plain { tokens, .. } = &function.body else { return Ok(()) };
    words::find_recursion(tokens.clone(), &function.sig.ident, function.is_method()).map_or(Ok(()), |call| {
        Err(Error::new(
            call.span(),
            format!(
                "recursion under `detach`: the compiler cannot tell whether a future that holds itself is `Send`; call \
                 `{call}` through a function that returns `Pin<Box<dyn Future<Output = …> + Send>>`"
            ),
        ))
    })
}
