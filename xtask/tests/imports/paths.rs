//! Collects the paths that appear in a module.

use proc_macro2::{TokenStream, TokenTree};
use syn::ext::IdentExt;
use syn::visit::{self, Visit};
use syn::{Attribute, Ident, Item, Meta, UseTree};

/// The segments of a path, as written in the source.
pub(crate) type Mention = Vec<String>;

pub(crate) fn plain(ident: &Ident) -> String {
    ident.unraw().to_string()
}

/// Returns all paths in `items`, except those in tests and in submodules.
pub(crate) fn mentions(items: &[Item]) -> Vec<Mention> {
    let mut found = Found(Vec::new());
    for item in items.iter().filter(|item| !matches!(item, Item::Mod(_))) {
        found.visit_item(item);
    }
    found.0
}

struct Found(Vec<Mention>);

impl<'ast> Visit<'ast> for Found {
    fn visit_item(&mut self, item: &'ast Item) {
        if !is_test(item) {
            visit::visit_item(self, item);
        }
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        leaves(&item.tree, &mut Vec::new(), &mut |path, _| self.0.push(path));
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        // `::name` is another crate.
        if path.leading_colon.is_none() {
            self.0.push(path.segments.iter().map(|segment| plain(&segment.ident)).collect());
        }
        visit::visit_path(self, path);
    }

    /// Scans the macro's input as tokens, because it has not been parsed into a syntax tree.
    fn visit_macro(&mut self, of: &'ast syn::Macro) {
        self.visit_path(&of.path);
        self.in_tokens(of.tokens.clone());
    }
}

impl Found {
    fn in_tokens(&mut self, tokens: TokenStream) {
        let mut path = Mention::new();
        let mut colons = 0;
        for token in tokens {
            match token {
                TokenTree::Punct(punct) if punct.as_char() == ':' => colons += 1,
                TokenTree::Ident(ident) => {
                    if colons != 2 {
                        self.0.push(std::mem::take(&mut path));
                    }
                    path.push(plain(&ident));
                    colons = 0;
                }
                other => {
                    self.0.push(std::mem::take(&mut path));
                    colons = 0;
                    if let TokenTree::Group(group) = other {
                        self.in_tokens(group.stream());
                    }
                }
            }
        }
        self.0.push(path);
        self.0.retain(|path| !path.is_empty());
    }
}

/// Calls `then` with each path of a `use` declaration and the name that it imports, which is `None` for a glob.
pub(crate) fn leaves(tree: &UseTree, before: &mut Mention, then: &mut dyn FnMut(Mention, Option<String>)) {
    let with = |ident: &Ident| {
        // `use a::{self}` imports `a`.
        let is_self = ident == "self" && !before.is_empty();
        before.iter().cloned().chain((!is_self).then(|| plain(ident))).collect::<Mention>()
    };
    match tree {
        UseTree::Path(path) => {
            before.push(plain(&path.ident));
            leaves(&path.tree, before, then);
            before.pop();
        }
        UseTree::Name(name) => {
            let path = with(&name.ident);
            let name = path.last().cloned();
            then(path, name);
        }
        UseTree::Rename(rename) => then(with(&rename.ident), Some(plain(&rename.rename))),
        UseTree::Glob(_) => then(before.clone(), None),
        UseTree::Group(group) => group.items.iter().for_each(|tree| leaves(tree, before, then)),
    }
}

/// Returns whether an item is compiled only for tests.
pub(crate) fn is_test(item: &Item) -> bool {
    let attrs: &[Attribute] = match item {
        Item::Const(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Macro(item) => &item.attrs,
        Item::Mod(item) => &item.attrs,
        Item::Static(item) => &item.attrs,
        Item::Struct(item) => &item.attrs,
        Item::Trait(item) => &item.attrs,
        Item::Type(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => &[],
    };
    attrs.iter().any(|attr| match &attr.meta {
        Meta::Path(path) => path.is_ident("test"),
        Meta::List(list) => {
            // This matches `test` and `all(test, …)`, but not `not(test)`.
            let condition = list.tokens.to_string();
            list.path.is_ident("cfg")
                && (condition == "test" || condition.starts_with("all (test") || condition.starts_with("all(test"))
        }
        Meta::NameValue(_) => false,
    })
}
