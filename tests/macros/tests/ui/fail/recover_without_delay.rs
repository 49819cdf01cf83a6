use idem::{Error, idempotent};

async fn find(id: u8) -> Result<Option<u8>, Error> {
    Ok(Some(id))
}

#[idempotent(name = "book", key = id, at_most_once, recover = find(id))]
async fn book(id: u8) -> Result<u8, Error> {
    Ok(id)
}

fn main() {}
