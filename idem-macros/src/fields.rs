//! Finds the fields of `self` that code reads.
//!
//! This scans tokens, because macro input cannot be parsed. The expansion names each field that is found, so the scan
//! leaves out any code whose fields may not exist, or may belong to another `self`.

use proc_macro2::{Delimiter, Ident, Spacing, Span, TokenStream, TokenTree};
use quote::ToTokens;
use syn::parse::{Parse, ParseStream, Parser};
use syn::spanned::Spanned;
use syn::{Arm, Expr, FieldValue, Index, Member, Pat, Stmt, TraitItemFn};

use crate::words::{contains, is_punct};

/// `self` or one of its fields, at any depth.
#[derive(Clone)]
pub(crate) struct Place {
    /// The members that follow `self`, such as `user` and `id` in `self.user.id`.
    pub(crate) members: Vec<Member>,
    /// The span of the last member, or of `self` if there is none.
    pub(crate) span: Span,
}

/// How code uses a [`Place`].
pub(crate) enum Access {
    /// It uses a field's value, or it matches or compares `self`.
    Value,
    /// It calls the method of this name.
    Method(Ident),
    /// It passes on all of `self`, so only other code reads the fields.
    Passed,
}

impl Place {
    /// Splits `trees` after a leading `self` and its fields.
    pub(crate) fn split(trees: &[TokenTree]) -> Option<(Self, &[TokenTree])> {
        let [receiver, after @ ..] = trees else { return None };
        // `#[async_trait]` has renamed `self` in the body.
        if !(is_word(receiver, "self") || is_word(receiver, "__self")) || operator(after).starts_with("::") {
            return None;
        }
        Self { members: Vec::new(), span: receiver.span() }.extend(after)
    }

    /// Adds the fields at the start of `rest`, and returns what follows them.
    fn extend(self, mut rest: &[TokenTree]) -> Option<(Self, &[TokenTree])> {
        let mut place = self;
        while let [dot, member, after @ ..] = rest
            && is_punct(dot, '.')
            && method(rest).is_none()
        {
            match member {
                TokenTree::Ident(name) if name != "await" => place = place.join(name.clone().into()),
                // In `self.0.1`, both indices are one token.
                TokenTree::Literal(indices) => {
                    for index in indices.to_string().split_terminator('.') {
                        place = place.join(Index { index: index.parse().ok()?, span: indices.span() }.into());
                    }
                }
                _ => break,
            }
            rest = after;
        }
        Some((place, rest))
    }

    fn join(&self, member: Member) -> Self {
        Self { span: member.span(), members: self.members.iter().cloned().chain([member]).collect() }
    }

    /// Returns the place as it is written, such as `self.user.id`.
    pub(crate) fn text(&self) -> String {
        let members = self.members.iter().map(|member| member.to_token_stream().to_string());
        ["self".to_owned()].into_iter().chain(members).collect::<Vec<_>>().join(".")
    }
}

/// Lists the uses of `self` and its fields in source order, except for assignments.
pub(crate) fn find(tokens: TokenStream) -> Vec<(Place, Access)> {
    let trees: Vec<TokenTree> = tokens.into_iter().collect();
    let mut found = Vec::new();
    let mut rest = trees.as_slice();
    while let [first, after @ ..] = rest {
        let before = &trees[..trees.len() - rest.len()];
        rest = if let Some(after) = skip_unchecked(rest) {
            after
        } else if let Some((places, after)) = destructuring(rest) {
            found.extend(places.into_iter().map(|place| (place, Access::Value)));
            after
        } else if let Some((place, after)) = indirect_field(before, rest).or_else(|| Place::split(rest)) {
            found.extend(access(&place, after).map(|access| (place, access)));
            after
        } else {
            if let TokenTree::Group(group) = first
                && !is_assigned_tuple(before.last(), first, after)
            {
                found.extend(find(group.stream()));
            }
            after
        };
    }
    found
}

/// Splits `trees` after a field of `self` that is written as `(*self).tenant` or `self.clone().tenant`.
fn indirect_field<'a>(before: &[TokenTree], trees: &'a [TokenTree]) -> Option<(Place, &'a [TokenTree])> {
    let (receiver, after) = match trees {
        [TokenTree::Group(group), after @ ..] if group.delimiter() == Delimiter::Parenthesis && !is_callee(before) => {
            let inner: Vec<_> = group.stream().into_iter().collect();
            let (place, rest) = Place::split(without_references(&inner))?;
            (rest.is_empty().then_some(place)?, after)
        }
        _ => {
            let (place, after) = Place::split(trees)?;
            method(after).filter(|name| *name == "clone")?;
            (place, &after[3..])
        }
    };
    let is_self = receiver.members.is_empty();
    receiver.extend(after).filter(|(field, _)| is_self && !field.members.is_empty())
}

