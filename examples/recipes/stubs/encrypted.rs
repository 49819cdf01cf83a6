include!("../encrypted.rs");

use std::cell::Cell;

use crate::downstream;

thread_local! {
    /// The current key's ID, and the IDs of all keys.
    static DEPLOYED: Cell<(u8, &'static [u8])> = const { Cell::new((1, &[1])) };
}

/// Anyone can guess these keys. Load random ones from your secrets manager instead.
fn keyring() -> Keyring {
    let (current, ids) = DEPLOYED.get();
    Keyring { current: current.into(), keys: ids.iter().map(|&id| (id.into(), [id; 32])).collect() }
}

async fn create_token(user: u64) -> anyhow::Result<String> {
    let number = downstream::request("create_token", user.to_string()).await?;
    Ok(format!("secret-{number}"))
}

pub(crate) async fn call() -> anyhow::Result<String> {
    let Encrypted(token) = issue_token(7, "request-1").await?;
    Ok(token)
}
