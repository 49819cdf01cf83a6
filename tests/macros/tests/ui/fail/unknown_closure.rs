use idem::{Error, idempotent};

#[idempotent(name = "charge", key = id, unknown = |_| id > 0)]
async fn charge(id: u8) -> Result<u8, Error> {
    Ok(id)
}

fn main() {}
