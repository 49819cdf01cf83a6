//! Checks the documentation's links, test names, page list and error table.

mod links;

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

/// All files below `dir` with this `extension`, but for what git does not know.
fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            files.extend(self::files(&path, extension));
        } else if path.extension().is_some_and(|is| is == extension) {
            files.push(path);
        }
    }
    files
}

/// The tests that there are, as the documents name them: by file (a `main.rs` or `lib.rs` by its folder) and function.
fn tests(root: &Path) -> HashSet<String> {
    let mut tests = HashSet::new();
    for path in files(root, "rs") {
        let mut names = path.iter().rev().filter_map(|part| Path::new(part).file_stem()?.to_str());
        let file = names.find(|name| !["main", "lib", "src"].contains(name)).expect("a name");
        let mut is_test = false;
        for line in fs::read_to_string(&path).expect("text").lines().map(str::trim) {
            if line.starts_with("#[") {
                is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
            } else if let Some((_, function)) = line.split_once("fn ")
                && std::mem::take(&mut is_test)
            {
                let function = function.split(['(', '<']).next().expect("a name");
                tests.insert(format!("{file}::{function}"));
            }
        }
    }
    // A macro makes a test of each of these scenarios on every store.
    tests.extend(read("tests/callers/suite/main.rs").split([' ', ',']).map(str::to_owned));
    tests
}

#[test]
fn each_test_cited_in_the_verification_page_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let tests = tests(root);
    let text = fs::read_to_string(root.join("docs/decisions/verification.md")).expect("the test index");
    let is_name = |word: &&str| {
        word.split_once("::").is_some_and(|(file, test)| {
            let plain = |part: &str| part.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_');
            plain(file) && plain(test) && test.contains('_')
        })
    };
    let named: Vec<&str> = text.split('`').filter(is_name).collect();
    assert_ne!(named, [""; 0]);
    let missing: Vec<&&str> = named.iter().filter(|name| !tests.contains(**name)).collect();
    assert!(missing.is_empty(), "no such test: {missing:#?}");
}

/// `src/manual/links.html` derives module names from file names.
#[test]
fn every_page_has_a_rustdoc_module_of_the_same_name() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let manual = fs::read_to_string(root.join("src/manual.rs")).expect("text");
    let docs = root.join("docs");
    for page in files(&docs, "md").iter().filter(|page| page.parent() == Some(&docs)) {
        let name = page.file_stem().expect("a name").to_string_lossy();
        let declaration = format!("page!({}, \"{name}.md\"", name.replace('-', "_"));
        assert!(manual.contains(&declaration), "src/manual.rs lacks {declaration})");
        assert!(
            read("src/front.md").contains(&format!("(manual::{})", name.replace('-', "_"))),
            "src/front.md lacks {name}"
        );
    }
}

/// The names at the facade's root: of its modules, and of what it exports.
fn root_names(library: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let modules =
        library.lines().filter_map(|line| line.strip_prefix("pub mod ")).filter(|name| !name.starts_with("__"));
    let exports = library.split("\npub use ").skip(1).filter_map(|rest| rest.split(';').next()).flat_map(|export| {
        let (_, names) = export.split_once(" as ").or_else(|| export.split_once("::")).expect("of a crate");
        names.split(|c: char| !is_word(c)).filter(|name| !name.is_empty())
    });
    modules.map(|name| name.trim_end_matches([' ', '{', ';'])).chain(exports).collect()
}

#[test]
fn each_name_at_the_root_is_shown_in_the_readme_a_guide_or_an_example() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |path: &Path| fs::read_to_string(path).expect("text");
    let library = read(&root.join("src/lib.rs"));
    let names: HashSet<&str> = root_names(&library).into_iter().collect();
    assert!(names.contains("Engine"), "{names:?}");
    let shown: String = files(&root.join("src"), "md")
        .iter()
        .chain(&files(&root.join("examples"), "rs"))
        .chain(&files(&root.join("docs"), "md"))
        .chain(&[root.join("README.md")])
        .map(|path| read(path))
        .collect();
    let words: HashSet<&str> = shown.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
    let hidden: Vec<_> = names.iter().filter(|name| !words.contains(**name)).collect();
    assert!(hidden.is_empty(), "{hidden:?}");
}

