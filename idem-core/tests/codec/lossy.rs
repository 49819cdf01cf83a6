//! Results that change when they are deserialized. This file has the helpers, and tests what a call does about them.

mod detection;
#[expect(dead_code, reason = "shared with the engine's tests")]
#[path = "../engine/support/measured.rs"]
mod measured;
mod noise;
#[expect(dead_code, reason = "shared with the engine's tests")]
#[path = "../engine/support/traced.rs"]
mod traced;

use std::cell::Cell;
use std::time::Duration;

use idem_core::metrics::LOSSY_RESULTS;
use idem_core::protocol::Expected;
use idem_core::{EncodeError, Engine, Error, ErrorKind, Errors, MemoryStore, Outcome};
use metrics_util::debugging::DebuggingRecorder;
use serde::{Deserialize, Serialize, Serializer};
use tracing::Level;

use self::measured::Measured;
use self::traced::{Fields, Traced};

/// A value or map key that must not be logged.
const SECRET: &str = "marked-data";

/// What idem reported about some calls.
#[derive(Debug)]
struct Reported {
    count: u64,
    warnings: Vec<Fields>,
}

async fn report_of(calls: impl Future<Output = ()>) -> Reported {
    let (traced, _tracing) = Traced::begin();
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    calls.await;
    let seen = traced.seen();
    assert!(!format!("{seen:?}").contains(SECRET), "{seen:?}");
    let warnings = seen.events.iter().filter(|(level, _)| *level == Level::WARN);
    Reported {
        count: Measured::take(&recorder.snapshotter()).count(LOSSY_RESULTS, &[]),
        warnings: warnings.map(|(_, fields)| fields.clone()).collect(),
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Model {
    name: String,
    #[serde(skip_deserializing)]
    id: u64,
}

fn model(id: u64) -> Model {
    Model { name: SECRET.to_owned(), id }
}

async fn create(engine: &Engine, key: &str, id: u64) -> Result<Model, ErrorKind> {
    let created = engine.operation("create").key(key).run(async |_| Ok::<_, Error>(model(id))).await;
    created.map_err(|error| error.kind())
}

/// Leaves the key `k` with an unknown outcome, and returns the error of a duplicate.
async fn block(engine: &Engine) -> Error {
    let call = || engine.operation("create").key("k").at_most_once();
    call().run(async |_| Err::<Model, Option<Error>>(None)).await.expect_err("the body fails");
    call().run(async |_| Ok::<_, Error>(model(1))).await.expect_err("the key is blocked")
}

#[tokio::test]
async fn a_lossy_result_is_returned_but_not_stored() {
    let engine = Engine::in_memory();
    let runs = Cell::new(0);
    let call = async || {
        let call = engine.operation("create").key("k");
        let body = async |_| {
            runs.set(runs.get() + 1);
            Ok::<Outcome<Model>, Error>(model(7).into())
        };
        call.run(body).await.map_err(|error| error.kind())
    };
    let reported = report_of(async {
        let first = call().await.unwrap();
        assert_eq!((first.id, first.is_recorded()), (7, false));
        assert_eq!(call().await.map(Outcome::into_inner), Err(ErrorKind::ResultNotKept));
    })
    .await;
    assert_eq!((runs.get(), reported.count), (1, 1));
    let [warning] = &reported.warnings[..] else { panic!("{reported:?}") };
    assert_eq!([&warning["operation"], &warning["field"]], ["create", "Model.id"]);
    assert!(warning["result_type"].ends_with("::Model"), "{warning:?}");
}

#[tokio::test(start_paused = true)]
async fn every_lossy_result_is_counted_but_an_operation_warns_once_a_minute() {
    let engine = Engine::in_memory();
    let reported = report_of(async {
        for key in ["a", "b", "c"] {
            create(&engine, key, 7).await.unwrap();
        }
        create(&engine, "loses nothing", 0).await.unwrap();
        tokio::time::advance(Duration::from_secs(61)).await;
        create(&engine, "d", 7).await.unwrap();
        engine.operation("other").key("a").run(async |_| Ok::<_, Error>(model(7))).await.unwrap();
    })
    .await;
    assert_eq!((reported.count, reported.warnings.len()), (5, 3));
}

#[tokio::test]
async fn a_stored_error_is_checked_like_a_result() {
    #[derive(Debug, Serialize, Deserialize, thiserror::Error)]
    enum Failure {
        #[error("closed")]
        Closed(Model),
        #[error(transparent)]
        #[serde(skip)]
        Idem(#[from] Error),
    }
    let engine = Engine::in_memory();
    let call = async |id| {
        let call = engine.operation("create").key("k").errors(Errors::new().keep(|_| true));
        match call.run(async |_| Err::<(), _>(Failure::Closed(model(id)))).await.unwrap_err() {
            Failure::Closed(model) => Ok(model),
            Failure::Idem(error) => Err(error.kind()),
        }
    };
    let reported = report_of(async {
        assert_eq!(call(7).await, Ok(model(7)));
        assert_eq!(call(8).await, Err(ErrorKind::ResultNotKept));
    })
    .await;
    assert_eq!((reported.count, &*reported.warnings[0]["field"]), (1, "Model.id"));
}

#[tokio::test]
async fn a_recovered_result_is_checked() {
    let engine = Engine::in_memory();
    let reported = report_of(async {
        block(&engine).await;
        let call = engine.operation("create").key("k").errors(Errors::<Error>::new());
        let recovered = call.recover(async || Ok(Some(model(7)))).at_once().run(async |_| Ok(model(8))).await;
        assert_eq!(recovered.unwrap(), model(7));
        assert_eq!(create(&engine, "k", 9).await, Err(ErrorKind::ResultNotKept));
    })
    .await;
    assert_eq!(reported.count, 1);
}

#[tokio::test]
async fn an_operators_result_is_checked_and_a_refusal_changes_nothing() {
    let engine = Engine::in_memory();
    let reported = report_of(async {
        let blocked = block(&engine).await;
        let (identity, fence) = (blocked.identity().unwrap(), blocked.fence().unwrap());
        let resolved = engine.resolve(identity, fence).completed(&model(7)).await.map_err(|error| error.kind());
        assert_eq!(resolved, Err(ErrorKind::ResultNotKept));
        let amended = engine.amend(identity, Expected::Completed(fence)).completed(&model(7)).await;
        assert_eq!(amended.unwrap_err().kind(), ErrorKind::ResultNotKept);
        assert_eq!(create(&engine, "k", 8).await, Err(ErrorKind::UnknownOutcome));
    })
    .await;
    assert_eq!((reported.count, &*reported.warnings[0]["field"]), (2, "Model.id"));
}

/// A `keep` error whose first encoding fails releases its key. A failed comparison must not.
#[tokio::test]
async fn a_decoded_value_that_fails_or_panics_when_serialized_is_only_lossy() {
    #[derive(Debug, Deserialize)]
    struct Fragile {
        panics: bool,
        #[serde(skip)]
        is_original: bool,
    }
    impl Serialize for Fragile {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            if self.is_original {
                return serializer.collect_map([("panics", self.panics)]);
            }
            assert!(!self.panics, "serialized again");
            Err(serde::ser::Error::custom(SECRET))
        }
    }
    // With `arbitrary_precision`, decoding serializes the value too, and a panic there is not the comparison's.
    let has_arbitrary_precision = "1.00".parse::<serde_json::Number>().unwrap().to_string().ends_with("00");
    for panics in [false, true].into_iter().filter(|panics| !(*panics && has_arbitrary_precision)) {
        let engine = Engine::in_memory();
        let call = async || {
            let call = engine.operation("create").key("k");
            let result = call.run(async |_| Ok::<_, Error>(Fragile { panics, is_original: true })).await;
            result.map(|fragile| fragile.is_original).map_err(|error| error.kind())
        };
        let reported = report_of(async {
            assert_eq!(call().await, Ok(true));
            assert_eq!(call().await, Err(ErrorKind::ResultNotKept));
        })
        .await;
        assert_eq!((reported.count, reported.warnings.len()), (1, 1));
    }
}

#[tokio::test]
async fn the_warning_about_an_unreadable_result_names_its_missing_field() {
    #[derive(Serialize, Deserialize)]
    struct User {
        #[serde(skip_serializing, rename = "password_hash")]
        _password_hash: String,
    }
    for codec in crate::codecs() {
        let engine = Engine::builder(MemoryStore::new()).codec(codec).build().unwrap();
        let reported = report_of(async {
            let user = User { _password_hash: SECRET.to_owned() };
            engine.operation("create").key("k").run(async |_| Ok::<_, Error>(user)).await.unwrap();
        })
        .await;
        let [warning] = &reported.warnings[..] else { panic!("{reported:?}") };
        assert_eq!(warning.get("field").map(String::as_str), Some("password_hash"), "{codec:?}");
    }
}

#[test]
fn replayed_fails_if_a_duplicate_would() {
    for codec in crate::codecs() {
        let Err(EncodeError::Lossy { field, .. }) = codec.replayed(&model(7)) else { panic!("{codec:?}") };
        assert_eq!(field.as_deref(), Some("Model.id"));
        assert_eq!(codec.replayed(&model(0)), Ok(model(0)));
    }
}
