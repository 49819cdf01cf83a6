use idem::idempotent;

struct Payout {
    id: u64,
    cents: u64,
}

impl Payout {
    #[idempotent(name = "payouts.send", key = (self.id, day))]
    async fn send(&self, day: u32) -> Result<u64, idem::Error> {
        Ok((*self).cents)
    }
}

fn main() {}
