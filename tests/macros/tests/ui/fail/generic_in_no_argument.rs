use idem::idempotent;

trait Channel {
    const KIND: &str;
}

#[idempotent(key = user)]
async fn notify<C: Channel>(user: u64) -> Result<String, idem::Error> {
    Ok(format!("{} to {user}", C::KIND))
}

fn main() {}
