use idem::{Error, idempotent};

struct Job {
    cents: u64,
    lock: tokio::sync::OwnedMutexGuard<()>,
}

#[idempotent(key = id, detach)]
async fn run(id: u8, Job { cents, .. }: Job) -> Result<u64, Error> {
    Ok(cents)
}

#[async_trait::async_trait]
trait Run {
    #[idempotent(name = "run", key = id, skip_all, detach)]
    async fn run(&self, id: u8, Job { cents, lock: _ }: Job) -> Result<u64, Error> {
        Ok(cents)
    }
}

fn main() {}
