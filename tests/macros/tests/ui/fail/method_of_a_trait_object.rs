use idem::{Error, idempotent};

trait Handler {
    fn run(&self, event: u64) -> Result<(), Error>;
}

impl dyn Handler {
    #[idempotent(name = "events.handle", key = event)]
    async fn handle(&self, event: u64) -> Result<(), Error> {
        self.run(event)
    }
}

fn main() {}
