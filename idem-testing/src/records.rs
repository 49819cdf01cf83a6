//! Checks that today's calls would find and replay the records of earlier code.

mod breaks;
mod fields;
mod file;

use std::collections::BTreeSet;
use std::env;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use idem_core::macros::{Escaped, RuntimeEngine};
use idem_core::observer::{ObservedCall, Observer, Written};
use idem_core::{Engine, EngineBuilder, MemoryStore, with_engine};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use self::file::File;
use crate::failure::Failure;

const VARIABLE: &str = "IDEM_ADD_RECORDS";

/// A new operation has no records, although its side effect may have happened under another one's.
const MOVED_STEP: &str = "If a new operation does work that was part of another annotated function, a retry that replays \
    that function would do the work again. In that case, undo the change, or call it from inside that function.\n\n";

/// How long the engine must be idle after the scenario has returned.
const IDLE_TIME: Duration = Duration::from_millis(100);
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// Checks that a deploy of this code would not break the retries of earlier calls.
///
/// This runs `scenario` on a new in-memory engine, and compares its calls with the records in `file`, which you commit.
/// A relative path starts at your package's directory. `configure` gives the engine your service's policy, fallbacks
/// and `migrate`. Give a fallback a [`MemoryStore`] in place of its old store.
///
/// ```no_run
/// use idem::Engine;
/// use idem::testing::{Failure, check_records};
///
/// #[idem::idempotent(name = "invoices.create", key = order)]
/// async fn create_invoice(order: &str, cents: u64) -> Result<u64, idem::Error> {
///     Ok(17)
/// }
///
/// #[tokio::main] // `#[tokio::test]` in your project
/// async fn main() -> Result<(), Failure> {
///     let scenario = async |_engine: &Engine| {
///         create_invoice("order-1", 4200).await.unwrap();
///     };
///     check_records("tests/records.jsonl", |builder| builder, scenario).await
/// }
/// ```
///
/// # The scenario
///
/// The bodies run as usual. Annotated functions find the engine automatically, also in spawned tasks, and a layer needs
/// the one that `scenario` receives. With `tx`, start from an empty database.
///
/// Keys, scopes and compared arguments must be the same in each run, including those of nested calls. Results may
/// contain random IDs and times. If a step takes an earlier step's ID, stub the service that creates it, so that the ID
/// is the same in each run. The keys of a map in a result may vary if they contain digits, or have a fixed length of at
/// least 12 bytes, as IDs do. Other keys count as fields.
///
/// After `scenario` has returned, the check waits up to 30 seconds for running calls, such as detached ones. It ends
/// once the engine has been idle for 100 ms, so await any task that makes its call later.
///
/// # The file
///
/// Each line holds a record's identity, whether it has `tx`, its fingerprint, and any stored result or error. Keys and
/// results are in plain text, so use no real secrets. Each test needs its own file.
///
/// A call fails the check until it has a line, and again when its result gains a field. With `IDEM_ADD_RECORDS=1`, the
/// check adds those lines, provided that it has found no other problem. That run still fails, so the variable cannot
/// hide anything in CI. **No line is ever changed or removed.** To accept a break, or once the records that a line
/// stands for have expired, delete it yourself.
///
/// # What the check cannot see
///
/// - A change of the store, its prefix or its schema, or of the label of a downstream or provider key.
/// - Calls on another engine, and calls that the scenario does not make.
/// - A variant that the scenario leaves unused, a field that `skip_serializing_if` omits, and the content of a `None`
///   or an empty collection.
/// - Values that the scenario does not have, such as one that no longer fits a narrower integer. Give each argument a
///   different value, or swapping two goes unnoticed.
/// - A variant that a call returns instead of the one in its line. Add a call with another key for it.
/// - A side effect that moves out of an annotated function. If it moves into a new one, the check only cautions you.
/// - A value that keeps its field but changes its meaning, such as cents that become euros, and a renamed field that a
///   flattened map takes in.
/// - The response that a layer stores, which is replayed unchanged.
/// - Whether old code can read new records during a rollout.
///
/// # Errors
///
/// Returns a [`Failure`] that lists each problem with its cure:
///
/// - No call would find a line's record, even through a [`Fallback`](idem_core::Fallback), or it would fail with
///   `Mismatch`. Gaining or losing `tx` hides a record, unless [`before_tx`](idem_core::Fallback::before_tx) covers it.
/// - A line's result no longer decodes, even after `migrate`, or its replay loses a field or has another variant. A
///   field or variant that is read through an `alias` must also be written under its old name.
/// - A call is not recorded yet.
/// - The scenario makes no call. Or a call has no key, is refused by idem, finds a record from an earlier run, or
///   returns a result that cannot be stored.
/// - The file is damaged, or the engine's codec is not JSON.
///
/// # Panics
///
/// Panics if `scenario` does, and outside a tokio runtime with a timer.
pub async fn check_records(
    file: impl AsRef<Path>,
    configure: impl FnOnce(EngineBuilder) -> EngineBuilder,
    scenario: impl AsyncFnOnce(&Engine),
) -> Result<(), Failure> {
    let may_add = env::var_os(VARIABLE).is_some_and(|value| !value.is_empty() && value != "0");
    check_records_adding(may_add, file.as_ref(), configure, scenario).await
}

