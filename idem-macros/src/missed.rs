//! Finds the arguments that a body can use, but that the fingerprint misses.
//!
//! Fingerprints are stored, so comparing these arguments would make the retries of earlier calls mismatch. The
//! attribute rejects them instead, unless they are skipped.

use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, Ident, Macro, Pat, PatIdent};

/// A name in an argument's pattern that has no binding of its own.
pub(crate) struct Missed {
    pub(crate) ident: Ident,
    /// The position of the argument in the signature.
    pub(crate) input_index: usize,
    /// The argument's `#[cfg]` attributes.
    pub(crate) cfgs: Vec<Attribute>,
    /// Whether an earlier argument has the same name, as `#[cfg]` allows.
    pub(crate) is_repeated: bool,
}

/// Returns the names that `pat` binds. For a macro, which has not been expanded, these are the identifiers in its input.
pub(crate) fn names(pat: &Pat) -> Vec<Ident> {
    let mut names = Names(Vec::new());
    names.visit_pat(pat);
    names.0
}

struct Names(Vec<Ident>);

impl Names {
    fn visit_input(&mut self, tokens: TokenStream) {
        for tree in tokens {
            match tree {
                TokenTree::Group(group) => self.visit_input(group.stream()),
                // Parsing excludes `_` and keywords such as `mut`.
                other => self.0.extend(syn::parse2::<Ident>(other.into())),
            }
        }
    }
}

impl Visit<'_> for Names {
    fn visit_pat_ident(&mut self, pat: &PatIdent) {
        self.0.push(pat.ident.clone());
        visit::visit_pat_ident(self, pat);
    }

    fn visit_macro(&mut self, call: &Macro) {
        self.visit_input(call.tokens.clone());
    }
}
