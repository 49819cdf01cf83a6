//! Notes an engine's calls, so that idem-testing can compare them with the records of earlier code. Not public API.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::fingerprint::Fingerprint;
use crate::identity::Identity;
use crate::record::Ending;

/// Where a record is. This leaves out the store, because a test does not use the real one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// The record's identity.
    pub identity: Identity,
    /// Whether a transaction writes the record.
    pub in_tx: bool,
}

/// What a call writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    /// Where the record is.
    pub address: Address,
    /// The fingerprint that the key is bound to.
    pub fingerprint: Fingerprint,
    /// The stored result or error, if there is one and it is JSON.
    pub result: Option<(Ending, String)>,
}

/// What a call would replay from the result of an earlier record.
#[derive(Debug, Clone)]
pub struct Reread {
    /// The JSON that was decoded, which is the output of `migrate` if that was needed.
    pub input: Vec<u8>,
    /// The decoded value, encoded twice. The two differ where the encoding is random.
    pub outputs: [Vec<u8>; 2],
}

/// What is known about one call.
#[derive(Debug, Clone, Default)]
pub struct ObservedCall {
    /// The operation's current name.
    pub operation: String,
    /// Whether the call has a valid key.
    pub has_key: bool,
    /// Where the call looks for its record.
    pub addresses: Vec<Address>,
    /// The fingerprints that the call accepts.
    pub fingerprints: Vec<Fingerprint>,
    /// Whether an earlier call has left a record at one of the addresses.
    pub has_found_record: bool,
    /// The call's own record, if it was granted a claim.
    pub written: Option<Written>,
    /// The message of idem's error, if the call has failed with one.
    pub error: Option<String>,
    /// Why the call's result cannot be stored, unless the policy discards it anyway.
    pub unstorable: Option<String>,
    /// The index of each earlier record with a result that the call accepts, and its replay or the reason why that
    /// fails. This is empty until the body has returned.
    pub rereads: Vec<(usize, Result<Reread, String>)>,
}

impl ObservedCall {
    /// Returns whether the call would find `record`, and not fail with `Mismatch`.
    #[must_use]
    pub fn accepts(&self, record: &Written) -> bool {
        self.addresses.contains(&record.address) && self.fingerprints.contains(&record.fingerprint)
    }
}

/// Collects the calls of an engine.
#[derive(Debug)]
pub struct Observer {
    earlier: Arc<[Written]>,
    calls: Mutex<Vec<Arc<Mutex<ObservedCall>>>>,
}

impl Observer {
    /// Creates an observer whose calls each decode the results of the `earlier` records that they accept.
    #[must_use]
    pub fn new(earlier: &[Written]) -> Self {
        Self { earlier: earlier.into(), calls: Mutex::default() }
    }

    /// Returns the calls so far, in the order in which they began.
    pub fn calls(&self) -> Vec<ObservedCall> {
        lock(&self.calls).iter().map(|call| lock(call).clone()).collect()
    }

    /// Returns the operation of a call that has not ended, if there is one.
    pub fn running(&self) -> Option<String> {
        // A running call holds the only other reference.
        lock(&self.calls).iter().find(|call| Arc::strong_count(call) > 1).map(|call| lock(call).operation.clone())
    }

    pub(crate) fn begin(&self, operation: &str, has_key: bool) -> Observation {
        let call = Arc::new(Mutex::new(ObservedCall { operation: operation.into(), has_key, ..Default::default() }));
        lock(&self.calls).push(Arc::clone(&call));
        Observation { earlier: Arc::clone(&self.earlier), call }
    }
}

/// A running call's handle to its notes.
pub(crate) struct Observation {
    pub(crate) earlier: Arc<[Written]>,
    call: Arc<Mutex<ObservedCall>>,
}

impl Observation {
    pub(crate) fn call(&self) -> MutexGuard<'_, ObservedCall> {
        lock(&self.call)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
