//! Names what a function's fingerprint covers, for the message of a `Mismatch`.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};

use crate::fields;
use crate::function::cfgs;
use crate::operation::{Argument, Operation};
use crate::words::Words;

/// Generates the `.compares(&[…])` of the function's site, unless it compares nothing.
///
/// For a `fingerprint` expression, this lists the arguments and fields that it uses. The expression itself may contain
/// values.
pub(crate) fn names(operation: &Operation) -> Option<TokenStream> {
    let fingerprint = operation.fingerprint.to_token_stream();
    let mut of_self: Vec<_> =
        fields::find(fingerprint.clone()).iter().map(|(place, _)| format!("`{}`", place.text())).collect();
    of_self.sort();
    of_self.dedup();
    if operation.compares_self && operation.has_self_as_key() {
        of_self.push("any non-key fields of `self`".to_owned());
    }
    let words = Words::new(fingerprint);
    let arguments = operation.arguments.iter().filter_map(|Argument { binding, is_fingerprinted, is_key, .. }| {
        let ident = &binding.ident;
        let name = if *is_key { format!("any non-key fields of `{ident}`") } else { format!("`{ident}`") };
        let cfgs = cfgs(&binding.attrs);
        (*is_fingerprinted || words.mentions(ident)).then(|| quote!(#(#cfgs)* #name))
    });
    let names: Vec<_> = of_self.iter().map(ToTokens::to_token_stream).chain(arguments).collect();
    (!names.is_empty()).then(|| quote_spanned!(Span::mixed_site()=> .compares(&[#(#names),*])))
}
