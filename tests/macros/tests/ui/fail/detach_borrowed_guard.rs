use idem::{Error, idempotent};

#[idempotent(key = id, detach)]
async fn run(id: u8, _: tokio::sync::MutexGuard<'_, ()>) -> Result<u8, Error> {
    Ok(id)
}

fn main() {}