/// Like [`check_records`], but `may_add` replaces the environment variable, which tests share. Not public API.
#[doc(hidden)]
pub async fn check_records_adding(
    may_add: bool,
    path: &Path,
    configure: impl FnOnce(EngineBuilder) -> EngineBuilder,
    scenario: impl AsyncFnOnce(&Engine),
) -> Result<(), Failure> {
    let file = File::read(path)?;
    let observer = Arc::new(Observer::new(&file.records));
    let builder = configure(Engine::builder(MemoryStore::new())).observed_by(Arc::clone(&observer));
    let builder =
        builder.ok_or_else(|| Failure("`check_records` needs JSON: leave `codec` out of its engine".into()))?;
    let engine = builder.build().map_err(|error| Failure(format!("invalid engine: {error}")))?;

    let _registration = RuntimeEngine::new(&Handle::current(), engine.clone());
    with_engine(engine.clone(), Box::pin(scenario(&engine))).await;
    let calls = wait_for_calls(&observer).await?;

    check_scenario(&calls)?;
    breaks::check(&file, &calls)?;
    check_recorded(&file, &calls, may_add)
}

/// Returns all calls, once none is running and none has begun for a while.
async fn wait_for_calls(observer: &Observer) -> Result<Vec<ObservedCall>, Failure> {
    let deadline = Instant::now() + TIME_LIMIT;
    loop {
        let begun = observer.calls().len();
        let running = observer.running();
        sleep(IDLE_TIME).await;
        let calls = observer.calls();
        let Some(busy) = running.or_else(|| Some(calls.get(begun)?.operation.clone())) else { return Ok(calls) };
        if Instant::now() >= deadline {
            return Err(Failure(format!(
                "`{}` is still running {TIME_LIMIT:?} after the scenario has returned. Await or stop its task in the \
                 scenario.",
                Escaped(&busy)
            )));
        }
    }
}

/// Fails if the scenario cannot show what its calls store.
fn check_scenario(calls: &[ObservedCall]) -> Result<(), Failure> {
    let problems: BTreeSet<_> = calls
        .iter()
        .filter_map(|call| Some(Escaped(&format!("`{}` {}", call.operation, problem(call, calls)?)).to_string()))
        .collect();
    if !problems.is_empty() {
        return Err(Failure(Vec::from_iter(problems).join("\n")));
    }
    if calls.iter().all(|call| call.written.is_none()) {
        return Err(Failure(
            "the scenario has made no idempotent call. Await its calls, and pass the engine that it receives to each \
             layer and to `engine = …`."
                .into(),
        ));
    }
    Ok(())
}

fn problem(call: &ObservedCall, calls: &[ObservedCall]) -> Option<String> {
    if let Some(reason) = &call.unstorable {
        return Some(format!(
            "has returned a result that cannot be stored, so a retry would fail with `ResultNotKept`: {reason}. The \
             documentation of `Codec` lists the remedies."
        ));
    }
    if call.has_found_record {
        let mut created =
            calls.iter().filter(|other| !other.has_found_record).filter_map(|other| other.written.as_ref());
        let is_from_this_run = created.any(|record| call.addresses.contains(&record.address));
        return (!is_from_this_run)
            .then(|| "has found a record from an earlier run. Start the scenario with an empty database.".into());
    }
    match &call.error {
        _ if call.written.is_some() => None,
        Some(error) => Some(format!("has failed without running: {error}")),
        None if call.has_key => None,
        None => Some(
            "was called without a valid key, so it has no record to check. Give the call a key, or the request an \
             `Idempotency-Key` header."
                .into(),
        ),
    }
}

/// Fails if the file lacks a line for any of the calls, and adds those lines if it may.
fn check_recorded(file: &File<'_>, calls: &[ObservedCall], may_add: bool) -> Result<(), Failure> {
    let mut written: Vec<_> = calls.iter().filter_map(|call| Some((&call.operation, call.written.as_ref()?))).collect();
    // A line with a result also covers the failed attempts before it.
    written.sort_by_key(|(_, record)| record.result.is_none());
    let mut records = file.records.clone();
    let mut problems = BTreeSet::new();
    for (operation, record) in written {
        if let Some(part) = unrecorded_part(record, &records) {
            problems.insert(Escaped(&format!("not recorded yet: {part} of `{operation}`")).to_string());
            records.push(record.clone());
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    let path = file.path.display();
    let next_step = if may_add {
        file::add(file.path, &records[file.records.len()..])?;
        format!(
            "The missing lines were added to {path}. Commit that file, and run the test again without `{VARIABLE}`."
        )
    } else {
        format!("Run this test with `{VARIABLE}=1` to add the missing lines to {path}, and commit that file.")
    };
    let is_new =
        |record: &Written| file.records.iter().all(|old| old.address.identity.name() != record.address.identity.name());
    let caution = if !file.records.is_empty() && records.iter().any(is_new) { MOVED_STEP } else { "" };
    Err(Failure(format!("{}\n\n{caution}{next_step}", Vec::from_iter(problems).join("\n"))))
}

/// Describes what `record` has that none of the `records` of the same call has.
fn unrecorded_part(record: &Written, records: &[Written]) -> Option<String> {
    let own: Vec<_> = records
        .iter()
        .filter(|other| other.address == record.address && other.fingerprint == record.fingerprint)
        .collect();
    if own.is_empty() {
        return Some("a call".into());
    }
    let (ending, json) = record.result.as_ref()?;
    let results = own.iter().filter_map(|other| other.result.as_ref()).filter(|(other, _)| other == ending);
    fields::gained(json, results.map(|(_, json)| json.as_str()))
}
