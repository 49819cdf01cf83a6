//! Compares results by the paths of their fields, so that neither order nor random values matter.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::mem::discriminant;

use idem_core::macros::json_value;
use idem_core::observer::Reread;
use serde_json::Value;

/// The segment of a path that stands for every element of an array.
const ELEMENT: &str = "[]";

type Path = Vec<String>;
/// A segment of a path, with its index.
type Name<'a> = (usize, &'a String);

/// The values at each path of a result. Arrays and objects are empty, because their contents have longer paths.
#[derive(Default)]
struct Fields(BTreeMap<Path, Vec<Value>>);

impl Fields {
    fn of(json: impl AsRef<[u8]>) -> Self {
        let mut fields = Self::default();
        fields.insert(Path::new(), json_value(json.as_ref()).unwrap_or_default());
        fields
    }

    fn insert(&mut self, path: Path, mut value: Value) {
        let child = |segment: &str| [&path[..], &[segment.to_owned()]].concat();
        match &mut value {
            Value::Array(elements) => elements.drain(..).for_each(|element| self.insert(child(ELEMENT), element)),
            Value::Object(members) => {
                std::mem::take(members).into_iter().for_each(|(name, member)| self.insert(child(&name), member));
            }
            _ => {}
        }
        self.0.entry(path).or_default().push(value);
    }

    /// Returns the values at `path` that are not null.
    fn at(&self, path: &[String]) -> impl Iterator<Item = &Value> {
        self.0.get(path).into_iter().flatten().filter(|value| !value.is_null())
    }

    fn names(&self) -> impl Iterator<Item = Name<'_>> {
        self.0.keys().filter_map(|path| path.iter().enumerate().next_back())
    }

    fn texts_at(&self, path: &[String]) -> BTreeSet<&str> {
        self.at(path).filter_map(Value::as_str).collect()
    }
}

/// Describes the fields that have a value in the stored result, but are absent or null in its replay.
pub(super) fn lost(Reread { input, outputs: [output, _] }: &Reread) -> Option<String> {
    let (stored, replayed) = (Fields::of(input), Fields::of(output));
    describe(stored.0.keys().filter(|path| replayed.at(path).count() < stored.at(path).count()))
}

/// Describes the fields that are null in the stored result, and absent from its replay.
pub(super) fn vanished(Reread { input, outputs: [output, _] }: &Reread) -> Option<String> {
    let (stored, replayed) = (Fields::of(input), Fields::of(output));
    describe(stored.0.keys().filter(|path| !replayed.0.contains_key(*path)))
}

/// Describes the fields whose unit variant is replayed as another, as a renamed one is with `#[serde(other)]`.
///
/// JSON has such a variant as a string, so this compares the strings that could be a name, unless their encoding is
/// random.
pub(super) fn other_variant(Reread { input, outputs }: &Reread) -> Option<String> {
    let (stored, [replayed, again]) = (Fields::of(input), outputs.each_ref().map(Fields::of));
    let is_name = |text: &&str| {
        text.starts_with(char::is_alphabetic)
            && text.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.'))
    };
    describe(stored.0.keys().filter(|path| {
        let texts = replayed.texts_at(path);
        texts == again.texts_at(path) && stored.texts_at(path).difference(&texts).any(is_name)
    }))
}

/// Describes the fields of `today` that none of the `recorded` results has with the same JSON type.
pub(super) fn gained<'a>(today: &str, recorded: impl Iterator<Item = &'a str>) -> Option<String> {
    let (today, recorded) = (Fields::of(today), recorded.map(Fields::of).collect::<Vec<_>>());
    let replaced = replaced_keys(&today.names().collect(), &recorded.iter().flat_map(Fields::names).collect());
    let shape = |fields: &Fields| {
        let mut shape = HashSet::new();
        for (path, values) in &fields.0 {
            let segment =
                |name: Name<'_>| if is_id(name.1) || replaced.contains(&name) { "*".into() } else { name.1.clone() };
            let path: Path = path.iter().enumerate().map(segment).collect();
            shape.extend(values.iter().map(|value| (path.clone(), discriminant(value))));
        }
        shape
    };
    let known: HashSet<_> = recorded.iter().flat_map(shape).collect();
    describe(shape(&today).difference(&known).map(|(path, _)| path))
}

/// Returns the names that only one side has, if the other side has a similar one in their place.
///
/// The recorded names have survived their replay, so these are no renamed fields, but a map's keys, such as `ch_123`.
/// The IDs of one generator contain a counter, or are long and of one length.
fn replaced_keys<'a>(today: &HashSet<Name<'a>>, recorded: &HashSet<Name<'a>>) -> HashSet<Name<'a>> {
    let has_digit = |name: &str| name.contains(|c: char| c.is_ascii_digit());
    let are_ids =
        |new: &str, old: &str| (has_digit(new) && has_digit(old)) || (new.len() == old.len() && new.len() >= 12);
    let pairs = today.difference(recorded).flat_map(|new| recorded.difference(today).map(move |old| [*new, *old]));
    pairs.filter(|[new, old]| new.0 == old.0 && are_ids(new.1, old.1)).flatten().collect()
}

/// Describes the fields that have one JSON type in `recorded` and another in `today`.
pub(super) fn retyped(recorded: &str, today: &str) -> Option<String> {
    let (recorded, today) = (Fields::of(recorded), Fields::of(today));
    let kind = |fields: &Fields, path| fields.at(path).next().map(discriminant);
    describe(
        recorded.0.keys().filter(|path| kind(&recorded, path).zip(kind(&today, path)).is_some_and(|(a, b)| a != b)),
    )
}

/// Returns whether `name` must be a map's key instead of a field, as a number, a date or a UUID is.
fn is_id(name: &str) -> bool {
    let digits = name.replace('-', "");
    name.starts_with(|c: char| c.is_ascii_digit())
        || (digits.len() == 32 && digits.chars().all(|c| c.is_ascii_hexdigit()))
}

/// Names the outermost of `paths`, or returns `None` if there are none.
fn describe<'a>(paths: impl Iterator<Item = &'a Path>) -> Option<String> {
    let paths: BTreeSet<_> = paths.collect();
    let outermost = paths.iter().filter(|path| !paths.iter().any(|outer| outer != *path && path.starts_with(outer)));
    let names: Vec<_> = outermost
        .map(|path| {
            if path.is_empty() {
                return "the result".into();
            }
            format!("the field `{}`", path.join(".").replace(".[]", ELEMENT))
        })
        .collect();
    (!names.is_empty()).then(|| names.join(" and "))
}
