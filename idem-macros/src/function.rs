//! Reads the annotated function and the names that its arguments bind.

use proc_macro2::{Span, TokenStream};
use quote::ToTokens;
use syn::parse::{Parse, ParseStream};
use syn::{
    Attribute, Error, FnArg, Ident, Pat, PatIdent, PatType, Result, ReturnType, Signature, Token, Type, Visibility,
    braced,
};

use crate::boxed::{Boxed, is_boxed, is_unnamed};
use crate::missed::{self, Missed};
use crate::words;

/// The annotated function. Its body is not parsed.
pub(crate) struct Function {
    pub(crate) attrs: Vec<Attribute>,
    pub(crate) vis: Visibility,
    pub(crate) sig: Signature,
    pub(crate) body: Body,
}

pub(crate) enum Body {
    /// The tokens between the braces of an ordinary function.
    Plain { tokens: TokenStream, span: Span },
    /// The body of an `async fn` that `#[async_trait]` has rewritten.
    Boxed(Box<Boxed>),
}

impl Body {
    /// Returns the names that the user has written in the argument `pat`.
    pub(crate) fn names_in(&self, pat: &Pat) -> Vec<Ident> {
        self.written(pat).map_or_default(missed::names)
    }

    /// Returns the pattern that the user has written for the argument `pat`, which `#[async_trait]` may have moved
    /// into the body. Returns `None` if it has replaced a `_`.
    pub(crate) fn written<'a>(&'a self, pat: &'a Pat) -> Option<&'a Pat> {
        match (self, pat) {
            (Self::Boxed(boxed), Pat::Ident(PatIdent { ident, .. })) if is_unnamed(ident) => {
                let unpacked = boxed.unpacked.iter().find(|unpacked| unpacked.argument == *ident);
                unpacked.map(|unpacked| &unpacked.pat)
            }
            _ => Some(pat),
        }
    }
}

impl Parse for Function {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let mut attrs = input.call(Attribute::parse_outer)?;
        let vis = input.parse()?;
        if !starts_signature(input) {
            return Err(input.error("`#[idempotent]` can only be applied to an `async fn`"));
        }
        let sig: Signature = input.parse()?;
        if input.peek(Token![;]) {
            return Err(Error::new(
                sig.ident.span(),
                "`#[idempotent]` requires a function body; move it to the method in the `impl` block",
            ));
        }
        let body;
        let braces = braced!(body in input);
        // The body becomes a nested block, where inner attributes are not allowed, so they move to the function.
        for mut attr in body.call(Attribute::parse_inner)? {
            attr.style = syn::AttrStyle::Outer;
            attrs.push(attr);
        }
        let body = if is_boxed(&sig) {
            Body::Boxed(Box::new(Boxed::parse(&sig, &body)?))
        } else {
            Body::Plain { tokens: body.parse()?, span: braces.span.join() }
        };
        Ok(Self { attrs, vis, sig, body })
    }
}

fn starts_signature(input: ParseStream<'_>) -> bool {
    input.peek(Token![fn])
        || input.peek(Token![async])
        || input.peek(Token![const])
        || input.peek(Token![unsafe])
        || input.peek(Token![extern])
}

impl Function {
    /// Returns whether the function visibly belongs to a type. An associated function that never mentions `Self` is not
    /// detected.
    pub(crate) fn is_method(&self) -> bool {
        self.sig.receiver().is_some()
            || words::contains(self.sig.to_token_stream(), "Self")
            || match &self.body {
                Body::Plain { tokens, .. } => words::contains(tokens.clone(), "Self"),
                Body::Boxed(_) => true,
            }
    }