/// Returns whether parentheses that follow `before` may hold the arguments of a call, as in `load(*self).tenant`.
fn is_callee(before: &[TokenTree]) -> bool {
    match before {
        [.., TokenTree::Ident(word)] => {
            !["if", "in", "match", "mut", "return", "while"].iter().any(|known| word == known)
        }
        [.., TokenTree::Group(group)] => group.delimiter() != Delimiter::Brace,
        [name @ .., bang] if is_punct(bang, '!') => is_callee(name),
        [.., equals, arrow] if is_punct(equals, '=') && is_punct(arrow, '>') => false,
        [.., last] => is_punct(last, '>') || is_punct(last, '?'),
        [] => false,
    }
}

/// Skips any `&`, `&mut` and `*` at the start of `trees`.
fn without_references(trees: &[TokenTree]) -> &[TokenTree] {
    let prefix = trees.iter().take_while(|tree| is_punct(tree, '&') || is_punct(tree, '*') || is_word(tree, "mut"));
    &trees[prefix.count()..]
}

/// Skips conditional code, quoted code or a nested definition at the start of `trees`.
fn skip_unchecked(trees: &[TokenTree]) -> Option<&[TokenTree]> {
    let is_cfg = |tree: &TokenTree| matches!(tree, TokenTree::Group(attribute) if contains(attribute.stream(), "cfg"));
    // If the end of that code is unknown, everything up to the closing delimiter is skipped.
    match trees {
        [hash, bang, attribute, ..] if is_punct(hash, '#') && is_punct(bang, '!') && is_cfg(attribute) => Some(&[]),
        [hash, attribute, after @ ..] if is_punct(hash, '#') && is_cfg(attribute) => {
            Some(skip_conditional(after).unwrap_or_default())
        }
        [word, TokenTree::Ident(_), ..] if is_word(word, "fn") => Some(skip::<TraitItemFn>(trees).unwrap_or_default()),
        [word, bang, _, _, after @ ..] if is_word(word, "macro_rules") && is_punct(bang, '!') => Some(after),
        [TokenTree::Ident(name), bang, TokenTree::Group(_), after @ ..] if is_punct(bang, '!') => {
            let name = name.to_string();
            // `cfg_select!` and `cfg_if!` are the best known of many conditional macros with this prefix.
            (name.starts_with("cfg_") || QUOTING_MACROS.contains(&name.as_str())).then_some(after)
        }
        _ => None,
    }
}

/// Macros that do not evaluate their input.
const QUOTING_MACROS: [&str; 4] = ["stringify", "quote", "quote_spanned", "parse_quote"];

/// Skips the code that a `#[cfg]` applies to: a match arm, a statement or an element of a list.
fn skip_conditional(trees: &[TokenTree]) -> Option<&[TokenTree]> {
    let ends_element = |after: &&[TokenTree]| after.first().is_none_or(|next| is_punct(next, ','));
    let after = skip::<Arm>(trees)
        .or_else(|| skip::<Stmt>(trees))
        .or_else(|| skip::<FieldValue>(trees).filter(ends_element))
        .or_else(|| skip::<Expr>(trees).filter(ends_element))?;
    // In a macro's input, an `else` may hold the code for the other configurations.
    after.first().is_none_or(|next| !is_word(next, "else")).then_some(after)
}

/// Skips a `T` at the start of `trees`.
fn skip<T: Parse>(trees: &[TokenTree]) -> Option<&[TokenTree]> {
    let count_rest = |input: ParseStream<'_>| {
        input.parse::<T>()?;
        Ok(input.parse::<TokenStream>()?.into_iter().count())
    };
    let count = count_rest.parse2(trees.iter().cloned().collect()).ok()?;
    trees.get(trees.len().checked_sub(count)?..)
}

/// Splits `trees` after a statement such as `let Self { tenant, .. } = self;`, and lists the fields that it binds.
fn destructuring(trees: &[TokenTree]) -> Option<(Vec<Place>, &[TokenTree])> {
    let (_, pattern) = trees.split_first().filter(|(word, _)| is_word(word, "let"))?;
    let [name, fields @ TokenTree::Group(_), equals, value @ ..] = without_references(pattern) else { return None };
    if !is_punct(equals, '=') {
        return None;
    }
    let (place, after) = Place::split(without_references(value))?;
    let after = if method(after).is_some_and(|name| name == "clone") { &after[3..] } else { after };
    // Without an `else` or a block, the pattern is irrefutable, so it names a struct and not a variant.
    after.first().filter(|next| is_punct(next, ';'))?;
    let pat = Pat::parse_single.parse2([name, fields].into_iter().cloned().collect()).ok()?;
    Some((bound_fields(&pat, place), after))
}

