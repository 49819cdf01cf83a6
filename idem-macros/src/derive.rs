//! `#[derive(IdempotencyKey)]`: sorts a type's fields into key fields, fingerprinted fields and skipped fields.

mod attr;
mod expand;

use std::collections::HashSet;

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Data, DeriveInput, Error, Fields, Generics, Ident, Index, Member, Path, Result, Type, parse_quote};

use self::attr::{FieldAttrs, TypeAttrs, VariantAttrs};

/// The validated input of the derive.
struct Derived {
    /// The path to the facade crate: `::idem`, unless `crate = …` overrides it.
    krate: Path,
    ident: Ident,
    generics: Generics,
    /// One shape for a struct, or one per variant for an enum.
    shapes: Vec<Shape>,
}

/// A struct, or a variant of an enum.
struct Shape {
    /// `Self`, or `Self::Variant`.
    path: TokenStream,
    /// The variant's name in the key.
    name: Option<String>,
    key: Vec<Field>,
    /// The fingerprinted fields, or `None` if all fields are implicitly part of the key, as in a newtype.
    fingerprinted: Option<Vec<Field>>,
}

struct Field {
    member: Member,
    /// The field's binding in the generated code. It has the span of the field's type, so type errors point there.
    local: Ident,
    ty: Type,
}

/// Expands the derive. An error comes with a stub implementation, so that uses of the type do not cause further errors.
pub(crate) fn derive(input: TokenStream) -> TokenStream {
    let input: DeriveInput = match syn::parse2(input) {
        Ok(input) => input,
        Err(error) => return error.to_compile_error(),
    };
    match Derived::new(&input) {
        Ok(derived) => expand::expand(&derived),
        Err(error) => {
            let krate = TypeAttrs::parse(&input.attrs).map_or_else(|_| facade(), TypeAttrs::krate);
            let mut tokens = error.to_compile_error();
            tokens.extend(expand::stub(&krate, &input.ident, &input.generics));
            tokens
        }
    }
}

fn facade() -> Path {
    parse_quote!(::idem)
}

impl Derived {
    fn new(input: &DeriveInput) -> Result<Self> {
        let krate = TypeAttrs::parse(&input.attrs)?.krate();
        let shapes = match &input.data {
            Data::Struct(data) => vec![struct_shape(&input.ident, &data.fields)?],
            Data::Enum(data) => enum_shapes(&input.ident, data)?,
            Data::Union(data) => {
                return Err(Error::new(
                    data.union_token.span,
                    "`IdempotencyKey` can only be derived for structs and enums",
                ));
            }
        };
        Ok(Self { krate, ident: input.ident.clone(), generics: input.generics.clone(), shapes })
    }
}

fn struct_shape(ident: &Ident, fields: &Fields) -> Result<Shape> {
    let marked = marked(fields)?;
    if marked.is_empty() {
        return Err(Error::new(
            ident.span(),
            "a key without fields is the same for every call; add a field that identifies the request",
        ));
    }
    let shape = Shape { path: quote!(Self), name: None, key: Vec::new(), fingerprinted: None };
    match split(shape, marked, is_newtype(fields)) {
        Some(shape) if !shape.key.is_empty() => Ok(shape),
        _ => Err(Error::new(ident.span(), format!("`{ident}` has no key field: {MARK_HINT}"))),
    }
}

const MARK_HINT: &str = "mark one with `#[idem(key)]`; other fields are compared unless marked `#[idem(skip)]`";

fn enum_shapes(ident: &Ident, data: &syn::DataEnum) -> Result<Vec<Shape>> {
    if data.variants.is_empty() {
        return Err(Error::new(ident.span(), "`IdempotencyKey` cannot be derived for an enum without variants"));
    }
    let fields: Vec<_> = data.variants.iter().map(|variant| marked(&variant.fields)).collect::<Result<_>>()?;
    // If no field of any variant is marked, every field is part of the key.
    let is_all_key = fields.iter().flatten().all(|(_, mark)| *mark == Mark::None);
    let mut names = HashSet::new();
    let mut shapes = Vec::new();
    for (variant, marked) in data.variants.iter().zip(fields) {
        let variant_attrs = VariantAttrs::parse(&variant.attrs)?;
        let (name, span) = variant_attrs.name(&variant.ident);
        if !names.insert(name.clone()) {
            return Err(Error::new(
                span,
                format!("two variants use the name `{name}`, so their keys would collide; rename one of them"),
            ));
        }
        let ident = &variant.ident;
        let shape = Shape { path: quote!(Self::#ident), name: Some(name), key: Vec::new(), fingerprinted: None };
        let shape = split(shape, marked, is_all_key || is_newtype(&variant.fields));
        shapes.push(shape.ok_or_else(|| Error::new(ident.span(), format!("`{ident}` has no key field: {MARK_HINT}")))?);
    }
    Ok(shapes)
}

/// Returns whether there is exactly one unnamed field, as in `struct OrderId(u64)`. It is the key without being marked.
fn is_newtype(fields: &Fields) -> bool {
    matches!(fields, Fields::Unnamed(fields) if fields.unnamed.len() == 1)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mark {
    None,
    Key,
    Skip,
}

fn marked(fields: &Fields) -> Result<Vec<(Field, Mark)>> {
    let members = fields.iter().enumerate().map(|(position, field)| {
        let member = match &field.ident {
            Some(ident) => Member::Named(ident.clone()),
            None => Member::Unnamed(Index { index: u32::try_from(position).unwrap_or(u32::MAX), span: field.span() }),
        };
        // The compiler would move an error from a token with the macro's hygiene to the derive's name.
        let local = format_ident!("__idem_field_{position}", span = field.ty.span());
        Ok((Field { member, local, ty: field.ty.clone() }, FieldAttrs::parse(&field.attrs)?.mark()?))
    });
    members.collect()
}

/// Sorts `fields` into key fields and fingerprinted fields.
///
/// If no field is marked and `is_all_key` is set, they all form the key. Otherwise, returns `None` if there are
/// unmarked fields but no key field, because the key would be ambiguous.
fn split(mut shape: Shape, fields: Vec<(Field, Mark)>, is_all_key: bool) -> Option<Shape> {
    let has_key = fields.iter().any(|(_, mark)| *mark == Mark::Key);
    let mut fingerprinted = Vec::new();
    let is_whole = is_all_key && fields.iter().all(|(_, mark)| *mark != Mark::Skip);
    for (field, mark) in fields {
        match mark {
            Mark::Key => shape.key.push(field),
            Mark::None if is_whole && !has_key => shape.key.push(field),
            Mark::None if has_key => fingerprinted.push(field),
            Mark::None => return None,
            Mark::Skip => {}
        }
    }
    // Hash the list of fingerprinted fields even if it is empty. If an empty list were left out, adding the first
    // `Option` field to the type would change the fingerprint, even while that field is `None`.
    shape.fingerprinted = (!is_whole).then_some(fingerprinted);
    Some(shape)
}

impl Shape {
    /// Returns whether this is a struct with a single key field, and therefore has the same key as that field.
    fn is_transparent(&self) -> bool {
        self.name.is_none() && self.key.len() == 1
    }
}

impl Field {
    /// Returns the field's name in the fingerprint.
    fn name(&self) -> String {
        match &self.member {
            Member::Named(ident) => ident.unraw().to_string(),
            Member::Unnamed(index) => index.index.to_string(),
        }
    }
}
