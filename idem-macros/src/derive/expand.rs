//! Generates the implementation for `#[derive(IdempotencyKey)]`.
//!
//! ```text
//! #[derive(IdempotencyKey)]
//! enum Event {
//!     Paid { #[idem(key)] order: u64, cents: u64 },
//!     Closed,
//! }
//!
//! impl IdempotencyKey for Event {
//!     fn write_key(&self, key: &mut KeyWriter) {
//!         match self {
//!             Self::Paid { order: field_0, .. } => {
//!                 key.part("Paid");
//!                 key.nested(field_0);
//!             }
//!             Self::Closed { .. } => {
//!                 key.part("Closed");
//!             }
//!         }
//!     }
//!
//!     fn fingerprint(&self, rest: FingerprintBuilder) -> FingerprintBuilder {
//!         match self {
//!             Self::Paid { order: field_0, cents: field_1, .. } => {
//!                 let rest = rest.nested(field_0);
//!                 rest.fields(|rest| rest.field("cents", field_1))
//!             }
//!             Self::Closed { .. } => rest.fields(|rest| rest),
//!         }
//!     }
//! }
//! ```
//!
//! Each local also has the prefix `__idem_`, because it could not shadow a unit struct with the same name.
//!
//! A struct with a single key field has the same key as that field: `IdempotencyKey::write_key(field_0, key)`.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Generics, Ident, Path, WherePredicate, parse_quote_spanned};

use super::{Derived, Field, Shape};
use crate::words;

pub(super) fn expand(derived: &Derived) -> TokenStream {
    let Derived { krate, ident, generics, shapes } = derived;
    let mixed_site = Span::mixed_site();
    let mut generics = generics.clone();
    let bounds = bounds(derived);
    if !bounds.is_empty() {
        generics.make_where_clause().predicates.extend(bounds);
    }
    let (impl_generics, type_generics, where_clause) = generics.split_for_impl();
    let key_arms = shapes.iter().map(|shape| key_arm(krate, shape));
    let fingerprint_arms = shapes.iter().map(|shape| fingerprint_arm(krate, shape));
    quote_spanned! {mixed_site=>
        #[automatically_derived]
        #[allow(deprecated)]
        impl #impl_generics #krate::IdempotencyKey for #ident #type_generics #where_clause {
            fn write_key(&self, __idem_key: &mut #krate::KeyWriter) {
                match self { #(#key_arms)* }
            }

            fn fingerprint(
                &self,
                __idem_rest: #krate::__private::FingerprintBuilder,
            ) -> #krate::__private::FingerprintBuilder {
                match self { #(#fingerprint_arms)* }
            }
        }
    }
}

/// Generates a stub implementation to accompany a compile error. It never runs.
pub(super) fn stub(krate: &Path, ident: &Ident, generics: &Generics) -> TokenStream {
    let (impl_generics, type_generics, where_clause) = generics.split_for_impl();
    quote! {
        #[automatically_derived]
        impl #impl_generics #krate::IdempotencyKey for #ident #type_generics #where_clause {
            fn write_key(&self, _: &mut #krate::KeyWriter) {
                ::core::unreachable!()
            }
        }
    }
}

/// Generates a match arm of `write_key`: `Self::Paid { order: field_0, .. } => { … }`.
fn key_arm(krate: &Path, shape: &Shape) -> TokenStream {
    let mixed_site = Span::mixed_site();
    let pattern = pattern(shape, shape.key.iter());
    let name = shape.name.as_ref().map(|name| quote_spanned!(mixed_site=> __idem_key.part(#name);));
    let parts = shape.key.iter().map(|Field { local, .. }| {
        if shape.is_transparent() {
            quote_spanned!(mixed_site=> #krate::IdempotencyKey::write_key(#local, __idem_key);)
        } else {
            quote_spanned!(mixed_site=> __idem_key.nested(#local);)
        }
    });
    quote_spanned!(mixed_site=> #pattern => { #name #(#parts)* })
}

/// Generates a match arm of `fingerprint`: `Self::Paid { order: field_0, cents: field_1, .. } => …`.
fn fingerprint_arm(krate: &Path, shape: &Shape) -> TokenStream {
    let mixed_site = Span::mixed_site();
    let pattern = pattern(shape, shape.key.iter().chain(shape.fingerprinted.iter().flatten()));
    let keys = shape.key.iter().map(|Field { local, .. }| {
        if shape.is_transparent() {
            quote_spanned!(mixed_site=> let __idem_rest = #krate::IdempotencyKey::fingerprint(#local, __idem_rest);)
        } else {
            quote_spanned!(mixed_site=> let __idem_rest = __idem_rest.nested(#local);)
        }
    });
    let fields = shape.fingerprinted.as_ref().map(|fields| {
        let fields = fields.iter().map(|field| {
            let name = field.name();
            let local = &field.local;
            quote_spanned!(mixed_site=> .field(#name, #local))
        });
        quote_spanned!(mixed_site=> .fields(|__idem_rest| __idem_rest #(#fields)*))
    });
    quote_spanned!(mixed_site=> #pattern => { #(#keys)* __idem_rest #fields })
}

fn pattern<'a>(shape: &'a Shape, fields: impl Iterator<Item = &'a Field>) -> TokenStream {
    let path = &shape.path;
    let fields = fields.map(|Field { member, local, .. }| quote!(#member: #local,));
    quote!(#path { #(#fields)* .. })
}

/// Returns the trait bounds for the fields whose types use a type parameter.
fn bounds(derived: &Derived) -> Vec<WherePredicate> {
    let krate = &derived.krate;
    let is_generic = |field: &&Field| {
        let ty = field.ty.to_token_stream();
        derived.generics.type_params().any(|param| words::contains(ty.clone(), &param.ident.to_string()))
    };
    let keys = derived.shapes.iter().flat_map(|shape| &shape.key).filter(is_generic).map(|field| {
        let ty = &field.ty;
        parse_quote_spanned!(ty.span().resolved_at(Span::mixed_site())=> #ty: #krate::IdempotencyKey)
    });
    let fingerprinted = derived.shapes.iter().flat_map(|shape| shape.fingerprinted.iter().flatten()).filter(is_generic);
    let fingerprinted = fingerprinted.map(|field| {
        let ty = &field.ty;
        parse_quote_spanned!(ty.span().resolved_at(Span::mixed_site())=> #ty: #krate::__private::Argument)
    });
    keys.chain(fingerprinted).collect()
}
