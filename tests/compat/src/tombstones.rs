//! The records that `forget` leaves, as of 99ffc32.

use idem::admin::InspectReply;
use idem::call::Key;
use idem::{Engine, Identity};

use crate::fixture::{Row, Server};
use crate::states;

/// Returns histories in which a key is forgotten, in the steps of `write_fixtures.rs`.
pub fn histories() -> Vec<String> {
    let starts = ["ok", "decline", "ok erase", "discarding ok", "set_completed", "hang expire", "hang expire ok"];
    let mut all = Vec::from(starts.map(|start| format!("{start} forget")));
    let later = ["ok", "fail", "reject", "hang expire", "set_completed", "set_unknown", "ok forget"];
    all.extend(later.map(|steps| format!("ok forget {steps}")));
    all
}

/// Describes how calls treat `records`, and then how the administrative API does.
pub async fn probe(server: &impl Server, engine: &Engine, case: &str, records: &[Row]) -> Vec<String> {
    let mut results = states::probe(server, engine, case, records).await;
    server.load(records).await;

    let identity = Identity::new("pay", None, &Key::of("k").expect("a key"));
    results.push(match engine.inspect(&identity).await.expect("a reply") {
        InspectReply::Known(known) => format!("inspect {} {}", known.status.as_str(), known.attempt),
        other => format!("inspect {other:?}"),
    });

    let mut listing = engine.list(None);
    let mut listed = 0;
    while let Some(page) = listing.next_page().await.expect("a page") {
        listed += page.len();
    }
    results.push(format!("list {listed}"));

    let forgotten = engine.operation("pay").key("k").forget().await;
    results.push(format!("forget {:?}", forgotten.map_err(|error| error.kind().as_str())));
    results
}
