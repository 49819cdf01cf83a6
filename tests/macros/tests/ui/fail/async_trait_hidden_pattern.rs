use idem::{Error, idempotent};

#[derive(serde::Serialize)]
struct Money {
    cents: u64,
}

#[async_trait::async_trait]
trait Pay: Sized {
    #[tracing::instrument(skip_all)]
    #[idempotent(name = "pay", key = order)]
    async fn pay(&self, order: u64, Money { cents }: Money) -> Result<u64, Error> {
        Ok(order + cents)
    }

    #[tracing::instrument(skip_all)]
    #[idempotent(name = "wildcard", key = order)]
    async fn wildcard(&self, order: u64, _: Money) -> Result<u64, Error> {
        Ok(order)
    }

    #[tracing::instrument(skip_all)]
    #[idempotent(name = "skipped", key = order, skip_all)]
    async fn skipped(&self, order: u64, Money { cents }: Money) -> Result<u64, Error> {
        Ok(order + cents)
    }
}

fn main() {}
