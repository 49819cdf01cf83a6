use idem::{Error, idempotent};

struct Charge {
    cents: u64,
    fee: u64,
}

#[async_trait::async_trait]
trait Pay: Sized {
    #[idempotent(name = "pay", key = id)]
    async fn pay(&self, id: u8, Charge { cents, fee }: &Charge) -> Result<u64, Error> {
        Ok(cents + fee)
    }
}

#[idempotent(key = id)]
async fn refund(id: u8, #[cfg(any())] cents: u32, #[cfg(all())] cents: u64) -> Result<u64, Error> {
    Ok(cents)
}

macro_rules! first {
    ($name:ident) => {
        ($name, _)
    };
}

#[idempotent(key = id)]
async fn capture(id: u8, first!(cents): (u64, u8)) -> Result<u64, Error> {
    Ok(cents)
}

fn main() {}
