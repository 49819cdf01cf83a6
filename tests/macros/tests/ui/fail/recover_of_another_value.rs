use idem::{Error, idempotent};

async fn find(id: u8) -> Result<Option<String>, Error> {
    Ok(Some(id.to_string()))
}

#[idempotent(name = "charge", key = id, at_most_once, recover = find(id), recover_after = "at once")]
async fn charge(id: u8) -> Result<u8, Error> {
    Ok(id)
}

fn main() {}
