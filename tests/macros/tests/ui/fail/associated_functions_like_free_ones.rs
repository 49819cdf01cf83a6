use idem::idempotent;

struct Sms;

impl Sms {
    #[idempotent(key = user)]
    async fn send(user: u64) -> Result<u64, idem::Error> {
        Ok(user)
    }
}

trait Channel {
    #[idempotent(key = user)]
    async fn send(user: u64) -> Result<u64, idem::Error> {
        Ok(user)
    }
}

fn main() {}
