//! The work itself, the same on all sides: nearly nothing, so that what is around it shows.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use tokio::sync::Notify;

/// Keys that begin so run until [`end_held`] is called.
const HELD: &str = "held";

/// The length of a key: that of a UUID.
pub(crate) const KEY_BYTES: usize = 36;

static RUNS: AtomicU64 = AtomicU64::new(0);
static END: Notify = Notify::const_new();
static RESULT_BYTES: AtomicUsize = AtomicUsize::new(KEY_BYTES);

/// Gives a receipt of [`set_result_bytes`] characters.
pub(crate) async fn effect(order: &str) -> String {
    RUNS.fetch_add(1, Ordering::Relaxed);
    if order.starts_with(HELD) {
        END.notified().await;
    }
    let mut receipt = String::with_capacity(result_bytes());
    receipt.push_str(order);
    receipt.extend(std::iter::repeat_n('.', result_bytes() - order.len()));
    receipt
}

fn result_bytes() -> usize {
    RESULT_BYTES.load(Ordering::Relaxed)
}

/// How long the results are from now on: at least as long as a key.
pub(crate) fn set_result_bytes(bytes: usize) {
    RESULT_BYTES.store(bytes, Ordering::Relaxed);
}

/// Whether this is what `effect` gives for `order`.
pub(crate) fn is_receipt(receipt: &str, order: &str) -> bool {
    receipt.len() == result_bytes() && receipt.starts_with(order)
}

/// How often the effect has happened.
pub(crate) fn runs() -> u64 {
    RUNS.load(Ordering::Relaxed)
}

/// A key of 36 characters, as a UUID has.
pub(crate) fn key(round: usize, caller: usize, number: usize) -> String {
    format!("{round:08x}-{caller:04x}-{number:022x}")
}

/// A key whose effect goes on until [`end_held`].
pub(crate) fn held_key() -> String {
    format!("{HELD}{:032}", 0)
}

/// Ends the one effect that is held now.
pub(crate) fn end_held() {
    END.notify_one();
}
