//! Finds identifiers in the attribute's expressions.
//!
//! The checks scan tokens instead of a syntax tree, because macro input cannot be parsed: `format!("{order_id}")`
//! mentions `order_id`. They are heuristics, which prefer accepting a bad key to rejecting a good one.

use proc_macro2::{Delimiter, Ident, Literal, Span, TokenStream, TokenTree};
use syn::ext::IdentExt;

/// Functions that return the current date or time.
pub(crate) const CLOCKS: [&str; 3] = ["now", "now_utc", "now_local"];
/// Other functions whose value differs on every call.
#[rustfmt::skip]
const VOLATILE: [&str; 12] = [
    "new_v4", "new_v7", "now_v1", "now_v6", "now_v7", "elapsed",
    "rand", "random", "rng", "thread_rng", "getrandom", "nanoid",
];

/// The identifiers of an expression in source order, including those in macro input.
#[derive(Default)]
pub(crate) struct Words {
    words: Vec<Word>,
    /// The literals in macro input, where `{name}` counts as a use of the variable.
    literals: Vec<Literal>,
}

/// An identifier or keyword, and its context.
struct Word {
    ident: Ident,
    /// `.word`: a field or a method, so not a variable.
    is_member: bool,
    /// `word(…)`, `word::<…>(…)` or `word!(…)`.
    is_called: bool,
    /// `word::…` or `…::word`.
    is_in_path: bool,
}

impl Words {
    pub(crate) fn new(tokens: TokenStream) -> Self {
        let mut words = Self::default();
        words.read(tokens, false);
        words
    }

    fn read(&mut self, tokens: TokenStream, in_macro: bool) {
        let trees: Vec<TokenTree> = tokens.into_iter().collect();
        for (index, tree) in trees.iter().enumerate() {
            let before = &trees[..index];
            let after = &trees[index + 1..];
            match tree {
                TokenTree::Group(group) => {
                    let is_input = matches!(before, [.., TokenTree::Ident(_), bang] if is_punct(bang, '!'));
                    self.read(group.stream(), in_macro || is_input);
                }
                TokenTree::Ident(ident) => self.words.push(Word {
                    ident: ident.clone(),
                    // A single dot precedes a member. Two dots form a range, as in `0..id`, where `id` is a variable.
                    is_member: before.iter().rev().take_while(|tree| is_punct(tree, '.')).count() == 1,
                    is_called: is_call(after),
                    is_in_path: before.iter().rev().take_while(|tree| is_punct(tree, ':')).count() == 2
                        || after.iter().take_while(|tree| is_punct(tree, ':')).count() == 2,
                }),
                TokenTree::Literal(literal) if in_macro => self.literals.push(literal.clone()),
                TokenTree::Literal(_) | TokenTree::Punct(_) => {}
            }
        }
    }

    /// Returns whether the expression uses the variable `name`.
    pub(crate) fn mentions(&self, name: &Ident) -> bool {
        self.words.iter().any(|word| word.ident == *name && !word.is_member)
            || self.capture(&name.unraw().to_string()).is_some()
    }

    /// Finds a format string that captures the variable `name`.
    pub(crate) fn capture(&self, name: &str) -> Option<Span> {
        self.literals.iter().find(|text| captures(&text.to_string(), name)).map(Literal::span)
    }

    /// Finds a function that returns a different value on every call.
    ///
    /// The first such call is preferred (`rng` in `rand::rng().random()`). Without one, this returns the last such path
    /// segment (`random` in `unwrap_or_else(rand::random)`).
    pub(crate) fn volatile(&self) -> Option<&Ident> {
        let volatile =
            || self.words.iter().filter(|word| VOLATILE.iter().chain(&CLOCKS).any(|name| word.ident == name));
        let word = volatile().find(|word| word.is_called).or_else(|| volatile().rfind(|word| word.is_in_path));
        word.map(|word| &word.ident)
    }

