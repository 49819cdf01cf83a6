//! Parses a crate into its modules, and resolves paths to them.

use std::collections::BTreeMap;
use std::path::Path;

use syn::{Expr, ExprLit, Item, ItemMod, Lit, UseTree};

use crate::paths::{self, Mention};

/// The path of a module from the crate root. The root's own path is empty.
pub(crate) type ModulePath = Vec<String>;

type Read<'a> = dyn Fn(&Path) -> Option<String> + 'a;

/// The maximum length of a chain of re-exports. A longer chain is assumed to be a cycle of `use` declarations, which
/// does not compile.
const MAX_ALIASES: usize = 20;

#[derive(Debug, Default)]
pub(crate) struct Crate {
    pub(crate) modules: BTreeMap<ModulePath, Module>,
}

#[derive(Debug, Default)]
pub(crate) struct Module {
    /// Every path in the module, except those in tests.
    pub(crate) mentions: Vec<Mention>,
    /// The module's imports by name. `globs` holds the paths of its `use …::*` declarations.
    names: BTreeMap<String, Mention>,
    globs: Vec<Mention>,
}

impl Crate {
    /// Reads `lib.rs` and all its modules. `read` returns the contents of a file, given its path relative to `src`.
    pub(crate) fn read(read: &Read<'_>) -> Self {
        let mut all = Self::default();
        all.add_file(read, ModulePath::new(), Path::new("lib.rs"), Path::new(""));
        assert!(!all.modules.is_empty(), "there is no lib.rs");
        all
    }

    /// Adds the module in `file`, whose submodules are in `dir`. Returns whether the file exists.
    fn add_file(&mut self, read: &Read<'_>, place: ModulePath, file: &Path, dir: &Path) -> bool {
        let Some(text) = read(file) else { return false };
        let parsed = syn::parse_file(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        self.add(read, place, &parsed.items, dir, &file.with_file_name(""));
        true
    }

    /// A `#[path]` is relative to `base`.
    fn add(&mut self, read: &Read<'_>, place: ModulePath, items: &[Item], dir: &Path, base: &Path) {
        let mut module = Module { mentions: paths::mentions(items), ..Module::default() };
        for item in items.iter().filter(|item| !paths::is_test(item)) {
            match item {
                Item::Use(item) => module.import(&item.tree, &mut Vec::new()),
                Item::Mod(item) => {
                    let name = paths::plain(&item.ident);
                    let inner = [&place[..], std::slice::from_ref(&name)].concat();
                    let dir = dir.join(&name);
                    let path = path_attribute(item).map(|path| base.join(path));
                    if let Some((_, items)) = &item.content {
                        let dir = path.unwrap_or(dir);
                        self.add(read, inner, items, &dir, &dir);
                        continue;
                    }
                    let files = [dir.with_extension("rs"), dir.join("mod.rs")];
                    let found = match path {
                        Some(file) => self.add_file(read, inner.clone(), &file, &file.with_file_name("")),
                        None => files.iter().any(|file| self.add_file(read, inner.clone(), file, &dir)),
                    };
                    assert!(found, "no file was found for module {}", inner.join("::"));
                }
                _ => {}
            }
        }
        self.modules.insert(place, module);
    }

    /// Resolves `path` in the module `from`, and returns the module that defines the item. Returns `None` for an item
    /// of another crate.
    pub(crate) fn lookup(&self, from: &ModulePath, path: &[String]) -> Option<ModulePath> {
        self.follow(from, path, MAX_ALIASES)
    }

    fn follow(&self, from: &ModulePath, path: &[String], aliases: usize) -> Option<ModulePath> {
        let mut at = from.clone();
        let mut is_relative = true;
        for (index, name) in path.iter().enumerate() {
            match name.as_str() {
                "crate" => at.clear(),
                "self" => {}
                "super" => drop(at.pop()),
                _ => {
                    let inner = [&at[..], std::slice::from_ref(name)].concat();
                    if self.modules.contains_key(&inner) {
                        at = inner;
                    } else {
                        let reexported = self.reexported(&at, &path[index..], aliases.checked_sub(1)?);
                        // Unless it is imported, the name is an item of this module. At the start of a path, it may
                        // also be another crate.
                        return reexported.or_else(|| (!is_relative).then_some(at));
                    }
                }
            }
            is_relative = false;
        }
        Some(at)
    }

    /// Follows the `use` declaration that imports the first segment of `rest` into the module `at`.
    fn reexported(&self, at: &ModulePath, rest: &[String], aliases: usize) -> Option<ModulePath> {
        let module = self.modules.get(at)?;
        if let Some(target) = module.names.get(&rest[0]) {
            // `use idem::…` refers to another crate, and must not be resolved to the import itself.
            let is_itself =
                target.first() == rest.first() && !self.modules.contains_key(&[&at[..], &target[..1]].concat());
            return if is_itself { None } else { self.follow(at, &[target, &rest[1..]].concat(), aliases) };
        }
        module.globs.iter().find_map(|glob| {
            let source = self.follow(at, glob, aliases)?;
            let inner = [&source[..], &rest[..1]].concat();
            if self.modules.contains_key(&inner) { Some(inner) } else { self.reexported(&source, rest, aliases) }
        })
    }
}

fn path_attribute(module: &ItemMod) -> Option<String> {
    let attribute = module.attrs.iter().find(|attribute| attribute.path().is_ident("path"))?;
    match &attribute.meta.require_name_value().ok()?.value {
        Expr::Lit(ExprLit { lit: Lit::Str(path), .. }) => Some(path.value()),
        _ => None,
    }
}

impl Module {
    fn import(&mut self, tree: &UseTree, before: &mut Mention) {
        paths::leaves(tree, before, &mut |path, name| match name {
            Some(name) => drop(self.names.insert(name, path)),
            None => self.globs.push(path),
        });
    }
}
