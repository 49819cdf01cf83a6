//! Parses `#[idem(…)]` on fields, variants and types.

use proc_macro2::Span;
use syn::ext::IdentExt;
use syn::parse::ParseStream;
use syn::{Attribute, Error, Ident, LitStr, Path, Result, Token};

use super::{Mark, facade};
use crate::args::{Flag, ParsedArg, set};

/// `#[idem(key)]`, `#[idem(skip)]`.
#[derive(Default)]
pub(super) struct FieldAttrs {
    key: Option<ParsedArg<Flag>>,
    skip: Option<ParsedArg<Flag>>,
}

/// `#[idem(rename = "…")]`.
#[derive(Default)]
pub(super) struct VariantAttrs {
    rename: Option<ParsedArg<LitStr>>,
}

/// `#[idem(crate = path)]`.
#[derive(Default)]
pub(super) struct TypeAttrs {
    krate: Option<ParsedArg<Path>>,
}

impl FieldAttrs {
    pub(super) fn parse(attrs: &[Attribute]) -> Result<Self> {
        let mut this = Self::default();
        for_each_keyword(attrs, |keyword, input| match keyword.to_string().as_str() {
            "key" => set(&mut this.key, keyword, input),
            "skip" => set(&mut this.skip, keyword, input),
            _ => Err(misplaced(&keyword)),
        })?;
        Ok(this)
    }

    pub(super) fn mark(&self) -> Result<Mark> {
        match (&self.key, &self.skip) {
            (Some(_), Some(skip)) => {
                Err(Error::new(skip.keyword.span(), "`key` and `skip` cannot be used on the same field"))
            }
            (Some(_), None) => Ok(Mark::Key),
            (None, Some(_)) => Ok(Mark::Skip),
            (None, None) => Ok(Mark::None),
        }
    }
}

impl VariantAttrs {
    pub(super) fn parse(attrs: &[Attribute]) -> Result<Self> {
        let mut this = Self::default();
        for_each_keyword(attrs, |keyword, input| match keyword.to_string().as_str() {
            "rename" => set(&mut this.rename, keyword, input),
            _ => Err(misplaced(&keyword)),
        })?;
        match &this.rename {
            Some(ParsedArg { value, .. }) if value.value().trim().is_empty() => {
                Err(Error::new(value.span(), "a variant's name must not be empty, because it is part of the key"))
            }
            _ => Ok(this),
        }
    }

    /// Returns the variant's name in the key, and the span that defines it.
    pub(super) fn name(&self, ident: &Ident) -> (String, Span) {
        match &self.rename {
            Some(ParsedArg { value, .. }) => (value.value(), value.span()),
            None => (ident.unraw().to_string(), ident.span()),
        }
    }
}

impl TypeAttrs {
    pub(super) fn parse(attrs: &[Attribute]) -> Result<Self> {
        let mut this = Self::default();
        for_each_keyword(attrs, |keyword, input| match keyword.to_string().as_str() {
            "crate" => set(&mut this.krate, keyword, input),
            _ => Err(misplaced(&keyword)),
        })?;
        Ok(this)
    }

    pub(super) fn krate(self) -> Path {
        self.krate.map_or_else(facade, |krate| krate.value)
    }
}

/// Calls `parse_value` with each keyword in `#[idem(…)]` and the input that follows it.
fn for_each_keyword(
    attrs: &[Attribute],
    mut parse_value: impl FnMut(Ident, ParseStream<'_>) -> Result<()>,
) -> Result<()> {
    for attr in attrs.iter().filter(|attr| attr.path().is_ident("idem")) {
        attr.parse_args_with(|input: ParseStream<'_>| {
            while !input.is_empty() {
                // `crate` is a keyword, which `Ident::parse` rejects.
                parse_value(input.call(Ident::parse_any)?, input)?;
                if !input.is_empty() {
                    input.parse::<Token![,]>()?;
                }
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn misplaced(keyword: &Ident) -> Error {
    let message = match keyword.to_string().as_str() {
        word @ ("key" | "skip") => format!("`#[idem({word})]` is only allowed on fields"),
        "rename" => "`#[idem(rename)]` is only allowed on enum variants".to_owned(),
        "crate" => "`#[idem(crate = path)]` is only allowed on the type".to_owned(),
        unknown => format!(
            "unknown argument `{unknown}`; expected `key` or `skip` on a field, `rename` on a variant, or `crate` \
             on the type"
        ),
    };
    Error::new(keyword.span(), message)
}
