//! A program written for f0df1c4. It names the public paths that this release added.

use std::io;

use idem::MemoryStore;
use idem::store::{RecordStore, Store, StoreError};

const _: fn(&MemoryStore) -> usize = <MemoryStore as RecordStore>::result_limit;
const _: fn(&MemoryStore) -> usize = <MemoryStore as Store>::max_payload;
const _: fn(io::Error) -> StoreError = StoreError::throttled;
const _: fn(&'static str) -> StoreError = StoreError::throttled;