/// Lists the parts of `place` that the irrefutable pattern `pat` binds.
fn bound_fields(pat: &Pat, place: Place) -> Vec<Place> {
    match pat {
        Pat::Wild(_) => Vec::new(),
        Pat::Struct(pat) if pat.path.get_ident().is_some() => {
            let fields = pat.fields.iter();
            let fields = fields.filter(|field| !field.attrs.iter().any(|attr| contains(attr.to_token_stream(), "cfg")));
            fields.flat_map(|field| bound_fields(&field.pat, place.join(field.member.clone()))).collect()
        }
        Pat::TupleStruct(pat) if pat.path.is_ident("Self") => {
            let fields = (0..).zip(pat.elems.iter().take_while(|pat| !matches!(pat, Pat::Rest(_))));
            let field = |index, pat: &Pat| place.join(Index { index, span: pat.span() }.into());
            fields.flat_map(|(index, pat)| bound_fields(pat, field(index, pat))).collect()
        }
        _ => vec![place],
    }
}

/// Determines how `place` is used from the tokens `after` it. Returns `None` for an assignment.
fn access(place: &Place, after: &[TokenTree]) -> Option<Access> {
    if let Some(name) = method(after) {
        return Some(Access::Method(name.clone()));
    }
    if is_assignment(after) {
        return None;
    }
    // `match self {`, `if let … = self {`, `let … = self else` or `*self == …`.
    let is_inspected = after.first().is_some_and(|next| is_group(next, Delimiter::Brace) || is_word(next, "else"))
        || ["==", "!="].iter().any(|comparison| operator(after).starts_with(comparison));
    Some(if is_inspected || !place.members.is_empty() { Access::Value } else { Access::Passed })
}

/// Returns the name of the method that is called at the start of `trees`.
fn method(trees: &[TokenTree]) -> Option<&Ident> {
    let [dot, TokenTree::Ident(name), after @ ..] = trees else { return None };
    let is_call = is_group(after.first()?, Delimiter::Parenthesis) || operator(after).starts_with("::");
    (is_punct(dot, '.') && is_call).then_some(name)
}

/// Returns whether the tokens `after` a place only write to it. The old value in `self.sent += 1` reaches neither the
/// result nor a side effect. This also covers the name of a field in tracing's macros, as in `info!(self.id = 7)`.
fn is_assignment(after: &[TokenTree]) -> bool {
    const OPERATORS: [&str; 11] = ["=", "+=", "-=", "*=", "/=", "%=", "&=", "|=", "^=", "<<=", ">>="];
    match after {
        [index, rest @ ..] if is_group(index, Delimiter::Bracket) => is_assignment(rest),
        [dot, TokenTree::Ident(_) | TokenTree::Literal(_), rest @ ..] if is_punct(dot, '.') => is_assignment(rest),
        _ => {
            let operator = operator(after);
            let is_any = |operators: &[&str]| operators.iter().any(|start| operator.starts_with(start));
            is_any(&OPERATORS) && !is_any(&["==", "=>"])
        }
    }
}

/// Returns whether `tree` is the left side of a statement such as `(self.a, self.b) = pair;`.
fn is_assigned_tuple(before: Option<&TokenTree>, tree: &TokenTree, after: &[TokenTree]) -> bool {
    let starts_statement = before.is_none_or(|before| is_punct(before, ';') || is_group(before, Delimiter::Brace));
    starts_statement && is_group(tree, Delimiter::Parenthesis) && is_assignment(after)
}

/// Returns the punctuation at the start of `trees`, up to the first space.
fn operator(trees: &[TokenTree]) -> String {
    let mut operator = String::new();
    for tree in trees {
        let TokenTree::Punct(punct) = tree else { break };
        operator.push(punct.as_char());
        if punct.spacing() == Spacing::Alone {
            break;
        }
    }
    operator
}

fn is_word(tree: &TokenTree, word: &str) -> bool {
    matches!(tree, TokenTree::Ident(ident) if ident == word)
}

fn is_group(tree: &TokenTree, delimiter: Delimiter) -> bool {
    matches!(tree, TokenTree::Group(group) if group.delimiter() == delimiter)
}
