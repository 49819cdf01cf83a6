use std::io;

async fn book(engine: &idem::Engine, id: u8) -> io::Result<u8> {
    let call = engine.operation("book").key(&id).at_most_once();
    call.recover(async || Ok(None)).map_err(io::Error::other).run(async |_| Ok(id)).await
}

fn main() {}
