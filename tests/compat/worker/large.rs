//! Renders one file that fits in the default `max_result` only once it is compressed, and exits.

use idem::{Engine, Error, RedisStore};

#[tokio::main]
pub(crate) async fn run(url: &str) {
    let builder = Engine::builder(RedisStore::from_url(url).expect("a URL"));
    let engine = builder.store_timeout(std::time::Duration::from_secs(30)).build().expect("an engine");
    let file: Vec<u8> = (0..500_000_u32).map(|index| index.wrapping_mul(0x9e37_79b9).to_be_bytes()[0]).collect();
    let body = async |_| {
        print!("rendered, ");
        Ok::<_, Error>(file.clone())
    };
    match engine.operation("large.render").key("invoice").run(body).await {
        Ok(result) => println!("{}", if result == file { "returned" } else { "returned another file" }),
        Err(error) => println!("{}", error.kind().as_str()),
    }
}
