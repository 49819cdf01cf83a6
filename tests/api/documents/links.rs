//! Checks the links as a reader of the repository follows them. `release-check --only all-docs` follows them in rustdoc.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{files, read};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Returns the link definitions of `text`, which are lines of the form `[label]: target`.
fn definitions(text: &str) -> BTreeMap<&str, &str> {
    text.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: ")).collect()
}

/// Returns the labels of the links of the form `[text][label]`, outside of code blocks.
fn labels(text: &str) -> BTreeSet<&str> {
    let prose = text.split("```").step_by(2);
    prose.flat_map(|part| part.split("][").skip(1)).filter_map(|rest| rest.split(']').next()).collect()
}

/// Returns `true` if `text`, which is Markdown or Rust, has a heading with this anchor.
fn has_anchor(text: &str, anchor: &str) -> bool {
    let lines = text.lines().map(|line| line.trim_start_matches([' ', '/', '!']));
    lines.filter(|line| line.starts_with('#')).any(|heading| {
        let mut slug = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        slug == anchor
    })
}

/// Returns `true` if the source file at `path` documents what the rustdoc `url` shows.
fn documents(path: &Path, url: &str) -> bool {
    let source = read(path);
    let declares = |kind: &str, name: &str| {
        [' ', '<', '(', ':', ';'].iter().any(|next| source.contains(&format!(" {kind} {name}{next}")))
    };
    let (page, anchor) = url.split_once('#').unwrap_or((url, ""));
    if let Some(method) = anchor.strip_prefix("method.") {
        return declares("fn", method);
    }
    let parts: Vec<_> = page.split(['/', '.']).collect();
    let has_item = match parts[..] {
        [.., module, "index", "html"] => {
            path.ends_with(format!("idem-{module}/src/lib.rs")) || path.file_stem().is_some_and(|stem| stem == module)
        }
        [.., "constant", name, "html"] => declares("const", name),
        [.., kind, name, "html"] => declares(kind, name),
        _ => false,
    };
    has_item && (anchor.is_empty() || has_anchor(&source, anchor))
}

#[test]
fn links_lead_to_existing_files_and_headings() {
    let mut dead = Vec::new();
    for path in files(Path::new(ROOT), "md") {
        let text = read(&path);
        assert!(!text.contains("docs.rs/idem"), "{} has a link that depends on publication", path.display());
        let is_rustdoc = path.starts_with(Path::new(ROOT).join("src"));
        let inline = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let defined = definitions(&text).into_values().filter(|link| !(is_rustdoc && link.contains(".html")));
        // URLs and rustdoc paths contain a colon.
        for link in inline.chain(defined).filter(|link| !link.contains(':') && link.contains(['.', '/', '#'])) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            if !(target.exists() && (anchor.is_empty() || has_anchor(&read(&target), anchor))) {
                dead.push(format!("{}: {link}", path.display()));
            }
        }
    }
    assert!(dead.is_empty(), "{dead:#?}");
}

#[test]
fn each_link_to_an_item_has_its_source_file_and_its_rustdoc_page() {
    let api = read("src/manual/api.md");
    let urls = definitions(&api);
    let mut unused = urls.clone();
    for page in files(&Path::new(ROOT).join("docs"), "md") {
        let text = read(&page);
        let sources = definitions(&text);
        let defined: BTreeSet<_> = sources.keys().copied().collect();
        assert_eq!(labels(&text), defined, "{} must define the labels that it uses", page.display());
        for (label, source) in sources {
            let url = urls.get(label).unwrap_or_else(|| panic!("src/manual/api.md must define [{label}]"));
            assert!(documents(&page.with_file_name(source), url), "{}: {source} lacks {url}", page.display());
            unused.remove(label);
        }
    }
    assert!(unused.is_empty(), "no page uses {unused:?}");
}
