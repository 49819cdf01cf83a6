use idem::{Engine, Error};

async fn book(engine: &Engine, id: u8) -> Result<u8, Error> {
    let call = engine.operation("book").key(&id).at_most_once();
    call.recover(async || Ok(None)).run(async |attempt| Ok(id + u8::from(attempt.is_takeover()))).await
}

fn main() {}
