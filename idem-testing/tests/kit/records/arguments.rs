//! Changes to arguments, keys and scopes, which are the rows of the first two tables in `docs/migrations.md`.
#![allow(dead_code, reason = "the types stand for a service's, which has other uses for them")]

use idem::IdempotencyKey;
use serde::Serialize;

use super::{Program, assert_both_mismatch, assert_both_replay, assert_both_run_again};

const KEY: &str = "`pay`: the key has changed";
const SCOPE: &str = "`pay`: the scope has changed";

/// Creates a program whose only argument has the type that follows, and is not the key.
macro_rules! compared {
    ($value:expr, $type:item) => {{
        #[derive(Serialize)]
        $type
        program!([name = "pay", key = order] (order: u32 = 1, item: Item = $value))
    }};
}

/// Creates a program whose key has the type that follows.
macro_rules! derived {
    ($value:expr, $type:item) => {{
        #[derive(Serialize, IdempotencyKey)]
        $type
        program!([name = "pay", key = event] (event: Event = $value))
    }};
}

fn pay() -> Program {
    program!([name = "pay", key = order] (order: u32 = 1, cents: u32 = 50, fee: u32 = 2))
}

fn item() -> Program {
    compared!(
        Item { cents: 5 },
        struct Item {
            cents: u32,
        }
    )
}

fn event() -> Program {
    derived!(
        Event { id: 1, cents: 5 },
        struct Event {
            #[idem(key)]
            id: u32,
            cents: u32,
        }
    )
}

fn paid() -> Program {
    derived!(
        Event::Paid(1),
        enum Event {
            Paid(u32),
        }
    )
}

#[tokio::test(start_paused = true)]
async fn a_string_in_a_key_that_becomes_an_enum_with_the_same_json_fails() {
    #[derive(Serialize, IdempotencyKey)]
    #[serde(rename_all = "lowercase")]
    enum Plan {
        Basic,
    }
    let text = program!([name = "pay", key = (user, plan)] (user: u32 = 1, plan: &str = "basic"));
    let typed = program!([name = "pay", key = (user, plan)] (user: u32 = 1, plan: Plan = Plan::Basic));
    assert_both_run_again(text, typed, KEY).await;
}

#[tokio::test(start_paused = true)]
async fn another_key_or_scope_fails() {
    let keyed = program!([name = "pay", key = (order, fee)] (order: u32 = 1, cents: u32 = 50, fee: u32 = 2));
    assert_both_run_again(pay(), keyed, KEY).await;
    let scoped = program!([name = "pay", key = order, scope = fee] (order: u32 = 1, cents: u32 = 50, fee: u32 = 2));
    assert_both_run_again(pay(), scoped, SCOPE).await;
    let other = program!([name = "pay", key = order, scope = cents] (order: u32 = 1, cents: u32 = 50, fee: u32 = 2));
    assert_both_run_again(scoped, other, SCOPE).await;
    let long = program!([name = "pay", key = order] (order: String = "x".repeat(300)));
    assert_both_run_again(pay(), long, "the scope or key has changed").await;
}

#[tokio::test(start_paused = true)]
async fn compatible_arguments_pass() {
    for changed in [
        program!([name = "pay", key = id] (id: u32 = 1, amount: u32 = 50, fee: u32 = 2)),
        program!([name = "pay", key = order] (order: u64 = 1, cents: i128 = 50, fee: u32 = 2)),
        program!([name = "pay", key = order] (order: u32 = 1, cents: u32 = 50, fee: u32 = 2, tip: Option<u32> = None)),
        program!([name = "pay", key = order, skip(log)] (log: u8 = 0, order: u32 = 1, cents: u32 = 50, fee: u32 = 2)),
    ] {
        assert_both_replay(pay(), changed).await;
    }
    let optional = compared!(
        Item { tip: None, cents: 5 },
        struct Item {
            tip: Option<u32>,
            cents: u32,
        }
    );
    assert_both_replay(item(), optional).await;
}

#[tokio::test(start_paused = true)]
async fn incompatible_arguments_fail() {
    for changed in [
        program!([name = "pay", key = order] (order: u32 = 1, cents: u32 = 50, fee: u32 = 2, tip: u32 = 0)),
        program!([name = "pay", key = order] (order: u8 = 1, cents: u8 = 50, fee: u8 = 2, tip: Option<u8> = Some(0))),
        program!([name = "pay", key = order] (order: u32 = 1, tip: Option<u32> = None, cents: u32 = 50, fee: u32 = 2)),
        program!([name = "pay", key = order] (order: u32 = 1, cents: u32 = 50)),
        program!([name = "pay", key = order] (order: u32 = 1, fee: u32 = 2, cents: u32 = 50)),
        program!([name = "pay", key = order, skip(fee)] (order: u32 = 1, cents: u32 = 50, fee: u32 = 2)),
    ] {
        assert_both_mismatch(pay(), changed).await;
    }
    let tuple = program!([name = "pay", key = id, fingerprint = (id,)] (id: u32 = 1));
    let longer = program!([name = "pay", key = id, fingerprint = (id, tip)] (id: u32 = 1, tip: Option<u8> = None));
    assert_both_mismatch(tuple, longer).await;
}