    /// Finds the first occurrence of `keyword`.
    pub(crate) fn keyword(&self, keyword: &str) -> Option<&Ident> {
        self.words.iter().map(|word| &word.ident).find(|ident| *ident == keyword)
    }
}

/// Returns whether the identifier `name` occurs anywhere in `tokens`.
pub(crate) fn contains(tokens: TokenStream, name: &str) -> bool {
    tokens.into_iter().any(|tree| match tree {
        TokenTree::Ident(ident) => ident == name,
        TokenTree::Group(group) => contains(group.stream(), name),
        TokenTree::Punct(_) | TokenTree::Literal(_) => false,
    })
}

/// Finds a recursive call in `body`: `name(…)` or, in a method, `self.name(…)` or `Self::name(…)`.
///
/// Returns `None` if the body declares items, because one of them could contain the call or shadow the function.
pub(crate) fn find_recursion(body: TokenStream, name: &Ident, is_method: bool) -> Option<Ident> {
    let has_items = ["fn", "use", "macro_rules"].iter().any(|word| contains(body.clone(), word));
    if has_items { None } else { find_recursive_call(body, name, is_method) }
}

fn find_recursive_call(tokens: TokenStream, name: &Ident, is_method: bool) -> Option<Ident> {
    let trees: Vec<TokenTree> = tokens.into_iter().collect();
    trees.iter().enumerate().find_map(|(index, tree)| match tree {
        TokenTree::Group(group) => find_recursive_call(group.stream(), name, is_method),
        TokenTree::Ident(ident) if ident == name && trees.get(index + 1).is_some_and(is_argument_list) => {
            let is_recursive = match &trees[..index] {
                [.., TokenTree::Ident(qualifier), dot] if is_punct(dot, '.') => is_method && qualifier == "self",
                [.., TokenTree::Ident(qualifier), _, colon] if is_punct(colon, ':') => is_method && qualifier == "Self",
                [.., before] if is_punct(before, '.') || is_punct(before, ':') => false,
                _ => !is_method,
            };
            is_recursive.then(|| ident.clone())
        }
        _ => None,
    })
}

/// Finds a use of `field`, such as `self.db`, and returns the span of its last name.
pub(crate) fn find_field(tokens: TokenStream, field: TokenStream) -> Option<Span> {
    let wanted = flatten(field);
    let trees = flatten(tokens);
    // `#[async_trait]` has renamed `self` in the body.
    let is_same =
        |((found, _), (wanted, _)): (&Flat, &Flat)| found == wanted || (found == "__self" && wanted == "self");
    let is_member = |index: usize| trees[..index].iter().rev().take_while(|(text, _)| text == ".").count() == 1;
    let mut windows = trees.windows(wanted.len()).enumerate();
    let (_, found) = windows.find(|(index, window)| window.iter().zip(&wanted).all(is_same) && !is_member(*index))?;
    found.last().map(|(_, span)| *span)
}

/// The text of a token, and its span.
type Flat = (String, Span);

/// Lists the tokens in order. A visible delimiter has an empty text.
fn flatten(tokens: TokenStream) -> Vec<Flat> {
    let flatten_tree = |tree| match tree {
        TokenTree::Group(group) => {
            let delimiter = (group.delimiter() != Delimiter::None).then(|| (String::new(), group.span()));
            delimiter.clone().into_iter().chain(flatten(group.stream())).chain(delimiter).collect()
        }
        leaf => vec![(leaf.to_string(), leaf.span())],
    };
    tokens.into_iter().flat_map(flatten_tree).collect()
}

fn is_argument_list(tree: &TokenTree) -> bool {
    matches!(tree, TokenTree::Group(group) if group.delimiter() == Delimiter::Parenthesis)
}

pub(crate) fn is_punct(tree: &TokenTree, char: char) -> bool {
    matches!(tree, TokenTree::Punct(punct) if punct.as_char() == char)
}

