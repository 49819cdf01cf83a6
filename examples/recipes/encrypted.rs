// An encrypted result. See docs/recipes.md.
// Run it with `cargo run --example recipes --features axum,redis-streams encrypted`.
//
// This needs `ring = "0.17"`, and `serde` with the `derive` feature. Serde passes no
// context, so write a function `keyring()` that returns a `&'static Keyring`. Load it at
// startup from your secrets manager, with the same random keys in every instance.
//
// Each record names its key, so you can rotate keys in a rolling deploy. With random
// nonces, AES-GCM is safe for about four billion results per key, so rotate well before
// that. Finish each step on every instance before you start the next:
//
// 1. Add the new key under a new ID.
// 2. Make it `current`.
// 3. Wait for the longest retention, and then remove the old key.
//
// If a record's key is missing or its ciphertext was altered, duplicates fail with
// `Undecodable`. If the current key is missing, the first caller still receives its
// value, and duplicates fail with `ResultNotKept`. The body does not run again in either
// case.
//
// The wrapper has these limits:
//
// - Keys, scopes, fingerprints, `keep` errors, dead letters and outbox rows stay as they
//   are, and the ciphertext reveals the value's length.
// - The ciphertext is not bound to its record, so anyone with write access to the store
//   can copy it to another key, and have it replayed there.
// - JSON writes each byte of the ciphertext as a number, which takes about 3.6 times the
//   space, so encode large values as Base64.
// - `idem show --result` prints the ciphertext.

use std::collections::HashMap;

use idem::{Codec, idempotent};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::error::Unspecified;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

#[idempotent(name = "tokens.issue", scope = user, key = request)]
async fn issue_token(user: u64, request: &str) -> anyhow::Result<Encrypted<String>> {
    let token = create_token(user).await?; // your code
    Ok(Encrypted(token))
}

/// Serializes as ciphertext. It has no `Debug`, so that it cannot be logged by mistake.
struct Encrypted<T>(T);

impl<T: Serialize> Serialize for Encrypted<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let plain = Codec::Json.encode(&self.0, usize::MAX).map_err(ser::Error::custom)?;
        let sealed = keyring().seal(plain); // your code provides `keyring`
        sealed.map_err(|_| ser::Error::custom("cannot encrypt"))?.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Encrypted<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let plain = keyring().open(Sealed::deserialize(deserializer)?);
        let plain = plain.map_err(|_| de::Error::custom("cannot decrypt"))?;
        Codec::Json.decode(&plain).map(Self).map_err(de::Error::custom)
    }
}

#[derive(Serialize, Deserialize)]
struct Sealed {
    key_id: u32,
    nonce: [u8; NONCE_LEN],
    ciphertext: Vec<u8>,
}

struct Keyring {
    /// The ID of the key that encrypts. Every key can decrypt.
    current: u32,
    keys: HashMap<u32, [u8; 32]>,
}

impl Keyring {
    fn key(&self, id: u32) -> Result<LessSafeKey, Unspecified> {
        let bytes = self.keys.get(&id).ok_or(Unspecified)?;
        // This type is "less safe" because its caller chooses the nonces.
        UnboundKey::new(&AES_256_GCM, bytes).map(LessSafeKey::new)
    }

    fn seal(&self, mut bytes: Vec<u8>) -> Result<Sealed, Unspecified> {
        let key = self.key(self.current)?;
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce)?;
        let unique = Nonce::assume_unique_for_key(nonce);
        key.seal_in_place_append_tag(unique, Aad::empty(), &mut bytes)?;
        Ok(Sealed { key_id: self.current, nonce, ciphertext: bytes })
    }

    fn open(&self, mut sealed: Sealed) -> Result<Vec<u8>, Unspecified> {
        let key = self.key(sealed.key_id)?;
        let nonce = Nonce::assume_unique_for_key(sealed.nonce);
        Ok(key.open_in_place(nonce, Aad::empty(), &mut sealed.ciphertext)?.to_vec())
    }
}
