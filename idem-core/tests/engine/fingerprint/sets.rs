//! Sets whose order is random match in any order. Every other sequence keeps the fingerprint that its order gives it.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasherDefault, DefaultHasher};

use idem_core::{Engine, Error, ErrorKind};
use serde::Serialize;

use super::of;

fn tags<C: FromIterator<String>>() -> C {
    (0..20).map(|number| format!("tag-{number}")).collect()
}

/// Each call of `build` seeds its sets differently.
fn assert_stable<T: Serialize>(build: impl Fn() -> T) {
    let first = of(&build());
    assert!((0..10).all(|_| of(&build()) == first), "{}", std::any::type_name::<T>());
}

#[tokio::test(start_paused = true)]
async fn a_retry_with_an_equal_set_matches_and_one_with_another_set_does_not() {
    let engine = Engine::in_memory();
    let label = async |tags: HashSet<String>| {
        let call = engine.operation("label").key("post").fingerprint(&tags);
        call.run(async |_| Ok::<_, Error>(())).await.map_err(|error| error.kind())
    };
    assert_eq!([label(tags()).await, label(tags()).await], [Ok(()), Ok(())]);
    let mut fewer: HashSet<String> = tags();
    fewer.remove("tag-7");
    assert_eq!(label(fewer).await, Err(ErrorKind::Mismatch));
}

#[test]
fn a_set_is_sorted_wherever_it_is_and_whatever_it_holds() {
    #[derive(Serialize)]
    struct Post {
        tags: HashSet<String>,
    }
    #[derive(Serialize)]
    #[serde(tag = "kind")]
    enum Event {
        Labeled {
            #[serde(flatten)]
            post: Post,
        },
    }
    #[derive(PartialEq, Eq, Hash, Serialize)]
    struct Grant<'a, T> {
        // These fields are out of order, so they are sorted too.
        user: T,
        role: Option<&'a str>,
    }
    assert_stable(|| vec![Some(Box::new(tags::<HashSet<_>>()))]);
    assert_stable(|| Event::Labeled { post: Post { tags: tags() } });
    assert_stable(|| (0..20).map(|key| (key, tags::<HashSet<_>>())).collect::<HashMap<_, _>>());
    assert_stable(|| (0..20).map(|user| Grant { user: (user, [0; 2]), role: Some("admin") }).collect::<HashSet<_>>());
    assert_stable(|| ["a", "b", "c", "d", "e", "f"].into_iter().collect::<HashSet<&str>>());
}

#[test]
fn a_set_with_the_seeded_hasher_of_another_crate_is_sorted() {
    /// Has the name of ahash's and foldhash's.
    #[derive(Default)]
    struct RandomState(std::hash::RandomState);

    impl std::hash::BuildHasher for RandomState {
        type Hasher = DefaultHasher;

        fn build_hasher(&self) -> DefaultHasher {
            self.0.build_hasher()
        }
    }
    assert_stable(tags::<HashSet<_, RandomState>>);
}

#[test]
fn a_sequence_with_a_stable_order_is_not_sorted() {
    fn assert_unsorted<C: FromIterator<String> + Serialize>()
    where
        for<'a> &'a C: IntoIterator<Item = &'a String>,
    {
        let sequence: C = tags::<Vec<_>>().into_iter().rev().collect();
        let in_order: Vec<_> = (&sequence).into_iter().collect();
        assert_eq!(of(&sequence), of(&in_order));
        assert_ne!(of(&sequence), of(&tags::<HashSet<_>>()));
    }
    assert_unsorted::<VecDeque<_>>();
    assert_unsorted::<BTreeSet<_>>();
    assert_unsorted::<HashSet<_, BuildHasherDefault<DefaultHasher>>>();
    assert_ne!(of(&[HashSet::from([1]), HashSet::from([2])][..]), of(&[HashSet::from([2]), HashSet::from([1])][..]));
}
