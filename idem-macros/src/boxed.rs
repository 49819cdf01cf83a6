//! Parses the output of `#[async_trait]`, which expands before `#[idempotent]` and turns an `async fn` into:
//!
//! ```text
//! fn ship<'life0, 'async_trait>(&'life0 self, __arg1: (u8, u8), id: u64)
//!     -> Pin<Box<dyn Future<Output = Result<u64, Error>> + Send + 'async_trait>>
//! {
//!     Box::pin(async move {
//!         if let Some(__ret) = None::<Result<u64, Error>> {
//!             return __ret;
//!         }
//!         let __self = self;
//!         let (a, b) = { let __arg1 = __arg1; __arg1 };
//!         let id = id;
//!         let __ret: Result<u64, Error> = { /* the user's block */ };
//!         __ret
//!     })
//! }
//! ```
//!
//! The generated code goes inside the `async move` block, where `self` has not been renamed yet and nothing runs before
//! the first poll.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::parse::{Parse, ParseStream, Parser};
use syn::{
    AngleBracketedGenericArguments, Error, ExprIf, GenericArgument, Ident, Pat, Path, PathArguments, Result,
    ReturnType, Signature, Token, Type, TypeParamBound, braced, parenthesized,
};

/// The parts of an `async fn` that `#[async_trait]` has rewritten.
pub(crate) struct Boxed {
    /// `Box::pin`.
    pub(crate) box_pin: Path,
    /// `async move`.
    pub(crate) async_move: TokenStream,
    /// The future's output type.
    pub(crate) output: Type,
    /// The statements that move the receiver and the `_` arguments into the future, such as `let __self = self;`.
    pub(crate) unnamed: TokenStream,
    /// The statements that rebind the other arguments. References have none.
    pub(crate) unpacked: Vec<Unpacked>,
    /// The rest of the block, after those statements.
    pub(crate) body: TokenStream,
    pub(crate) body_span: Span,
}

/// A statement that rebinds an argument: `let (a, b) = { let __arg1 = __arg1; __arg1 };` or `let id = id;`.
pub(crate) struct Unpacked {
    pub(crate) pat: Pat,
    pub(crate) argument: Ident,
    pub(crate) value: TokenStream,
}

impl Unpacked {
    /// Returns whether the statement rebinds the argument under the same name, as in `let id = id;`.
    pub(crate) fn is_plain(&self) -> bool {
        matches!(&self.pat, Pat::Ident(pat) if pat.ident == self.argument)
    }
}

/// Returns whether `#[async_trait]` generated this name to replace `_` or another pattern.
pub(crate) fn is_unnamed(argument: &Ident) -> bool {
    argument.to_string().starts_with("__arg")
}

impl ToTokens for Unpacked {
    fn to_tokens(&self, tokens: &mut TokenStream) {
        let Self { pat, value, .. } = self;
        tokens.extend(quote!(let #pat = #value;));
    }
}

/// Returns whether `#[async_trait]` generated this signature.
pub(crate) fn is_boxed(sig: &Signature) -> bool {
    sig.asyncness.is_none() && sig.generics.lifetimes().any(|param| param.lifetime.ident == "async_trait")
}

impl Boxed {
    /// Parses the contents of the function's braces.
    pub(crate) fn parse(sig: &Signature, body: ParseStream<'_>) -> Result<Self> {
        let unsupported = || {
            Error::new(
                sig.ident.span(),
                "`#[idempotent]` does not support this version of `#[async_trait]`; use a native `async fn` in the \
                 trait",
            )
        };
        let output = output(&sig.output).ok_or_else(unsupported)?.clone();
        Self::parse_body(output, body).map_err(|_| unsupported())
    }

    fn parse_body(output: Type, body: ParseStream<'_>) -> Result<Self> {
        let box_pin = body.parse()?;
        let (argument, block);
        parenthesized!(argument in body);
        let async_token = argument.parse::<Token![async]>()?;
        let move_token = argument.parse::<Token![move]>()?;
        let braces = braced!(block in argument);
        // Drops the `if let` that fixes the return type, because the expansion has its own.
        if block.peek(Token![if]) {
            block.parse::<ExprIf>()?;
        }
        let mut unnamed = TokenStream::new();
        let mut unpacked = Vec::new();
        while block.peek(Token![let]) && block.fork().parse::<Unpacked>().is_ok() {
            let statement: Unpacked = block.parse()?;
            if statement.argument == "self" || statement.is_plain() && is_unnamed(&statement.argument) {
                statement.to_tokens(&mut unnamed);
            } else {
                unpacked.push(statement);
            }
        }
        let async_move = quote!(#async_token #move_token);
        let body_span = braces.span.join();
        Ok(Self { box_pin, async_move, output, unnamed, unpacked, body: block.parse()?, body_span })
    }
}

/// Finds an argument that `body` still destructures, because another attribute has wrapped the statements of
/// `#[async_trait]`. The generated code cannot access the names that its pattern binds.
pub(crate) fn hidden_argument(body: TokenStream) -> Option<Ident> {
    body.into_iter().find_map(|tree| {
        let TokenTree::Group(group) = tree else { return None };
        match &group.stream().into_iter().collect::<Vec<_>>()[..] {
            // `let __arg1 = __arg1; __arg1`
            [_, TokenTree::Ident(first), _, _, _, TokenTree::Ident(last)] if is_unnamed(first) && first == last => {
                Some(first.clone())
            }
            _ => hidden_argument(group.stream()),
        }
    })
}

impl Parse for Unpacked {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        input.parse::<Token![let]>()?;
        let pat = Pat::parse_single(input)?;
        input.parse::<Token![=]>()?;
        let value: TokenTree = input.parse()?;
        input.parse::<Token![;]>()?;
        let argument = match &value {
            TokenTree::Ident(argument) => argument.clone(),
            TokenTree::Group(block) => parse_moved_argument.parse2(block.stream())?,
            _ => return Err(input.error("an argument")),
        };
        Ok(Self { pat, argument, value: value.into() })
    }
}

/// Parses `let __arg1 = __arg1; __arg1` and returns the argument's name.
fn parse_moved_argument(input: ParseStream<'_>) -> Result<Ident> {
    input.parse::<Token![let]>()?;
    let argument = input.parse()?;
    input.parse::<TokenStream>()?;
    Ok(argument)
}

/// Returns the `R` of `Pin<Box<dyn Future<Output = R> + Send>>`.
fn output(returns: &ReturnType) -> Option<&Type> {
    let ReturnType::Type(_, pinned) = returns else { return None };
    let boxed = only_type(arguments(path(pinned)?)?)?;
    let Type::TraitObject(future) = only_type(arguments(path(boxed)?)?)? else { return None };
    future.bounds.iter().find_map(|bound| match bound {
        TypeParamBound::Trait(bound) => arguments(&bound.path)?.args.iter().find_map(|argument| match argument {
            GenericArgument::AssocType(assoc) if assoc.ident == "Output" => Some(&assoc.ty),
            _ => None,
        }),
        _ => None,
    })
}

fn path(ty: &Type) -> Option<&Path> {
    match ty {
        Type::Path(ty) => Some(&ty.path),
        _ => None,
    }
}

fn arguments(path: &Path) -> Option<&AngleBracketedGenericArguments> {
    match &path.segments.last()?.arguments {
        PathArguments::AngleBracketed(list) => Some(list),
        _ => None,
    }
}

fn only_type(list: &AngleBracketedGenericArguments) -> Option<&Type> {
    match list.args.first()? {
        GenericArgument::Type(ty) => Some(ty),
        _ => None,
    }
}
