//! Reports a body's result to the engine's observer, and decodes the observer's earlier results as the call's type.

use crate::call::replay::read_or_migrate;
use crate::call::run::Run;
use crate::codec::{Codec, EncodeError};
use crate::observer::Reread;
use crate::record::{Ending, Kept};
use crate::returns::{Returns, Verdict};

impl Run {
    /// Notes what the call stores, and what it would have replayed from each earlier record that it accepts.
    pub(super) fn observe<R, E>(&self, returns: &Returns<R, E>, verdict: &Verdict) {
        let Some(observation) = &self.span.observation else { return };
        let mut call = observation.call().clone();
        match verdict {
            Verdict::Finished(ending, Ok(kept)) if self.claim.engine.settings().codec == Codec::Json => {
                if let Some(written) = &mut call.written {
                    written.result = json_of(kept).map(|json| (*ending, json));
                }
            }
            Verdict::Finished(_, Err(error)) if self.claim.policy.get_max_result() > 0 => {
                call.unstorable = Some(describe(error));
            }
            _ => {}
        }
        // This runs the user's `Deserialize` and `migrate`, so it holds no lock.
        for (index, record) in observation.earlier.iter().enumerate() {
            if let Some((ending, json)) = record.result.as_ref().filter(|_| call.accepts(record)) {
                call.rereads.push((index, self.reread(returns, *ending, json)));
            }
        }
        *observation.call() = call;
    }

    /// Decodes `json` as a replay would, and encodes the value again.
    fn reread<R, E>(&self, returns: &Returns<R, E>, ending: Ending, json: &str) -> Result<Reread, String> {
        let mut decoded = None;
        let mut read = |ending, codec, payload: &[u8]| {
            decoded = Some((returns.read(ending, codec, payload)?, payload.to_vec()));
            Ok(())
        };
        let operation = self.claim.instruments.operation();
        read_or_migrate(&self.claim.engine, operation, ending, Codec::Json, json.as_bytes(), &mut read)
            .map_err(|error| format!("{error}{}", error.advice()))?;
        let (reply, input) = decoded.expect("a replay has read its result");
        let encode = || match returns.encode_replayed(&reply) {
            Ok(kept) => Ok(kept.payload.to_vec()),
            Err(error) => Err(format!("decoded as a value that cannot be stored: {}", describe(&error))),
        };
        Ok(Reread { input, outputs: [encode()?, encode()?] })
    }
}

/// Returns the JSON of a result, which may have been compressed to make it fit.
fn json_of(kept: &Kept) -> Option<String> {
    #[cfg(feature = "compression")]
    let kept = &kept.clone().decompressed().ok()?;
    (kept.codec == Some(Codec::Json)).then(|| String::from_utf8_lossy(&kept.payload).into())
}

/// Returns the message of `error`, with the field that has caused it if that is known.
fn describe(error: &EncodeError) -> String {
    let field = if let EncodeError::Lossy { field, .. } = error { field.as_deref() } else { error.missing_field() };
    field.map_or_else(|| error.to_string(), |field| format!("{error}, because of `{field}`"))
}
