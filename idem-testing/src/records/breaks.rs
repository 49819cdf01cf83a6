//! Finds the lines whose retries would break, and explains why.

use idem_core::macros::Escaped;
use idem_core::observer::{Address, ObservedCall, Reread, Written};

use super::fields;
use super::file::File;
use crate::failure::Failure;

const RUNS_AGAIN: &str = "so a retry would not find this record, and would run again";

/// Fails with a message for each line that today's calls would not find or not replay.
pub(super) fn check(file: &File<'_>, calls: &[ObservedCall]) -> Result<(), Failure> {
    let calls: Vec<_> = calls.iter().filter(|call| call.written.is_some()).collect();
    let mut messages = Vec::new();
    let mut has_unmatched = false;
    for (index, record) in file.records.iter().enumerate() {
        let accepting: Vec<_> = calls.iter().copied().filter(|call| call.accepts(record)).collect();
        let problem = if accepting.is_empty() {
            has_unmatched = true;
            Some(why_unmatched(record, &calls, &file.records))
        } else {
            record.result.as_ref().and_then(|(_, json)| why_not_replayed(index, json, &accepting))
        };
        if let Some(problem) = problem {
            let message = format!("`{}`: {problem}", record.address.identity.name());
            messages.push(format!("{}:{}: {}", file.path.display(), file.numbers[index], Escaped(&message)));
        }
    }
    if messages.is_empty() {
        return Ok(());
    }
    if has_unmatched {
        messages.push(
            "The scenario itself may have changed instead. It must make the same calls in each run, with the same keys \
             and arguments, and await its tasks. If a key or an argument is random, such as an ID that an earlier step \
             returns, use a stub that returns the same value in each run. No other test may use its file."
                .into(),
        );
    }
    messages.push(
        "To accept a break, or once such records have expired, delete the line. No lines are added until each break is \
         cured or accepted."
            .into(),
    );
    Err(Failure(messages.join("\n\n")))
}

/// Explains why no call accepts `record`, from the call that is most like the one that wrote it.
fn why_unmatched(record: &Written, calls: &[&ObservedCall], records: &[Written]) -> String {
    let Address { identity, in_tx } = &record.address;
    if calls.iter().any(|call| call.addresses.contains(&record.address)) {
        return "the compared arguments have changed, so a retry would fail with `Mismatch` (422) until the record \
                expires. Make a new field, or a new last argument, an `Option` that is `None` in this call. A new \
                argument can also be skipped. Undo any other change, including one in what a layer compares."
            .into();
    }
    if let Some(call) = calls.iter().find(|call| call.addresses.iter().any(|address| address.identity == *identity)) {
        return if *in_tx {
            format!(
                "the call has lost `tx`, {RUNS_AGAIN}. Undo the change, unless your engine has a `PostgresStore` on \
                 the same tables."
            )
        } else {
            format!(
                "the call has gained `tx`, {RUNS_AGAIN}. Stop the old processes before the deploy, and give the engine \
                 `Fallback::new().operation({:?}).before_tx()`. If it has a `PostgresStore` on the same tables, only \
                 this test needs that fallback.",
                call.operation
            )
        };
    }
    let new_calls = || calls.iter().filter(|call| !records.iter().any(|record| call.accepts(record)));
    let new_identities = || new_calls().flat_map(|call| &call.addresses).map(|address| &address.identity);
    let old = identity.name();
    if let Some(new) = new_identities().find(|new| new.name() == old) {
        let part = match new.scope_parts().zip(identity.scope_parts()) {
            None => "scope or key",
            Some((new, old)) if new == old => "key",
            Some(_) => "scope",
        };
        return format!("the {part} has changed, {RUNS_AGAIN}. Undo the change, because no fallback can cover it.");
    }
    // Several operations may have the same key, so this also compares the arguments, and names only a sole candidate.
    let mut new_names: Vec<_> = new_calls()
        .filter(|call| call.fingerprints.contains(&record.fingerprint))
        .filter(|call| {
            let own = &call.addresses[0].identity;
            own.scope_parts() == identity.scope_parts() && own.key_parts() == identity.key_parts()
        })
        .map(|call| call.operation.as_str())
        .collect();
    new_names.dedup();
    let (cause, new) = match new_names[..] {
        [new] => (format!("the operation now seems to be called `{new}`, {RUNS_AGAIN}. Keep"), new),
        _ => (
            format!("no call has this name and key, {RUNS_AGAIN}. If the operation was renamed or moved, keep"),
            "NEW_NAME",
        ),
    };
    format!(
        "{cause} the old name with `name = {old:?}`, or give the engine `Fallback::new().renamed({old:?}, {new:?})`, \
         in the steps on the Migrations page of the manual."
    )
}

/// Explains why the `accepting` calls would not replay `json`, which is the result of the record `index`.
fn why_not_replayed(index: usize, json: &str, accepting: &[&ObservedCall]) -> Option<String> {
    let rereads = accepting.iter().flat_map(|call| call.rereads.iter().map(move |reread| (call, reread)));
    let mut rereads = rereads.filter(|(_, (of, _))| *of == index).peekable();
    if rereads.peek().is_none() {
        return Some(
            "the body has not returned, so the stored result could not be checked. Let the scenario finish this call."
                .into(),
        );
    }
    rereads.find_map(|(call, (_, reread))| match reread {
        Ok(reread) => why_changed(reread),
        Err(reason) => {
            let today = call.written.as_ref().and_then(|written| written.result.as_ref());
            let retyped = today.and_then(|(_, today)| fields::retyped(json, today));
            let retyped = retyped.map_or_default(|field| format!(" The type of {field} has changed."));
            Some(format!(
                "a retry would fail with `Undecodable` (500), because the stored result is {reason}.{retyped} Undo any \
                 incompatible change, or convert old results with `EngineBuilder::migrate`."
            ))
        }
    })
}

/// Explains how a result that still decodes would differ in a replay.
fn why_changed(reread: &Reread) -> Option<String> {
    if let Some(lost) = fields::lost(reread) {
        return Some(format!(
            "a retry would get a result without the stored value of {lost}. Give a renamed field \
             `#[serde(rename = \"OLD_NAME\", alias = \"NEW_NAME\")]`, and undo any other change. An `alias` alone \
             replays the value, but is reported too, because old code could not read the new name."
        ));
    }
    if let Some(vanished) = fields::vanished(reread) {
        return Some(format!(
            "a replay no longer has {vanished}, which is null here, but may have a value in real records. Give a \
             renamed field `#[serde(rename = \"OLD_NAME\", alias = \"NEW_NAME\")]`, and restore a removed one. If it \
             has only gained `skip_serializing_if`, delete the line, and give the field a value in the scenario."
        ));
    }
    let changed = fields::other_variant(reread)?;
    Some(format!(
        "a retry would get another variant or text in {changed}. Give a renamed variant \
         `#[serde(rename = \"OLD_NAME\", alias = \"NEW_NAME\")]`, and undo any other change."
    ))
}
