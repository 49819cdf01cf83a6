//! The side effect that all contenders run. It does almost nothing, so that the overhead around it is measurable.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use tokio::sync::Notify;

/// A call whose key has this prefix runs until [`end_held`] is called.
const HELD: &str = "held";

/// The length of a key: that of a UUID.
pub(crate) const KEY_BYTES: usize = 36;

static RUNS: AtomicU64 = AtomicU64::new(0);
static END: Notify = Notify::const_new();
static RESULT_BYTES: AtomicUsize = AtomicUsize::new(KEY_BYTES);

/// Returns a receipt whose length was set by [`set_result_bytes`].
pub(crate) async fn effect(order: &str) -> String {
    count_run();
    if order.starts_with(HELD) {
        END.notified().await;
    }
    let mut receipt = String::with_capacity(result_bytes());
    receipt.push_str(order);
    receipt.extend(std::iter::repeat_n('.', result_bytes() - order.len()));
    receipt
}

pub(crate) fn count_run() {
    RUNS.fetch_add(1, Ordering::Relaxed);
}

fn result_bytes() -> usize {
    RESULT_BYTES.load(Ordering::Relaxed)
}

/// Sets the length of subsequent results, which must be at least that of a key.
pub(crate) fn set_result_bytes(bytes: usize) {
    RESULT_BYTES.store(bytes, Ordering::Relaxed);
}

/// Returns whether `receipt` is the result of `effect` for `order`.
pub(crate) fn is_receipt(receipt: &str, order: &str) -> bool {
    receipt.len() == result_bytes() && receipt.starts_with(order)
}

/// Returns how many times the side effect has run.
pub(crate) fn runs() -> u64 {
    RUNS.load(Ordering::Relaxed)
}

/// Returns a key of 36 characters, which is the length of a UUID.
pub(crate) fn key(round: usize, caller: usize, number: usize) -> String {
    format!("{round:08x}-{caller:04x}-{number:022x}")
}

/// Returns a key whose side effect runs until [`end_held`] is called.
pub(crate) fn held_key() -> String {
    format!("{HELD}{:032}", 0)
}

/// Lets one side effect that is waiting under [`held_key`] finish.
pub(crate) fn end_held() {
    END.notify_one();
}