#[tokio::test(start_paused = true)]
async fn incompatible_fields_and_variants_of_an_argument_fail() {
    assert_both_mismatch(
        item(),
        compared!(
            Item { cents: 5, tip: 0 },
            struct Item {
                cents: u32,
                tip: u32,
            }
        ),
    )
    .await;
    assert_both_mismatch(
        item(),
        compared!(
            Item { amount: 5 },
            struct Item {
                amount: u32,
            }
        ),
    )
    .await;
    assert_both_mismatch(
        compared!(
            Item::Book,
            enum Item {
                Book,
            }
        ),
        compared!(
            Item::Novel,
            enum Item {
                Novel,
            }
        ),
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_derived_key_with_another_variant_or_other_key_fields_fails() {
    assert_both_run_again(
        paid(),
        derived!(
            Event::Settled(1),
            enum Event {
                Settled(u32),
            }
        ),
        KEY,
    )
    .await;
    let for_serde = derived!(
        Event::Settled(1),
        enum Event {
            #[serde(rename = "Paid")]
            Settled(u32),
        }
    );
    assert_both_run_again(paid(), for_serde, KEY).await;
    let both = derived!(
        Event { id: 1, cents: 5 },
        struct Event {
            #[idem(key)]
            id: u32,
            #[idem(key)]
            cents: u32,
        }
    );
    assert_both_run_again(event(), both, KEY).await;
    let swapped = derived!(
        Event { id: 1, cents: 5 },
        struct Event {
            #[idem(key)]
            cents: u32,
            #[idem(key)]
            id: u32,
        }
    );
    assert_both_run_again(both, swapped, KEY).await;
}

#[tokio::test(start_paused = true)]
async fn a_derived_key_with_other_compared_fields_fails() {
    let unmarked = derived!(
        Event::Paid(1, 2),
        enum Event {
            Paid(u32, u32),
        }
    );
    let marked = derived!(
        Event::Paid(1, 2),
        enum Event {
            Paid(#[idem(key)] u32, #[idem(key)] u32),
        }
    );
    assert_both_mismatch(unmarked, marked).await;
    assert_both_mismatch(
        paid(),
        derived!(
            Event::Paid(1, 0),
            enum Event {
                Paid(#[idem(key)] u32, #[idem(skip)] u8),
            }
        ),
    )
    .await;
    assert_both_mismatch(
        event(),
        derived!(
            Event { id: 1 },
            struct Event {
                #[idem(key)]
                id: u32,
            }
        ),
    )
    .await;
    let renamed = derived!(
        Event { id: 1, amount: 5 },
        struct Event {
            #[idem(key)]
            id: u32,
            amount: u32,
        }
    );
    assert_both_mismatch(event(), renamed).await;
    let unnamed = derived!(Event(1, 5), struct Event(#[idem(key)] u32, u32););
    assert_both_mismatch(unnamed, derived!(Event(5, 1), struct Event(u32, #[idem(key)] u32);)).await;
}

#[tokio::test(start_paused = true)]
async fn compatible_derived_keys_pass() {
    #[derive(IdempotencyKey)]
    struct Renamed {
        #[idem(key)]
        number: u32,
        cents: u32,
    }
    for changed in [
        program!([name = "pay", key = event] (event: Renamed = Renamed { number: 1, cents: 5 })),
        derived!(
            Event { id: 1, cents: 5, tip: None },
            struct Event {
                #[idem(key)]
                id: u32,
                cents: u32,
                tip: Option<u8>,
            }
        ),
        derived!(
            Event { id: 1, cents: 5, at: 9 },
            struct Event {
                #[idem(key)]
                id: u32,
                cents: u32,
                #[idem(skip)]
                at: u8,
            }
        ),
    ] {
        assert_both_replay(event(), changed).await;
    }
    assert_both_replay(
        paid(),
        derived!(
            Event::Settled(1),
            enum Event {
                #[idem(rename = "Paid")]
                Settled(u32),
            }
        ),
    )
    .await;
    assert_both_replay(
        paid(),
        derived!(
            Event::Paid(1),
            enum Event {
                Refunded(u32),
                Paid(u32),
            }
        ),
    )
    .await;
}
