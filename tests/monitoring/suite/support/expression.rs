//! Extracts the series that a Prometheus expression refers to.
//!
//! This is not a full parser. It recognizes names, matchers, quoted strings, `ignoring (…)`, `on (…)`, `by (…) (…)` and
//! `without (…) (…)`, which is all that the shipped files use.

use std::collections::BTreeSet;

/// A series that an expression queries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mention {
    pub(crate) name: String,
    /// The labels that it must have: those of its matchers, and those that it is grouped by.
    pub(crate) labels: BTreeSet<String>,
    /// The innermost aggregation around it.
    pub(crate) grouping: Grouping,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Grouping {
    By(BTreeSet<String>),
    Without(BTreeSet<String>),
}

/// The series of idem, and of its recording rules, that `expr` mentions.
pub(crate) fn mentions(expr: &str) -> Vec<Mention> {
    let mut found = Vec::new();
    collect(expr, &Grouping::Without(BTreeSet::new()), &mut found);
    found
}

fn collect(expr: &str, grouping: &Grouping, found: &mut Vec<Mention>) {
    let mut rest = expr;
    while let Some(first) = rest.chars().next() {
        if first == '"' {
            rest = &rest[quoted(rest)..];
        } else if is_name(first) && !first.is_ascii_digit() {
            let (name, behind) = rest.split_at(rest.find(|c| !is_name(c)).unwrap_or(rest.len()));
            let behind = behind.trim_start();
            rest = match name {
                "by" | "without" => {
                    let (labels, behind) = enclosed(behind, '(', ')');
                    let (inner, behind) = enclosed(behind.trim_start(), '(', ')');
                    let labels = labels.split(',').map(|label| label.trim().to_owned()).collect();
                    // If aggregations are nested, the outer one sees only the labels that the inner one retains.
                    collect(inner, &if name == "by" { Grouping::By(labels) } else { Grouping::Without(labels) }, found);
                    behind
                }
                // It requires no label, and `and` and `unless` keep all labels of their left side.
                "ignoring" => enclosed(behind, '(', ')').1,
                // The right side only filters, so it need not have the labels of the enclosing aggregation.
                "on" => return collect(enclosed(behind, '(', ')').1, &Grouping::Without(BTreeSet::new()), found),
                // Alternative names; the selector's other matchers are not checked.
                "__name__" => {
                    let names = behind.split('"').nth(1).expect("a matcher has a quoted value");
                    collect(names, grouping, found);
                    behind
                }
                "group_left" | "group_right" => {
                    panic!("this parser does not support `{name}`")
                }
                _ if name.starts_with("idem") => {
                    let (matchers, behind) =
                        if behind.starts_with('{') { enclosed(behind, '{', '}') } else { ("", behind) };
                    let mut labels: BTreeSet<_> = matched(matchers).collect();
                    if let Grouping::By(grouped) = grouping {
                        labels.extend(grouped.iter().cloned());
                    }
                    found.push(Mention { name: name.to_owned(), labels, grouping: grouping.clone() });
                    behind
                }
                _ => behind,
            };
        } else {
            rest = &rest[first.len_utf8()..];
        }
    }
}

/// Returns the label names in `matchers`, each of which precedes a `=` or a `!`.
fn matched(matchers: &str) -> impl Iterator<Item = String> {
    let mut labels = Vec::new();
    let mut rest = matchers;
    while let Some(at) = rest.find(['=', '!']) {
        labels.push(rest[..at].trim_matches(|c: char| c == ',' || c.is_whitespace()).to_owned());
        rest = &rest[at..];
        rest = &rest[rest.find('"').expect("a matcher has a quoted value")..];
        rest = &rest[quoted(rest)..];
    }
    labels.into_iter()
}

/// Returns the text between the opening delimiter at the start of `text` and its matching closing delimiter, and the
/// text that follows.
fn enclosed(text: &str, open: char, close: char) -> (&str, &str) {
    assert!(text.starts_with(open), "{open} is missing before {text}");
    let mut depth = 0;
    let mut at = 0;
    while let Some(c) = text[at..].chars().next() {
        if c == '"' {
            at += quoted(&text[at..]);
            continue;
        }
        depth += i32::from(c == open) - i32::from(c == close);
        if depth == 0 {
            return (&text[1..at], &text[at + 1..]);
        }
        at += c.len_utf8();
    }
    panic!("{close} is missing in {text}");
}

/// Returns the length of the quoted string at the start of `text`, including its quotes.
fn quoted(text: &str) -> usize {
    2 + text[1..].find('"').expect("quotes are closed")
}

fn is_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == ':'
}

#[cfg(test)]
mod tests {
    fn mention(name: &str, labels: &[&str]) -> (String, Vec<String>) {
        (name.into(), labels.iter().map(|label| (*label).to_owned()).collect())
    }

    fn mentions(expr: &str) -> Vec<(String, Vec<String>)> {
        super::mentions(expr).into_iter().map(|found| (found.name, Vec::from_iter(found.labels))).collect()
    }

    #[test]
    fn the_parser_assigns_matcher_and_grouping_labels_to_their_metrics() {
        let expr = r#"sum by (job, op) (rate(idem_a_total{kind!~"x|y}", job="z"}[5m])) / idem:b > 0.1"#;
        assert_eq!(mentions(expr), [mention("idem_a_total", &["job", "kind", "op"]), mention("idem:b", &[])]);
        let nested = "histogram_quantile(0.99, sum by (le) (rate(idem_c_bucket[1h])))";
        assert_eq!(mentions(nested), [mention("idem_c_bucket", &["le"])]);
        let inner = "max by (job) (sum by (job, op) (idem_d))";
        assert_eq!(mentions(inner), [mention("idem_d", &["job", "op"])]);
        assert_eq!(mentions("sum without (pod) (idem_e) unless on (job) 1"), [mention("idem_e", &[])]);
    }
}
