//! Conformance scenarios for identities that a database may take for equal.

use crate::identity::Identity;
use crate::key::Key;
use crate::protocol::ClaimReply;
use crate::store::Store;

use super::intent::Intent;

pub(super) async fn similar_identities_have_their_own_records(store: &impl Store) {
    let run_id = rand::random::<u64>();
    let keyed = |suffix: &str| Intent::of(&format!("{run_id}{suffix}"));
    let named = |name: &'static str, scope: &str| {
        let scope = Key::of(scope).expect("the scope is not blank");
        let key = Key::of(&run_id).expect("a number is not blank");
        Intent { identity: Identity::new(name, Some(&scope), &key), ..Intent::new() }
    };
    let collation = "the key column needs a binary collation";
    for (first, second, difference, advice) in [
        (keyed("a"), keyed("A"), "case", collation),
        (keyed("e"), keyed("\u{e9}"), "an accent", collation),
        (keyed("\u{f1}"), keyed("n\u{303}"), "Unicode normalization", collation),
        (keyed("\u{1f600}"), keyed("\u{1f601}"), "an emoji", "the key column must hold any UTF-8"),
        (Intent::longest(run_id, '1'), Intent::longest(run_id, '2'), "byte 200", "the key column is too short"),
        (named("conformance", "a"), named("conformance", "b"), "their scope", "use all of `Identity::text`"),
        (named("conformance.a", "c"), named("conformance.b", "c"), "their operation", "use all of `Identity::text`"),
    ] {
        for intent in [first, second] {
            let reply = store.claim(&intent.claim()).await;
            assert!(
                matches!(reply, Ok(ClaimReply::Acquired(grant)) if grant.attempt == 1),
                "identities that differ only in {difference} must have separate records, or one key receives another's \
                 result: {advice}. The claim got {reply:?}"
            );
        }
    }
}
