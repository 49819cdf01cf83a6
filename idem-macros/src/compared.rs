//! Names what a function's fingerprint covers, for the message of a `Mismatch`.

use std::fmt::Display;

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};

use crate::fields;
use crate::function::cfgs;
use crate::operation::{Argument, Operation};
use crate::words::Words;

/// Generates the `.compares(&[…])` of the function's site, unless it compares nothing.
///
/// For a `fingerprint` expression, this lists the arguments and fields that it uses. The expression itself may contain
/// values. Keys come last, so that no other name is read as part of the phrase about a key's fields.
pub(crate) fn names(operation: &Operation) -> Option<TokenStream> {
    let fingerprint = operation.fingerprint.to_token_stream();
    let mut of_self: Vec<_> =
        fields::find(fingerprint.clone()).iter().map(|(place, _)| format!("`{}`", place.text())).collect();
    of_self.sort();
    of_self.dedup();
    let words = Words::new(fingerprint);
    let (keys, plain): (Vec<_>, Vec<_>) = operation
        .arguments
        .iter()
        .filter(|argument| argument.is_fingerprinted || words.mentions(&argument.binding.ident))
        .filter(|argument| !(argument.is_key && argument.binding.is_scalar))
        .partition(|argument| argument.is_key);
    let arguments = plain.into_iter().chain(keys).map(|Argument { binding, is_key, .. }| {
        let name = if *is_key { fields_of_key(&binding.ident) } else { format!("`{}`", binding.ident) };
        let cfgs = cfgs(&binding.attrs);
        quote!(#(#cfgs)* #name)
    });
    let self_as_key =
        (operation.compares_self && operation.has_self_as_key()).then(|| fields_of_key("self").into_token_stream());
    let names: Vec<_> = of_self.iter().map(ToTokens::to_token_stream).chain(arguments).chain(self_as_key).collect();
    (!names.is_empty()).then(|| quote_spanned!(Span::mixed_site()=> .compares(&[#(#names),*])))
}

/// The attribute cannot see whether a key of the user's own type has such fields.
fn fields_of_key(name: impl Display) -> String {
    format!("the non-key fields of `{name}` if it has any")
}