    /// Returns the function's type and const parameters.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = &Ident> {
        let generics = &self.sig.generics;
        generics.type_params().map(|param| &param.ident).chain(generics.const_params().map(|param| &param.ident))
    }

    /// Returns whether `name` is a type or const parameter of the function.
    pub(crate) fn has_parameter(&self, name: &Ident) -> bool {
        self.parameters().any(|parameter| parameter == name)
    }

    /// Returns the arguments other than the receiver.
    pub(crate) fn inputs(&self) -> impl Iterator<Item = &PatType> {
        self.sig.inputs.iter().filter_map(|input| if let FnArg::Typed(input) = input { Some(input) } else { None })
    }

    /// Returns whether `name` is an `&mut` argument.
    pub(crate) fn takes_mutably(&self, name: &Ident) -> bool {
        self.inputs().any(|input| is_mutable(&input.ty) && self.body.names_in(&input.pat).contains(name))
    }

    /// Returns the tokens of the body.
    pub(crate) fn body_tokens(&self) -> TokenStream {
        match &self.body {
            Body::Plain { tokens, .. } => tokens.clone(),
            Body::Boxed(boxed) => boxed.body.clone(),
        }
    }

    /// Returns whether the function is `async`, or was before `#[async_trait]` rewrote it.
    pub(crate) fn is_async(&self) -> bool {
        self.sig.asyncness.is_some() || matches!(self.body, Body::Boxed(_))
    }

    /// Returns the type that awaiting a call produces, if one is declared.
    pub(crate) fn output(&self) -> Option<&Type> {
        match (&self.body, &self.sig.output) {
            (Body::Boxed(boxed), _) => Some(&boxed.output),
            (Body::Plain { .. }, ReturnType::Type(_, ty)) => Some(ty),
            (Body::Plain { .. }, ReturnType::Default) => None,
        }
    }

    /// Returns the bindings of the arguments in order, and the names that have none. Each `mut` is moved out of the
    /// signature, because only the rebinding in the body needs it.
    pub(crate) fn take_bindings(&mut self) -> (Vec<Binding>, Vec<Missed>) {
        let mut bindings = Vec::new();
        let mut missed = Vec::new();
        for (input_index, input) in self.sig.inputs.iter_mut().enumerate() {
            let FnArg::Typed(arg) = input else { continue };
            let first = bindings.len();
            match &mut self.body {
                Body::Plain { .. } => bind(&mut arg.pat, &mut bindings),
                Body::Boxed(boxed) => bind_boxed(&mut arg.pat, boxed, &mut bindings),
            }
            let expects: Vec<_> = arg.attrs.extract_if(.., |attr| attr.path().is_ident("expect")).collect();
            let attrs: Vec<_> = arg.attrs.iter().filter(|attr| applies_to_binding(attr)).cloned().collect();
            for ident in self.body.names_in(&arg.pat) {
                match bindings.iter().position(|binding| binding.ident == ident) {
                    Some(position) if position >= first => {}
                    earlier => {
                        missed.push(Missed { ident, input_index, cfgs: cfgs(&attrs), is_repeated: earlier.is_some() });
                    }
                }
            }
            for binding in &mut bindings[first..] {
                binding.expects.clone_from(&expects);
                binding.attrs.clone_from(&attrs);
                binding.is_shared = matches!(*arg.pat, Pat::Ident(_)) && is_shared(&arg.ty);
                binding.is_scalar = matches!(*arg.pat, Pat::Ident(_)) && is_scalar(&arg.ty);
                binding.is_mutable = !matches!(*arg.pat, Pat::Reference(_)) && is_mutable(&arg.ty);
            }
        }
        (bindings, missed)
    }
}

/// A name that an argument's pattern binds. `_` and `..` bind none.
pub(crate) struct Binding {
    pub(crate) ident: Ident,
    pub(crate) mutability: Option<Token![mut]>,
    /// The argument's `#[cfg]` and lint level attributes, which are repeated on every use of the binding.
    pub(crate) attrs: Vec<Attribute>,
    /// The argument's `#[expect]` attributes. They move to the rebinding in the body, the only place that can fulfill
    /// them.
    pub(crate) expects: Vec<Attribute>,
    /// Whether the argument is an `&mut T`, or a tuple that has one.
    pub(crate) is_mutable: bool,
    /// Whether the argument is a `&T`.
    pub(crate) is_shared: bool,
    /// Whether the argument is a primitive or a string, or a reference to one.
    pub(crate) is_scalar: bool,
}

