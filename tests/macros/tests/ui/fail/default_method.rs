use idem::{Error, idempotent};

trait Handler {
    async fn run(&self, event: u64) -> Result<(), Error>;

    #[idempotent(name = "events.handle", key = event)]
    async fn handle(&self, event: u64) -> Result<(), Error> {
        self.run(event).await
    }
}

fn main() {}
