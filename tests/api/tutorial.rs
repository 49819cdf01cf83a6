//! Compares the tutorial's manifests with its programs. Doctests compile those programs, but with the workspace's
//! dependencies.

use std::collections::{BTreeMap, BTreeSet};

const TUTORIAL: &str = include_str!("../../docs/getting-started.md");
const WORKSPACE: &str = include_str!("../../Cargo.toml");

/// A text in a program, the dependency that provides it, and the feature that this needs.
const FEATURES: [(&str, &str, &str); 3] =
    [("idem::http", "idem-rs", "axum"), ("#[derive(", "serde", "derive"), ("#[tokio::main]", "tokio", "full")];

fn blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    let fenced = text.split("```").skip(1).step_by(2);
    fenced.filter(|block| block.starts_with(language)).filter_map(|block| Some(block.split_once('\n')?.1)).collect()
}

fn dependencies<'a>(manifest: &'a str, table: &str) -> BTreeMap<&'a str, &'a str> {
    let (_, rest) = manifest.split_once(table).expect("a table of dependencies");
    rest.lines().take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once(" = ")).collect()
}

/// Returns the part of a dependency's version that compatible releases share.
fn series(dependency: &str) -> Vec<&str> {
    let parts: Vec<_> = dependency.split('"').nth(1).expect("a version").split('.').collect();
    parts[..if parts[0] == "0" { 2 } else { 1 }].to_vec()
}

#[test]
fn each_step_has_a_complete_program_and_exactly_the_dependencies_that_it_uses() {
    let workspace = dependencies(WORKSPACE, "[workspace.dependencies]");
    let steps: Vec<_> = TUTORIAL.split("\n## ").filter(|section| section.contains("```rust")).collect();
    assert!(steps.len() >= 3);
    for step in steps {
        let title = step.lines().next().expect("a heading");
        let (&[manifest], &[program]) = (&blocks(step, "toml")[..], &blocks(step, "rust")[..]) else {
            panic!("{title}: expected one manifest and one program");
        };
        assert!(manifest.starts_with("[package]\nname = \"shop\"\nedition = \"2024\"\n"), "{title}");
        assert!(program.contains("async fn main()") && !program.contains("\n# "), "{title}");

        let mut declared = dependencies(manifest, "[dependencies]");
        for (_, name, feature) in FEATURES.iter().filter(|(text, ..)| program.contains(text)) {
            assert!(declared.get(name).is_none_or(|it| it.contains(&format!("\"{feature}\""))), "{title}: {feature}");
        }
        assert!(declared.remove("idem-rs").is_some(), "{title}");
        let paths = program.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
        let roots: BTreeSet<_> = paths.filter_map(|path| Some(path.split_once("::")?.0)).collect();
        let used = workspace.keys().filter(|name| roots.contains(&*name.replace('-', "_")));
        assert_eq!(declared.keys().collect::<Vec<_>>(), used.collect::<Vec<_>>(), "{title}");
        for (name, dependency) in declared {
            assert_eq!(series(dependency), series(workspace[name]), "{title}: {name}");
        }
    }
}
