//! Inner layers that find no key in a request which the outer layer protects.

use http::{HeaderName, Method};
use idem::http::{Admission, IdempotencyLayer};
use idem::{Engine, Policy};

use super::{ask, on_each};

type Change = fn(IdempotencyLayer) -> IdempotencyLayer;

const BYPASSES: [Change; 3] = [
    |inner| inner.admit(|_, _| Admission::pass()),
    |inner| inner.header(HeaderName::from_static("x-key")),
    |inner| inner.methods([Method::PUT]),
];

#[tokio::test]
async fn an_outer_layer_does_not_store_what_an_inner_one_discards_omits_or_scopes() {
    let stricter: [Change; 3] = [
        |clone| clone.policy(Policy::inherit().discard_result()),
        |clone| clone.omit_headers(|name| name == "location"),
        |_| IdempotencyLayer::new(&Engine::in_memory(), |_| Some("ann")).name("users"),
    ];
    for (inner, bypass) in stricter.into_iter().flat_map(|inner| BYPASSES.map(|bypass| (inner, bypass))) {
        on_each(
            |outer| vec![bypass(inner(outer.clone())), outer],
            async |service, _| {
                assert_eq!(ask(&service, "200").await.text(), "1");
                ask(&service, "200").await.assert_problem(409, "result_not_kept");
                assert_eq!(service.runs(), 1);
            },
        )
        .await;
    }
}

#[tokio::test]
async fn an_outer_layer_replays_past_a_plain_clone() {
    for bypass in BYPASSES {
        let layers = |layer: IdempotencyLayer| {
            let outer = layer.omit_headers(|name| name == "location");
            vec![bypass(outer.clone()), outer]
        };
        on_each(layers, async |service, _| {
            ask(&service, "200").await;
            let replay = ask(&service, "200").await;
            assert_eq!((replay.text(), replay.is_replay()), ("1", true));
        })
        .await;
    }
}
