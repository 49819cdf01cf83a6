//! Describes how a method uses `self`, so that a step can refuse a caller that lacks a field of its scope or key.
//!
//! That check runs when the step is called, because the attribute sees only one method at a time.

use std::collections::BTreeSet;

use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};

use super::receiver::{accounts_for, has_self_as_element, identifying};
use crate::fields::{self, Access, Place};
use crate::operation::Operation;

/// Generates the `.method(…)` of a call, unless the function can be neither such a step nor its caller.
pub(crate) fn describe(operation: &Operation) -> Option<TokenStream> {
    let Operation { krate, function, .. } = operation;
    function.sig.receiver()?;
    let body = fields::find(function.body_tokens());
    let (calls, needs) = (methods_of_self(&body), needs(operation, &body));
    if calls.is_empty() && needs.is_empty() {
        return None;
    }
    let name = function.sig.ident.to_string();
    let uses = identifying(operation);
    let getters = methods_of_self(&uses);
    let identifying = uses.iter().filter_map(|(place, access)| match access {
        Access::Value => Some(place.text()),
        Access::Method(getter) => Some(format!("{}.{getter}", place.text())),
        Access::Passed => None,
    });
    let skipped = operation.skipped_fields.iter().map(Place::text);
    let skipped = skipped.chain(operation.skips_self().then(|| "self".to_owned()));
    // A `static` could not mention `Self`.
    Some(quote_spanned! {Span::mixed_site()=>
        .method(const {
            &#krate::__private::Method {
                self_type: ::core::any::type_name::<Self>,
                name: #name,
                calls: &[#(#calls),*],
                needs: &[#(#needs),*],
                identifying: &[#(#identifying),*],
                getters: &[#(#getters),*],
                skipped: &[#(#skipped),*],
            }
        })
    })
}

/// Lists the methods that `uses` call directly on `self`.
fn methods_of_self(uses: &[(Place, Access)]) -> BTreeSet<String> {
    let names = uses.iter().filter_map(|(place, access)| match access {
        Access::Method(name) if place.members.is_empty() => Some(name.to_string()),
        _ => None,
    });
    names.collect()
}

/// Lists the fields in the scope and the key. A getter such as `self.tenant()` need not have a field, so it stands only
/// for those of its name that the `body` reads.
fn needs(Operation { key, scope, .. }: &Operation, body: &[(Place, Access)]) -> BTreeSet<String> {
    let mut needs = BTreeSet::new();
    if scope.iter().chain([key]).any(has_self_as_element) {
        needs.insert("self".to_owned());
    }
    let is_field = |place: &&Place| !place.members.is_empty();
    for (place, access) in &fields::find(quote!(#scope, #key)) {
        if is_field(&place) {
            needs.insert(place.text());
        } else {
            let read = body.iter().map(|(read, _)| read).filter(is_field);
            needs.extend(read.filter(|read| accounts_for(place, access, read)).map(Place::text));
        }
    }
    needs
}
