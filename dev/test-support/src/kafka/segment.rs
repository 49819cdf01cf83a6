//! Reads the headers of the record batches in a log segment. A client does not reveal how a batch was compressed.

/// The positions of two fields in a batch. The length counts the bytes that follow it.
const LENGTH_END: usize = 12;
const ATTRIBUTES_LOW_BYTE: usize = 22;
const CODEC_MASK: u8 = 0b111;
const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

/// Returns the codec of each batch.
pub(super) fn codecs(mut segment: &[u8]) -> Vec<&'static str> {
    let mut codecs = Vec::new();
    while let Some(attributes) = segment.get(ATTRIBUTES_LOW_BYTE) {
        codecs.push(CODECS[usize::from(attributes & CODEC_MASK)]);
        let length = segment[..LENGTH_END].last_chunk().expect("the length precedes the attributes");
        let end = LENGTH_END + u32::from_be_bytes(*length) as usize;
        segment = segment.get(end..).unwrap_or_default();
    }
    codecs
}