fn bind(pat: &mut Pat, bindings: &mut Vec<Binding>) {
    match pat {
        Pat::Ident(pat) => {
            // An or-pattern binds the same name in each of its cases.
            if !bindings.iter().any(|binding| binding.ident == pat.ident) {
                bindings.push(Binding {
                    ident: pat.ident.clone(),
                    // In `ref mut`, the `mut` applies to the reference, not to the binding.
                    mutability: if pat.by_ref.is_some() { None } else { pat.mutability },
                    attrs: Vec::new(),
                    expects: Vec::new(),
                    is_mutable: false,
                    is_shared: false,
                    is_scalar: false,
                });
            }
            if pat.by_ref.is_none() {
                pat.mutability = None;
            }
            if let Some((_, pat)) = &mut pat.subpat {
                bind(pat, bindings);
            }
        }
        Pat::Or(pat) => pat.cases.iter_mut().for_each(|pat| bind(pat, bindings)),
        Pat::Paren(pat) => bind(&mut pat.pat, bindings),
        Pat::Reference(pat) => bind(&mut pat.pat, bindings),
        Pat::Slice(pat) => pat.elems.iter_mut().for_each(|pat| bind(pat, bindings)),
        Pat::Struct(pat) => pat.fields.iter_mut().for_each(|field| bind(&mut field.pat, bindings)),
        Pat::Tuple(pat) => pat.elems.iter_mut().for_each(|pat| bind(pat, bindings)),
        Pat::TupleStruct(pat) => pat.elems.iter_mut().for_each(|pat| bind(pat, bindings)),
        _ => {}
    }
}

/// Collects an argument's bindings under `#[async_trait]`, which moves most patterns from the signature into the body.
fn bind_boxed(pat: &mut Pat, boxed: &mut Boxed, bindings: &mut Vec<Binding>) {
    let Pat::Ident(PatIdent { ident, .. }) = pat else { return };
    match boxed.unpacked.iter_mut().find(|unpacked| unpacked.argument == *ident) {
        Some(unpacked) => bind(&mut unpacked.pat, bindings),
        None if is_unnamed(ident) => {}
        None => bind(pat, bindings),
    }
}

/// Returns the `#[cfg]` attributes among `attrs`.
pub(crate) fn cfgs(attrs: &[Attribute]) -> Vec<Attribute> {
    attrs.iter().filter(|attr| attr.path().is_ident("cfg")).cloned().collect()
}

fn applies_to_binding(attr: &Attribute) -> bool {
    ["cfg", "allow", "warn", "deny", "forbid"].iter().any(|name| attr.path().is_ident(name))
}

fn is_shared(ty: &Type) -> bool {
    match ty {
        Type::Reference(reference) => reference.mutability.is_none(),
        Type::Paren(paren) => is_shared(&paren.elem),
        Type::Group(group) => is_shared(&group.elem),
        _ => false,
    }
}

fn is_scalar(ty: &Type) -> bool {
    const NAMES: [&str; 16] = [
        "str", "String", "char", "bool", "u8", "u16", "u32", "u64", "u128", "usize", "i8", "i16", "i32", "i64", "i128",
        "isize",
    ];
    match ty {
        Type::Reference(reference) => is_scalar(&reference.elem),
        Type::Paren(paren) => is_scalar(&paren.elem),
        Type::Group(group) => is_scalar(&group.elem),
        Type::Path(path) => NAMES.iter().any(|name| path.path.is_ident(name)),
        _ => false,
    }
}

fn is_mutable(ty: &Type) -> bool {
    match ty {
        Type::Reference(reference) => reference.mutability.is_some(),
        Type::Tuple(tuple) => tuple.elems.iter().any(is_mutable),
        Type::Paren(paren) => is_mutable(&paren.elem),
        Type::Group(group) => is_mutable(&group.elem),
        _ => false,
    }
}