#[test]
fn the_guides_table_of_errors_is_true() {
    use idem::ErrorKind::*;
    use idem::store::StoreErrorKind::{Ambiguous, Unavailable};
    let guide = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/errors.md")).expect("text");
    let kinds = [
        InFlight,
        Mismatch,
        InvalidKey,
        UnknownOutcome,
        Exhausted,
        LeaseLost,
        Store(Unavailable),
        Store(Ambiguous),
        ShutDown,
        NotDurable,
        Unrecorded,
        ResultNotKept,
        Undecodable,
        Corrupt,
        Constraint,
        NoEngine,
        Config,
    ];
    let yes = |is: bool| if is { "yes" } else { "no" };
    for kind in kinds {
        let name = format!("{kind:?}");
        let name = name.split('(').next().unwrap_or_default();
        let status = kind.status();
        let retry = yes(kind.is_retryable());
        let ran = yes(kind.may_have_run());
        let row = format!("| `{name}` | {status} | {retry} | {ran} |");
        assert!(guide.contains(&row), "{row}");
    }
}

/// Removes formatting, comments and visibility.
fn normalized(code: &str) -> String {
    let code = code.replace("pub(crate) ", "");
    let code = code.lines().map(|line| line.split("// ").next().unwrap_or_default());
    code.flat_map(str::chars).filter(|c| !c.is_whitespace() && *c != ',').collect()
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("text")
}

#[test]
fn the_manuals_payments_are_the_ones_that_are_tested() {
    let tested = normalized(&read("tests/examples/checkout/manual/payments.rs"));
    for (page, start, end) in [
        ("docs/http.md", "fnfor_payments", "}"),
        ("docs/http.md", "implIntoResponseforPayError", "}}}"),
        ("docs/queues.md", "Rules::new().permanent(|error|matches!(errorPayError::Declined", "Unreachable"),
    ] {
        let text = normalized(&read(page));
        let shown = text.find(start).and_then(|at| text[at..].split_inclusive(end).next());
        assert!(shown.is_some_and(|shown| tested.contains(shown)), "{page}: {shown:?}");
    }
}

/// A reader copies this listing, so it may not leave out a step.
#[test]
fn the_manual_quotes_the_whole_payment() {
    let source = normalized(&read("examples/payment/pay.rs"));
    let (_, functions) = source.split_once("implPayments{").expect("an impl block");
    let functions = functions.strip_suffix('}').expect("its end");
    assert!(listings("docs/payments.md").iter().any(|listing| normalized(listing).contains(functions)));
}

/// Returns the listings of `page` that are not doctests.
fn listings(page: &str) -> Vec<String> {
    let text = read(page);
    text.split("```rust,ignore\n").skip(1).filter_map(|rest| rest.split("```").next()).map(str::to_owned).collect()
}

/// The pages that quote examples, and the directories of those examples.
const QUOTING: [(&str, &[&str]); 6] = [
    ("docs/jobs.md", &["recipes", "scheduled_job"]),
    ("docs/payments.md", &["payment"]),
    ("docs/recipes.md", &["recipes"]),
    ("docs/webhooks.md", &["recipes"]),
    ("examples/recipes/README.md", &["recipes"]),
    ("examples/scheduled_job/README.md", &["scheduled_job"]),
];

#[test]
fn the_pages_of_the_recipes_quote_their_examples() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    for (page, directories) in QUOTING {
        let paths = directories.iter().flat_map(|directory| files(&examples.join(directory), "rs"));
        let sources: Vec<_> = paths.map(|path| normalized(&read(path))).collect();
        let mut listings = listings(page);
        // `never_retried`, its `disconnects` and the queued webhook's `formats` have the originals of these.
        let starts = ["use idem::{OnOutage,", "async fn webhook(", "async fn receive_with_id("];
        listings.retain(|code| !starts.iter().any(|start| code.starts_with(start)));
        assert!(!listings.is_empty(), "{page} has no listing");
        // A listing can quote several functions, which blank lines separate.
        for quote in listings.iter().flat_map(|listing| listing.split("\n\n")) {
            assert!(sources.iter().any(|source| source.contains(&normalized(quote))), "{page} misquotes:\n{quote}");
        }
    }
}

/// A reader copies these listings whole, so none may leave out a part of its file.
#[test]
fn the_short_recipes_and_the_scheduled_job_are_quoted_whole() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let quotes = QUOTING.map(|(page, _)| listings(page)).concat();
    let mut paths = files(&examples.join("recipes"), "rs");
    paths.retain(|path| !path.starts_with(examples.join("recipes/stubs")));
    // The manual shows a part of the two long recipes, and tells its reader to copy their files.
    paths.retain(|path| !["main.rs", "encrypted.rs", "long_job.rs"].iter().any(|name| path.ends_with(name)));
    paths.extend(["job.rs", "variants/exclusive.rs"].map(|file| examples.join("scheduled_job").join(file)));
    for path in paths {
        let source = normalized(&read(&path));
        assert!(quotes.iter().any(|quote| normalized(quote) == source), "{} differs from its page", path.display());
    }
}
