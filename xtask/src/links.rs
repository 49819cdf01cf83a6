//! Follows the manual's links in a rustdoc build. That takes a browser, because a script rewrites those between pages.

use std::path::Path;
use std::{fs, io};

use test_support::chromium;

use crate::cargo::Outcome;
use crate::error::Error;
use crate::setup;

/// Checks the front page, the attribute, `idem::store` and the manual. `root` is the directory of the front page.
pub(crate) fn check(root: &Path) -> Result<Outcome, Error> {
    setup::chromium()?;
    let dead = dead_links(root).map_err(|source| Error::Run { program: "the check of the links".into(), source })?;
    Ok(if dead.is_empty() { Outcome::Passed } else { Outcome::Failed(dead.join("\n")) })
}

fn dead_links(root: &Path) -> io::Result<Vec<String>> {
    let mut pages = vec![root.join("index.html"), root.join("attr.idempotent.html"), root.join("store/index.html")];
    for entry in fs::read_dir(root.join("manual"))? {
        let path = entry?.path();
        if path.is_dir() {
            pages.push(path.join("index.html"));
        }
    }
    let mut dead = Vec::new();
    for page in pages {
        let links = relative_links(&page)?;
        if links.is_empty() {
            dead.push(format!("{} has no links, so it may not have loaded", page.display()));
        }
        for link in links.iter().filter(|link| !resolves(&page, link)) {
            dead.push(format!("{} has a dead link to {link}", page.display()));
        }
    }
    Ok(dead)
}

/// Returns the relative links in the text of `page`, after its scripts have run.
fn relative_links(page: &Path) -> io::Result<Vec<String>> {
    let url = format!("file://{}", page.display());
    let html = chromium::visit(&url, &["--dump-dom"]).map_err(io::Error::other)?;
    let (_, text) = html.split_once("<div class=\"docblock\">").unwrap_or_default();
    let links = text.split("<a href=\"").skip(1).filter_map(|rest| rest.split('"').next());
    Ok(links.filter(|link| !link.contains("://")).map(str::to_owned).collect())
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    fs::read_to_string(target).is_ok_and(|html| anchor.is_empty() || html.contains(&format!(" id=\"{anchor}\"")))
}
