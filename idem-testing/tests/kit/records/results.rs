//! Changes to results and stored errors.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};

use idem::{Error, ErrorKind, Policy, idempotent};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Program, Repository, Retry, assert_both_replay, assert_breaks, assert_replays};
use crate::bank::assert_fails;

const UNDECODABLE: Retry = Retry::Fails(ErrorKind::Undecodable);

macro_rules! returning {
    ($type:ty = $value:expr) => {
        program!([name = "pay", key = order] (order: u32 = 1) -> $type = $value)
    };
    ($value:expr, $($type:item),* $(,)?) => {{
        $(#[derive(Serialize, Deserialize)] $type)*
        returning!(Receipt = $value)
    }};
}

fn unique() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn receipt() -> Program {
    returning!(
        Receipt { id: unique(), tip: Some(5) },
        struct Receipt {
            id: u64,
            tip: Option<u32>,
        }
    )
}

fn with_number() -> Program {
    returning!(
        Receipt { number: 1, tip: Some(5) },
        struct Receipt {
            number: u64,
            tip: Option<u32>,
        }
    )
}

#[tokio::test(start_paused = true)]
async fn a_result_that_no_longer_decodes_fails_and_names_the_field() {
    let texts = ["`pay`", "`Undecodable` (500)", "lacks the field `number`", "#[serde(rename", "migrate"];
    assert_breaks(receipt(), with_number(), UNDECODABLE, &texts).await;
    assert_breaks(with_number(), receipt(), UNDECODABLE, &["lacks the field `id`"]).await;
    let required = returning!(
        Receipt { id: 1, tip: None, fee: 2 },
        struct Receipt {
            id: u64,
            tip: Option<u32>,
            fee: u8,
        }
    );
    assert_breaks(receipt(), required, UNDECODABLE, &["lacks the field `fee`", "#[serde(default)]"]).await;
    let retyped = returning!(
        Receipt { id: "1".into(), tip: None },
        struct Receipt {
            id: String,
            tip: Option<u32>,
        }
    );
    assert_breaks(receipt(), retyped, UNDECODABLE, &["The type of the field `id` has changed"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_field_that_a_replay_loses_fails() {
    let texts = ["`pay`", "without the stored value of the field `tip`.", "#[serde(rename"];
    let optional = returning!(
        Receipt { id: 1, bonus: Some(5) },
        struct Receipt {
            id: u64,
            bonus: Option<u32>,
        }
    );
    for changed in [
        optional,
        returning!(
            Receipt { id: 1, bonus: 5 },
            struct Receipt {
                id: u64,
                #[serde(default)]
                bonus: u32,
            }
        ),
        returning!(
            Receipt { id: 1 },
            struct Receipt {
                id: u64,
            }
        ),
    ] {
        assert_breaks(receipt(), changed, Retry::Replays, &texts).await;
    }
    assert_breaks(optional, receipt(), Retry::Replays, &["the field `bonus`"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_renamed_or_removed_option_fails_although_the_scenario_leaves_it_empty() {
    let old = returning!(
        Receipt { id: 1, tip: None },
        struct Receipt {
            id: u64,
            tip: Option<u32>,
        }
    );
    let renamed = returning!(
        Receipt { id: 1, fee: None },
        struct Receipt {
            id: u64,
            fee: Option<u32>,
        }
    );
    let removed = returning!(
        Receipt { id: 1 },
        struct Receipt {
            id: u64,
        }
    );
    for changed in [renamed, removed] {
        assert_breaks(old, changed, Retry::Replays, &["no longer has the field `tip`", "#[serde(rename"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn random_keys_of_a_map_need_no_new_lines_but_a_field_of_its_values_does() {
    fn charges<T>(value: impl Fn() -> T) -> BTreeMap<String, T> {
        let letters = format!("{:020}", unique()).bytes().map(|digit| char::from(digit + 17)).collect::<String>();
        [format!("ch_{}", u128::from(unique()).pow(5)), format!("cus_{letters}")].map(|key| (key, value())).into()
    }
    let old = returning!(
        Receipt { charges: charges(|| Charge { line1: 1 }) },
        struct Receipt {
            charges: BTreeMap<String, Charge>,
        },
        struct Charge {
            line1: u8,
        }
    );
    let new = returning!(
        Receipt { charges: charges(|| Charge { line1: 1, line2: None }) },
        struct Receipt {
            charges: BTreeMap<String, Charge>,
        },
        struct Charge {
            line1: u8,
            line2: Option<u8>,
        }
    );
    let repository = Repository::of(old).await;
    repository.run(false, old).await.unwrap();
    assert_fails(repository.run(false, new).await, "not recorded yet: the field `charges.*.line2` of `pay`");
}

#[tokio::test(start_paused = true)]
async fn a_short_name_is_no_id_although_it_replaces_one_of_the_same_length() {
    let keyed_old = returning!(BTreeMap<String, u8> = [("total".to_owned(), 1)].into());
    let keyed_new = returning!(BTreeMap<String, u8> = [("cents".to_owned(), 1)].into());
    assert_fails(Repository::of(keyed_old).await.run(false, keyed_new).await, "not recorded yet: the field `cents`");
}

#[tokio::test(start_paused = true)]
async fn a_field_that_only_some_elements_lose_fails() {
    let old = returning!(
        Receipt { lines: vec![Line { tax: Some(1), gift: false }, Line { tax: Some(2), gift: true }] },
        struct Receipt {
            lines: Vec<Line>,
        },
        struct Line {
            tax: Option<u32>,
            gift: bool,
        }
    );
    let new = returning!(
        Receipt { lines: Vec::new() },
        struct Receipt {
            lines: Vec<Line>,
        },
        struct Line {
            #[serde(deserialize_with = "unless_two")]
            tax: Option<u32>,
            gift: bool,
        }
    );
    assert_breaks(old, new, Retry::Replays, &["the field `lines[].tax`."]).await;
}

fn unless_two<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    Ok(Option::deserialize(deserializer)?.filter(|tax| *tax != 2))
}

#[tokio::test(start_paused = true)]
async fn a_renamed_variant_fails_even_if_a_catch_all_reads_it() {
    let paid = returning!(
        Receipt::Paid,
        enum Receipt {
            Paid,
        }
    );
    assert_breaks(
        paid,
        returning!(
            Receipt::Done,
            enum Receipt {
                Done,
            }
        ),
        UNDECODABLE,
        &["Undo"],
    )
    .await;
    let other = returning!(
        Receipt::Done,
        enum Receipt {
            Done,
            #[serde(other)]
            Unknown,
        }
    );
    assert_breaks(paid, other, Retry::Replays, &["another variant or text in the result"]).await;
    let cured = returning!(
        Receipt::Done,
        enum Receipt {
            #[serde(rename = "Paid", alias = "Done")]
            Done,
        }
    );
    assert_both_replay(paid, cured).await;
}

#[tokio::test(start_paused = true)]
async fn compatible_results_pass() {
    let optional = returning!(
        Receipt { fee: None, tip: Some(1), id: 2 },
        struct Receipt {
            fee: Option<u8>,
            tip: Option<u64>,
            id: u128,
        }
    );
    assert_replays(receipt(), optional).await;
    let aliased = returning!(
        Receipt { id: 1, bonus: Some(5) },
        struct Receipt {
            id: u64,
            #[serde(rename = "tip", alias = "bonus")]
            bonus: Option<u32>,
        }
    );
    assert_both_replay(receipt(), aliased).await;
    let default = returning!(
        Receipt { id: 1, tip: None, fee: 2 },
        struct Receipt {
            id: u64,
            tip: Option<u32>,
            #[serde(default)]
            fee: u8,
        }
    );
    assert_replays(receipt(), default).await;
}

#[tokio::test(start_paused = true)]
async fn a_gained_field_must_be_recorded_and_is_then_protected() {
    let gained = returning!(
        Receipt { id: 1, tip: None, fee: Some(2) },
        struct Receipt {
            id: u64,
            tip: Option<u32>,
            fee: Option<u8>,
        }
    );
    let repository = Repository::of(receipt()).await;
    assert_fails(repository.run(false, gained).await, "not recorded yet: the field `fee` and the field `tip` of `pay`");
    repository.assert_passes(gained).await;
    repository.assert_fails(receipt(), &["records.jsonl:", "the stored value of the field `fee`"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_migrated_result_is_compared_with_the_output_of_migrate() {
    let migrated = with_number().with(|builder| {
        builder.migrate(|operation, _, json| {
            (operation == "pay").then(|| String::from_utf8_lossy(json).replace("id", "number").into_bytes())
        })
    });
    assert_replays(receipt(), migrated).await;
    let misspelled = with_number().with(|builder| builder.migrate(|_, _, _| Some(br#"{"number":1,"tips":5}"#.into())));
    assert_breaks(receipt(), misspelled, Retry::Replays, &["the field `tips`"]).await;
    let declining = with_number().with(|builder| builder.migrate(|_, _, _| None));
    assert_breaks(receipt(), declining, UNDECODABLE, &["`Undecodable`"]).await;
}

#[tokio::test(start_paused = true)]
async fn random_values_order_and_ids_in_maps_need_no_new_lines() {
    fn encrypt<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("nonce{}-{text}", unique()))
    }
    fn decrypt<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
        Ok(String::deserialize(deserializer)?.split_once('-').unwrap().1.into())
    }
    let program = returning!(
        Receipt {
            id: format!("ch_{}", unique()),
            tags: (0..20).map(|tag| format!("tag{tag}")).collect(),
            by_number: [(unique(), 1)].into(),
            by_uuid: [(format!("f47ac10b-58cc-4372-a567-{:012x}", unique()), 1)].into(),
            card: "visa".into(),
            large: u128::MAX,
        },
        struct Receipt {
            id: String,
            tags: HashSet<String>,
            by_number: HashMap<u64, u8>,
            by_uuid: BTreeMap<String, u8>,
            #[serde(serialize_with = "encrypt", deserialize_with = "decrypt")]
            card: String,
            large: u128,
        }
    );
    Repository::of(program).await.run(true, program).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_result_that_cannot_be_stored_fails_unless_it_is_discarded() {
    let lossy = returning!(
        Receipt { id: 1, tip: Some(5) },
        struct Receipt {
            #[serde(skip_deserializing)]
            id: u64,
            tip: Option<u32>,
        }
    );
    Repository::of(receipt()).await.assert_fails(lossy, &["`pay`", "`ResultNotKept`", "`Receipt.id`"]).await;

    let discarded = Repository::of(lossy.with(|builder| builder.policy(Policy::new().discard_result()))).await;
    assert!(!discarded.text().contains("result"), "{}", discarded.text());
    assert_fails(discarded.run(false, receipt()).await, "not recorded yet: the result of `pay`");
}

#[tokio::test(start_paused = true)]
async fn a_stored_error_is_checked_like_a_result() {
    macro_rules! declining {
        ([$($attribute:tt)*] $field:ident) => {{
            #[derive(Debug, Serialize, Deserialize, thiserror::Error)]
            enum PayError {
                #[error("declined")]
                Declined { $field: Option<u32> },
                #[error(transparent)]
                #[serde(skip)]
                Idem(#[from] Error),
            }
            #[idempotent(name = "pay", key = order, $($attribute)*)]
            async fn pay(order: u32) -> Result<u32, PayError> {
                Err(PayError::Declined { $field: Some(51) })
            }
            Program::new(|| Box::pin(async { Ok(drop(pay(1).await)) }))
        }};
    }
    let repository = Repository::of(declining!([keep = |_| true] code)).await;
    repository.assert_fails(declining!([keep = |_| true] reason), &["the field `Declined.code`"]).await;
    repository.assert_fails(declining!([] code), &["`Undecodable`", "does not use `keep`"]).await;
    // A replay does not consult the predicate.
    repository.run(false, declining!([keep = |_| false] code)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_value_that_a_replay_only_reformats_passes() {
    fn trim_zeros<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
        Ok(String::deserialize(deserializer)?.trim_end_matches('0').into())
    }
    #[derive(Serialize, Deserialize)]
    struct Amount(#[serde(deserialize_with = "trim_zeros")] String);
    let trimmed = returning!(Amount = Amount("10.5".into()));
    assert_replays(returning!(String = "10.50".into()), trimmed).await;
}

#[tokio::test(start_paused = true)]
async fn a_result_that_is_compressed_to_fit_is_checked_too() {
    let old = returning!(
        Receipt { pdf: "x".repeat(2 << 20) },
        struct Receipt {
            pdf: String,
        }
    );
    let new = returning!(
        Receipt { file: "x".repeat(2 << 20) },
        struct Receipt {
            file: String,
        }
    );
    assert_replays(old, old).await;
    assert_breaks(old, new, UNDECODABLE, &["lacks the field `file`"]).await;
}
