//! Lists as keys, which 70c77ef introduced.

use crate::keys::{Message, keyed};

/// Makes each call on the current engine and returns the results.
pub async fn call_all() -> Vec<String> {
    let results = [
        keyed(["a", "b"]).await,
        keyed([["a", "b"]]).await,
        keyed((1, Vec::<u8>::new(), vec![2])).await,
        keyed([Message { id: 1, note: None }, Message { id: 2, note: Some(3) }]).await,
    ];
    results.iter().map(|result| format!("{result:?}")).collect()
}
