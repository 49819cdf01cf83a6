//! Decodes the replies to idem's statements, which pack their fields into one `bytea` per row.

use bytes::{Buf, Bytes};
use idem_core::record::{Corrupt, Record};
use idem_core::store::StoreError;

/// The remaining fields of a row.
pub(crate) struct Fields(pub(crate) Bytes);

impl Fields {
    /// Returns the fields of the first row. There are none if there is no row.
    pub(crate) fn first(rows: Vec<Vec<u8>>) -> Self {
        Self(rows.into_iter().next().unwrap_or_default().into())
    }

    pub(crate) fn take(&mut self, length: usize) -> Result<Bytes, StoreError> {
        if self.0.len() < length {
            return Err(StoreError::Ambiguous("Postgres sent a malformed reply".into()));
        }
        Ok(self.0.split_to(length))
    }

    pub(crate) fn flag(&mut self) -> Result<bool, StoreError> {
        Ok(self.take(1)?.get_u8() != 0)
    }

    /// Reads a `bigint`, with negative values as zero.
    pub(crate) fn count(&mut self) -> Result<u64, StoreError> {
        Ok(u64::try_from(self.take(8)?.get_i64()).unwrap_or(0))
    }

    /// Reads the trailing TTL and record, if present.
    pub(crate) fn row(mut self) -> Result<Option<Row>, StoreError> {
        if self.0.is_empty() { Ok(None) } else { Ok(Some(Row { ttl: self.count()?, bytes: self.0 })) }
    }
}

/// A row of `idem_records`.
pub(crate) struct Row {
    /// In milliseconds. Zero if the row has expired.
    pub(crate) ttl: u64,
    pub(crate) bytes: Bytes,
}

impl Row {
    /// Returns the record and its TTL, unless it has expired.
    pub(crate) fn live(&self) -> Option<Result<(Record, u64), Corrupt>> {
        (self.ttl > 0).then(|| Record::from_bytes(&self.bytes).map(|record| (record, self.ttl)))
    }
}
