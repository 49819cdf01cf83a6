//! Keys with `#[derive(IdempotencyKey)]`: which fields identify the logical request, which are only part of the
//! fingerprint, and which are ignored.
#![cfg(feature = "macros")]

use std::borrow::Cow;
use std::time::Instant;

use idem::call::{Fingerprint, FingerprintBuilder, Key};
use idem::{Engine, Error, ErrorKind, IdempotencyKey, idempotent, with_engine};

fn key(value: &dyn IdempotencyKey) -> String {
    Key::of(value).expect("a valid key").as_str().to_owned()
}

fn rest(value: &dyn IdempotencyKey) -> Fingerprint {
    value.fingerprint(FingerprintBuilder::new()).finish().expect("a fingerprint")
}

fn of(value: &impl serde::Serialize) -> Fingerprint {
    Fingerprint::of(value).expect("a fingerprint")
}

/// No field of it but `text` needs serde.
#[derive(IdempotencyKey)]
struct Welcome<'a> {
    text: &'a str,
    #[idem(key)]
    campaign: Cow<'a, str>,
    #[idem(key)]
    user: u64,
    note: Option<u8>,
    #[idem(skip)]
    received: Instant,
}

fn welcome(user: u64, text: &str) -> Welcome<'_> {
    Welcome { text, campaign: "spring".into(), user, note: None, received: Instant::now() }
}

#[idempotent(name = "mail.welcome", key = message)]
async fn send(message: Welcome<'_>, retries: u8) -> Result<String, Error> {
    assert!(message.received.elapsed().as_secs() < 60);
    Ok(format!("{} {} {retries}", message.campaign, message.text))
}

#[idempotent(name = "mail.welcome.scoped", key = (tenant, message), skip(message))]
async fn send_whatever(tenant: &str, message: &Welcome<'_>) -> Result<String, Error> {
    Ok(format!("{tenant} {}", message.text))
}

#[tokio::test]
async fn a_message_is_the_key_and_the_rest_of_it_is_compared() {
    with_engine(Engine::in_memory(), async {
        assert_eq!(send(welcome(1, "hi"), 3).await.unwrap(), "spring hi 3");
        assert_eq!(send(welcome(1, "hi"), 3).await.unwrap(), "spring hi 3", "skipped fields do not count");
        assert_eq!(send(welcome(1, "ho"), 3).await.unwrap_err().kind(), ErrorKind::Mismatch);
        assert_eq!(send(welcome(1, "hi"), 4).await.unwrap_err().kind(), ErrorKind::Mismatch);
        let noted = Welcome { note: Some(1), ..welcome(1, "hi") };
        assert_eq!(send(noted, 3).await.unwrap_err().kind(), ErrorKind::Mismatch);
        assert_eq!(send(welcome(2, "ho"), 3).await.unwrap(), "spring ho 3");
    })
    .await;
}

#[tokio::test]
async fn a_skipped_key_argument_adds_nothing_to_the_fingerprint() {
    with_engine(Engine::in_memory(), async {
        assert_eq!(send_whatever("a", &welcome(1, "hi")).await.unwrap(), "a hi");
        assert_eq!(send_whatever("a", &welcome(1, "ho")).await.unwrap(), "a hi");
        assert_eq!(send_whatever("b", &welcome(1, "ho")).await.unwrap(), "b ho");
    })
    .await;
}

#[tokio::test]
async fn without_the_attribute_the_rest_of_a_key_is_compared_too() {
    let engine = Engine::in_memory();
    let call = |text| engine.operation("mail").key(&welcome(1, text)).run(async |_| Ok::<_, Error>(1));
    call("hi").await.unwrap();
    assert_eq!(call("ho").await.unwrap_err().kind(), ErrorKind::Mismatch);
    assert_eq!(call("hi").await.unwrap(), 1);
}

#[test]
fn key_fields_form_a_tuple_key_and_other_fields_a_struct_fingerprint() {
    #[derive(serde::Serialize)]
    struct Rest {
        text: &'static str,
        another: Option<u8>,
    }
    assert_eq!(key(&welcome(7, "hi")), key(&("spring", 7)));
    assert_eq!(rest(&welcome(7, "hi")), of(&(Rest { text: "hi", another: None },)));
}

#[derive(IdempotencyKey)]
struct OrderId(u64);

#[derive(IdempotencyKey)]
struct Wrapped<K>(K);

#[derive(IdempotencyKey)]
struct Only {
    #[idem(key)]
    id: OrderId,
}

#[test]
fn a_newtype_has_the_key_and_fingerprint_of_its_inner_value() {
    assert_eq!(key(&OrderId(7)), "7");
    assert_eq!(key(&Wrapped(("a", OrderId(7)))), "a:7");
    assert_eq!(rest(&Wrapped(OrderId(7))), of(&()));
    assert_eq!(rest(&Wrapped(welcome(1, "hi"))), rest(&welcome(1, "hi")));
    assert_eq!(key(&Only { id: OrderId(7) }), "7");
    assert_ne!(rest(&Only { id: OrderId(7) }), of(&()), "a struct may get more fields");
}

#[derive(IdempotencyKey)]
enum Target<T> {
    User(T),
    Group {
        org: u8,
        id: T,
    },
    #[idem(rename = "everyone")]
    All,
}

#[derive(IdempotencyKey)]
struct Merge {
    #[idem(key)]
    from: Vec<&'static str>,
    #[idem(key)]
    into: Vec<&'static str>,
}

