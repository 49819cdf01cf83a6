//! Probes of the two fields that `recover_after` reads: a record's TTL, which dates its unknown outcome, and its floor,
//! which is zero if an operator has blocked the key.

use std::time::Duration;

use idem::{Engine, Policy};

use crate::fixture::{Row, Server};
use crate::states::{self, Failure};

/// Returns histories that end in a crash, an unknown outcome or a block. Their lease is one hour, and `expire` lets two
/// hours pass.
pub fn histories() -> Vec<String> {
    let starts = [
        "timeout",
        "strict hang expire",
        "strict hang expire refuse",
        "timeout recovering fail",
        "timeout recovering hang expire",
        "set_unknown",
        "ok set_unknown",
        "timeout set_unknown",
    ];
    starts.iter().flat_map(|start| [(*start).to_owned(), format!("{start} expire")]).collect()
}

/// Describes how `engine` treats `records` with delays of 30 and of 90 minutes.
pub async fn probe(server: &impl Server, engine: &Engine, records: &[Row]) -> Vec<String> {
    let mut results = Vec::new();
    for minutes in [30, 90] {
        server.load(records).await;
        let call = states::call(engine, "", Policy::new(), 5, false);
        let call = call.recover(async || Ok(Some("recovered".to_owned()))).after(Duration::from_secs(minutes * 60));
        results.push(match call.run(async |_| Ok("ran".to_owned())).await {
            Ok(value) => value,
            Err(Failure::Idem(error)) => match error.retry_after() {
                Some(wait) => format!("wait {} minutes", (wait.as_secs() + 30) / 60),
                None => error.kind().as_str().to_owned(),
            },
            Err(error) => format!("{error:?}"),
        });
    }
    results
}
