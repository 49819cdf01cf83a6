//! Finds import cycles between modules.

use std::collections::{BTreeMap, BTreeSet};

use crate::crates::{Crate, ModulePath};

/// Maps each pair of an importing and an imported module to a path that causes the dependency.
type Imports = BTreeMap<(String, String), String>;

/// Returns a description of each cycle, which lists its modules and then each dependency with the path that causes it.
pub(crate) fn cycles(of: &Crate) -> Vec<String> {
    let mut folders: BTreeMap<ModulePath, Imports> = BTreeMap::new();
    for (place, module) in &of.modules {
        for mention in &module.mentions {
            if let Some((folder, user, used)) = of.lookup(place, mention).and_then(|target| siblings(place, &target)) {
                folders.entry(folder).or_default().entry((user, used)).or_insert_with(|| mention.join("::"));
            }
        }
    }
    folders.iter().flat_map(|(folder, imports)| in_folder(folder, imports)).collect()
}

/// Returns the closest common ancestor of two modules, and its two children that lead to them. Returns `None` if one
/// module contains the other.
fn siblings(one: &ModulePath, other: &ModulePath) -> Option<(ModulePath, String, String)> {
    let shared = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    Some((one[..shared].to_vec(), one.get(shared)?.clone(), other.get(shared)?.clone()))
}

fn in_folder(folder: &ModulePath, imports: &Imports) -> Vec<String> {
    let reached: BTreeMap<&String, BTreeSet<&String>> =
        imports.keys().map(|(user, _)| (user, reached(imports, user))).collect();
    let mut cycles = BTreeSet::new();
    for (user, used) in &reached {
        // Collect the modules that this one depends on, and that also depend on it.
        let cycle: Vec<&String> =
            used.iter().copied().filter(|other| reached.get(other).is_some_and(|back| back.contains(user))).collect();
        if !cycle.is_empty() {
            cycles.insert(cycle);
        }
    }
    let full = |name: &String| [&folder[..], std::slice::from_ref(name)].concat().join("::");
    let describe = |cycle: Vec<&String>| {
        let names: Vec<_> = cycle.iter().map(|name| full(name)).collect();
        let inside = imports.iter().filter(|((user, used), _)| cycle.contains(&user) && cycle.contains(&used));
        let lines = inside.map(|((user, used), path)| format!("\n  {} -> {}: {path}", full(user), full(used)));
        names.join(", ") + &lines.collect::<String>()
    };
    cycles.into_iter().map(describe).collect()
}

fn reached<'a>(imports: &'a Imports, from: &'a String) -> BTreeSet<&'a String> {
    let mut reached = BTreeSet::new();
    let mut next = vec![from];
    while let Some(user) = next.pop() {
        let used = imports.keys().filter(|(who, _)| who == user).map(|(_, used)| used);
        next.extend(used.filter(|used| reached.insert(*used)));
    }
    reached
}