#[test]
fn fields_of_several_parts_are_kept_apart() {
    let merge = |from: &[&'static str], into: &[&'static str]| Merge { from: from.to_vec(), into: into.to_vec() };
    assert_eq!(key(&merge(&["a"], &["b", "c"])), "a:%(b:c%)");
    assert_eq!(key(&merge(&["a", "b"], &["c"])), "%(a:b%):c");
    assert_eq!(key(&Target::User(merge(&["a"], &["b"]))), "User:%(a:b%)");
    assert_eq!(key(&Wrapped(merge(&["a"], &["b"]))), "a:b", "a newtype is what it holds");
}

#[derive(IdempotencyKey)]
enum Event {
    Paid {
        #[idem(key)]
        order: u64,
        cents: u64,
    },
    Closed(u64),
    Pinged {
        #[idem(skip)]
        at: Instant,
    },
}

#[test]
fn variants_begin_with_their_names() {
    assert_eq!(key(&Target::User("a:b")), "User:a%3Ab");
    assert_eq!(key(&Target::Group { org: 1, id: 2 }), "Group:1:2");
    assert_eq!(key(&Target::<u8>::All), "everyone");
    assert_eq!(rest(&Target::Group { org: 1, id: 2 }), of(&()));

    let paid = |cents| Event::Paid { order: 1, cents };
    assert_eq!(key(&paid(5)), "Paid:1");
    assert_eq!(key(&Event::Closed(1)), "Closed:1");
    let pinged = Event::Pinged { at: Instant::now() };
    assert_eq!(key(&pinged), "Pinged");
    assert!(matches!(pinged, Event::Pinged { at } if at.elapsed().as_secs() < 60));
    assert_ne!(rest(&paid(5)), rest(&paid(6)));
}

#[test]
fn a_newtype_around_a_missing_or_blank_key_is_invalid() {
    assert!(Key::of(&Wrapped(None::<u8>)).is_err());
    assert!(Key::of(&Wrapped("")).is_err());
    assert!(Key::of(&Target::User("")).is_ok(), "the variant's name is there");
}

/// What generics need depends on where they are used.
#[derive(IdempotencyKey)]
#[allow(dead_code)]
struct Generic<'a, K: ?Sized, V, S, const N: usize>
where
    S: Iterator,
{
    #[idem(key)]
    id: &'a K,
    values: Vec<V>,
    #[idem(key)]
    bytes: Option<S::Item>,
    #[idem(skip)]
    source: [S; N],
}

#[test]
fn skipped_generic_fields_need_no_trait_bounds() {
    let generic = Generic { id: "a", values: vec![1], bytes: Some('x'), source: ["y".chars()] };
    assert_eq!(key(&generic), "a:x");
}

/// The table of derived keys in Migrations.
#[test]
fn a_changed_type_replays_mismatches_or_runs_again_as_documented() {
    macro_rules! event {
        ({ $($variants:tt)* } => $($value:tt)*) => {{
            #[derive(IdempotencyKey, serde::Serialize)]
            #[allow(dead_code)]
            enum Event { $($variants)* }
            let event = Event::$($value)*;
            (key(&event), rest(&event))
        }};
    }
    let old = event!({ Paid { #[idem(key)] id: u8, cents: u8 } } => Paid { id: 1, cents: 2 });
    for replayed in [
        event!({ New, Paid { #[idem(key)] order: u64, cents: u64 } } => Paid { order: 1, cents: 2 }),
        event!({ Paid { #[idem(key)] id: u8, cents: u8, #[idem(skip)] at: u8 } } => Paid { id: 1, cents: 2, at: 3 }),
        event!({ Paid { #[idem(key)] id: u8, cents: u8, tip: Option<u8> } } => Paid { id: 1, cents: 2, tip: None }),
        event!({ #[idem(rename = "Paid")] Done { #[idem(key)] id: u8, cents: u8 } } => Done { id: 1, cents: 2 }),
    ] {
        assert_eq!(replayed, old);
    }
    for (old, mismatched) in [
        (&old, event!({ Paid { #[idem(key)] id: u8, #[serde(rename = "cents")] sum: u8 } } => Paid { id: 1, sum: 2 })),
        (
            &old,
            event!({ Paid { #[idem(key)] id: u8, cents: u8, #[serde(skip)] at: u8 } } => Paid { id: 1, cents: 2, at: 3 }),
        ),
        (&old, event!({ Paid { #[idem(key)] id: u8 } } => Paid { id: 1 })),
        (&event!({ All } => All), event!({ All, Paid(#[idem(key)] u8) } => All)),
        (&event!({ Paid(u8) } => Paid(1)), event!({ Paid(#[idem(key)] u8, #[idem(skip)] u8) } => Paid(1, 2))),
    ] {
        assert_eq!(mismatched.0, old.0);
        assert_ne!(mismatched.1, old.1);
    }
    for (old, rerun) in [
        (
            old,
            event!({ #[serde(rename = "Paid")] Done { #[idem(key)] id: u8, cents: u8 } } => Done { id: 1, cents: 2 }),
        ),
        (event!({ Paid(u8) } => Paid(1)), event!({ Paid(u8, u8) } => Paid(1, 2))),
        (
            event!({ Paid { a: u8, b: u8 } } => Paid { a: 1, b: 2 }),
            event!({ Paid { b: u8, a: u8 } } => Paid { a: 1, b: 2 }),
        ),
    ] {
        assert_ne!(rerun.0, old.0);
    }
}