fn is_call(after: &[TokenTree]) -> bool {
    match after {
        [TokenTree::Group(group), ..] => group.delimiter() == Delimiter::Parenthesis,
        [bang, TokenTree::Group(_), ..] => is_punct(bang, '!'),
        [first, second, third, ..] => is_punct(first, ':') && is_punct(second, ':') && is_punct(third, '<'),
        _ => false,
    }
}

/// Returns whether the format string `text` captures `name`, as in `{name}` or `{name:…}`.
fn captures(text: &str, name: &str) -> bool {
    text.split('{').skip(1).any(|rest| {
        rest.strip_prefix(name).is_some_and(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proc_macro2::Span;

    fn words(expr: &str) -> Words {
        Words::new(expr.parse().unwrap())
    }

    #[test]
    fn variables_are_found_in_nested_expressions_and_format_strings() {
        let id = Ident::new("id", Span::call_site());
        for expr in [
            "id",
            "&id",
            "(1, (id.clone(), 2))",
            "id.0",
            "0..id",
            "f(&[id])",
            "format!(\"{}\", id)",
            "format!(\"{id}\")",
            "format!(\"order-{id:?}\")",
            "concat(format!(\"{}\", format!(\"{id}\")))",
        ] {
            assert!(words(expr).mentions(&id), "{expr}");
        }
        for expr in
            ["1", "x.id", "x.id()", "ids", "\"id\"", "\"order-{id}\"", "format!(\"{ids}\")", "format!(\"id\")", "N"]
        {
            assert!(!words(expr).mentions(&id), "{expr}");
        }
    }

    #[test]
    fn calls_of_the_function_itself_are_found_and_no_others() {
        let name = Ident::new("ship", Span::call_site());
        let calls = |body: &str, is_method| find_recursion(body.parse().unwrap(), &name, is_method).is_some();
        for body in ["ship(1).await", "Ok(1 + Box::pin(ship(id)).await?)", "join!(ship(1), ship(2))"] {
            assert!(calls(body, false), "{body}");
            assert!(!calls(body, true), "{body}");
        }
        for body in ["self.ship(1).await", "Box::pin(Self::ship(1)).await"] {
            assert!(calls(body, true), "{body}");
            assert!(!calls(body, false), "{body}");
        }
        for body in [
            "order.ship(1).await",
            "self.0.ship(1).await",
            "self.orders.ship(1).await",
            "gateway::ship(1).await",
            "Gateway::ship(1).await",
            "use gateway::ship; ship(1).await",
            "fn boxed() -> Boxed { Box::pin(ship(1)) } boxed().await",
            "shipped(ship)",
        ] {
            assert!(!calls(body, false) && !calls(body, true), "{body}");
        }
    }

    #[test]
    fn raw_names_are_mentioned_in_texts_without_their_prefix() {
        let ident = Ident::new_raw("type", Span::call_site());
        assert!(words("r#type").mentions(&ident));
        assert!(words("format!(\"{type}\")").mentions(&ident));
    }

    #[test]
    fn volatile_values_are_found_and_variables_left_alone() {
        for (expr, expected) in [
            ("Uuid::new_v4()", "new_v4"),
            ("(id, Utc::now(), Uuid::now_v7())", "now"),
            ("format!(\"{id}-{}\", Uuid::new_v4())", "new_v4"),
            ("id.unwrap_or_else(Uuid::new_v4)", "new_v4"),
            ("id.unwrap_or_else(rand::random)", "random"),
            ("rand::rng().random::<u64>()", "rng"),
            ("rand::random::<u64>()", "random"),
            ("start.elapsed()", "elapsed"),
            ("nanoid!()", "nanoid"),
        ] {
            assert_eq!(words(expr).volatile().map(ToString::to_string).as_deref(), Some(expected), "{expr}");
        }
        for expr in ["now", "(now, rng.id)", "order.now", "Slot { now: id }", "known()", "renew_v4()"] {
            assert!(words(expr).volatile().is_none(), "{expr}");
        }
    }
}
