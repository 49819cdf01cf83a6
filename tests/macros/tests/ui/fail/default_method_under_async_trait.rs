use async_trait::async_trait;
use idem::{Error, idempotent};

#[async_trait]
trait Handler: Sync {
    async fn run(&self, event: u64) -> Result<(), Error>;

    #[idempotent(name = "events.handle", key = event)]
    async fn handle(&self, event: u64) -> Result<(), Error> {
        self.run(event).await
    }
}

fn main() {}
