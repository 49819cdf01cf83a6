use idem::idempotent;

struct Payout {
    id: u64,
    cents: u64,
}

impl Payout {
    #[idempotent(name = "payouts.send", key = self.id)]
    async fn send(&self) -> Result<u64, idem::Error> {
        Ok(self.cents)
    }
}

fn main() {}
