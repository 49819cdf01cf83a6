//! Results that change when they are deserialized. This file has the helpers, and tests what a call does about them.

mod detection;
#[expect(dead_code, reason = "shared with the engine's tests")]
#[path = "../engine/support/measured.rs"]
mod measured;
#[expect(dead_code, reason = "shared with the engine's tests")]
#[path = "../engine/support/traced.rs"]
mod traced;

use std::cell::Cell;
use std::time::Duration;

use idem_core::metrics::LOSSY_RESULTS;
use idem_core::protocol::{Expected, ResolveReply};
use idem_core::{Engine, EngineBuilder, Error, ErrorKind, Errors, MemoryStore, Outcome, Policy};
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

fn builder(is_refusing: bool) -> EngineBuilder {
    let builder = Engine::builder(MemoryStore::new());
    if is_refusing { builder.refuse_lossy_results() } else { builder }
}

fn engine(is_refusing: bool) -> Engine {
    builder(is_refusing).build().expect("valid settings")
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

/// Returns what a duplicate of `model(7)` receives.
fn duplicate(is_refusing: bool) -> Result<Model, ErrorKind> {
    if is_refusing { Err(ErrorKind::ResultNotKept) } else { Ok(model(0)) }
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
async fn a_lossy_result_is_replayed_with_a_warning_unless_the_engine_refuses_it() {
    for is_refusing in [false, true] {
        let engine = engine(is_refusing);
        let runs = Cell::new(0);
        let call = async || {
            // The setting also applies to a policy that inherits nothing.
            let call = engine.operation("create").policy(Policy::new()).key("k");
            let body = async |_| {
                runs.set(runs.get() + 1);
                Ok::<Outcome<Model>, Error>(model(7).into())
            };
            call.run(body).await.map_err(|error| error.kind())
        };
        let reported = report_of(async {
            let first = call().await.unwrap();
            assert_eq!((first.id, first.is_recorded()), (7, !is_refusing));
            assert_eq!(call().await.map(Outcome::into_inner), duplicate(is_refusing));
        })
        .await;
        assert_eq!((runs.get(), reported.count), (1, 1));
        let [warning] = &reported.warnings[..] else { panic!("{reported:?}") };
        assert_eq!([&warning["operation"], &warning["field"]], ["create", "Model.id"]);
        assert!(warning["result_type"].ends_with("::Model"), "{warning:?}");
        assert_eq!(warning["message"].contains("refuse_lossy_results"), is_refusing);
    }
}

#[tokio::test(start_paused = true)]
async fn every_lossy_result_is_counted_but_an_operation_warns_once_a_minute() {
    for is_refusing in [false, true] {
        let engine = engine(is_refusing);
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
    for is_refusing in [false, true] {
        let engine = engine(is_refusing);
        let call = async |id| {
            let call = engine.operation("create").key("k").errors(Errors::new().keep(|_| true));
            match call.run(async |_| Err::<(), _>(Failure::Closed(model(id)))).await.unwrap_err() {
                Failure::Closed(model) => Ok(model),
                Failure::Idem(error) => Err(error.kind()),
            }
        };
        let reported = report_of(async {
            assert_eq!(call(7).await, Ok(model(7)));
            assert_eq!(call(8).await, duplicate(is_refusing));
        })
        .await;
        assert_eq!((reported.count, &*reported.warnings[0]["field"]), (1, "Model.id"));
    }
}

#[tokio::test]
async fn a_recovered_result_is_checked() {
    for is_refusing in [false, true] {
        let engine = engine(is_refusing);
        let reported = report_of(async {
            block(&engine).await;
            let call = engine.operation("create").key("k").errors(Errors::<Error>::new());
            let recovered = call.recover(async || Ok(Some(model(7)))).run(async |_| Ok(model(8))).await;
            assert_eq!(recovered.unwrap(), model(7));
            assert_eq!(create(&engine, "k", 9).await, duplicate(is_refusing));
        })
        .await;
        assert_eq!(reported.count, 1);
    }
}

#[tokio::test]
async fn an_operators_result_is_checked_and_a_refusal_changes_nothing() {
    for is_refusing in [false, true] {
        let engine = engine(is_refusing);
        let reported = report_of(async {
            let blocked = block(&engine).await;
            let (identity, fence) = (blocked.identity().unwrap(), blocked.fence().unwrap());
            let resolved = engine.resolve(identity, fence).completed(&model(7)).await.map_err(|error| error.kind());
            assert_eq!(resolved, duplicate(is_refusing).map(|_| ResolveReply::Resolved));
            let amended = engine.amend(identity, Expected::Completed(fence)).completed(&model(7)).await;
            assert_eq!(amended.is_err(), is_refusing);
            let expected = if is_refusing { Err(ErrorKind::UnknownOutcome) } else { Ok(model(0)) };
            assert_eq!(create(&engine, "k", 8).await, expected);
        })
        .await;
        assert_eq!((reported.count, &*reported.warnings[0]["field"]), (2, "Model.id"));
    }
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
    let cases = [(false, false), (false, true), (true, false), (true, true)];
    for (is_refusing, panics) in cases.into_iter().filter(|(_, panics)| !(*panics && has_arbitrary_precision)) {
        let engine = engine(is_refusing);
        let call = async || {
            let call = engine.operation("create").key("k");
            let result = call.run(async |_| Ok::<_, Error>(Fragile { panics, is_original: true })).await;
            result.map(|fragile| fragile.is_original).map_err(|error| error.kind())
        };
        let reported = report_of(async {
            assert_eq!(call().await, Ok(true));
            assert_eq!(call().await, duplicate(is_refusing).map(|_| false));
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
        let engine = builder(false).codec(codec).build().unwrap();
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
fn replayed_returns_a_lossy_value_as_it_was_decoded() {
    for codec in crate::codecs() {
        assert_eq!(codec.replayed(&model(7)), Ok(model(0)));
    }
}
