//! Builds each variant of the payment example by applying the diffs on its page, so that the tests run what it says.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

const EXAMPLE: &str = "../../examples/payment";
const MODULES: [&str; 4] = ["db", "job", "pay", "service"];
const SCHEMA: &str = "schema.sql";

/// The mistake that the tests must find: `charge` has `recover`, but its body does not ask the provider.
const ONLY_RECOVER: &str = "pay.rs
-        if let Some(receipt) = self.find_charge(order, row.cents).await? {
-            return Ok(receipt);
-        }
";

fn main() {
    let page = read(EXAMPLE, "README.md");
    let with_lookup = [&MODULES[..], &["lookup"]].concat();
    write("plain", EXAMPLE, &with_lookup, []);
    write("tenants", EXAMPLE, &with_lookup, hunks(&page, "Tenants"));
    write("without_tx", EXAMPLE, &with_lookup, hunks(&page, "Orders in another database"));
    write("without_lookup", EXAMPLE, &MODULES, hunks(&page, "A provider without a lookup"));
    write("only_recover", EXAMPLE, &with_lookup, [ONLY_RECOVER]);
    // The example's files at commit b586ce17, unchanged.
    write("previous", "0.3.0", &MODULES, []);
}

/// Writes the schema and the `modules` in `source` as one file, after applying `hunks`.
fn write<'a>(variant: &str, source: &str, modules: &[&str], hunks: impl IntoIterator<Item = &'a str>) {
    let names = modules.iter().map(|module| format!("{module}.rs")).chain([SCHEMA.to_owned()]);
    let mut files: BTreeMap<_, _> = names.map(|name| (name.clone(), read(source, &name))).collect();
    for hunk in hunks {
        apply(hunk, &mut files);
    }
    let mut code = format!("pub(crate) const SCHEMA: &str = {:?};\n", files[SCHEMA]);
    for module in modules {
        writeln!(code, "pub(crate) mod {module} {{\n{}}}", files[&format!("{module}.rs")]).expect("a string");
    }
    let directory = env::var_os("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&directory).join(format!("{variant}.rs")), code).expect("a writable directory");
}

fn read(directory: &str, file: &str) -> String {
    let path = format!("{directory}/{file}");
    println!("cargo::rerun-if-changed={path}");
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the hunks of the section `heading`. Each starts with the name of its file.
fn hunks<'a>(page: &'a str, heading: &str) -> impl Iterator<Item = &'a str> {
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    let section = section.unwrap_or_else(|| panic!("the page has no section {heading:?}"));
    let diffs = section.split("```").filter_map(|block| block.strip_prefix("diff\n"));
    diffs.flat_map(|diff| diff.split("@@ ").skip(1))
}

fn apply(hunk: &str, files: &mut BTreeMap<String, String>) {
    let (name, lines) = hunk.split_once('\n').expect("a file name");
    let without = |mark| -> String {
        lines.split_inclusive('\n').filter(|line| !line.starts_with(mark)).map(|line| &line[1..]).collect()
    };
    let (old, new) = (without('+'), without('-'));
    let file = files.get_mut(name).unwrap_or_else(|| panic!("the example has no file {name}"));
    assert_eq!(file.matches(&old).count(), 1, "{name} must have this text exactly once:\n{old}");
    *file = file.replace(&old, &new);
}
