//! Replacing your own deduplication.

#[idem::idempotent(name = "tickets.open", key = request, retention = "7d")]
async fn open_ticket(request: &str, subject: &str) -> anyhow::Result<u64> {
    // Your code, which returns a new or a cached ticket number.
    let ticket = open_with_set_nx(request, subject).await?;
    // A conflict must be an error, because an `Ok` would be replayed.
    ticket.ok_or_else(|| anyhow::anyhow!("another instance holds the old lock"))
}

// The rest tests the recipe.

static REPLIES: std::sync::Mutex<Vec<Option<u64>>> = std::sync::Mutex::new(Vec::new());

async fn open_with_set_nx(_request: &str, _subject: &str) -> anyhow::Result<Option<u64>> {
    Ok(REPLIES.lock().expect("the list").remove(0))
}

#[tokio::test]
async fn a_conflict_of_the_old_lock_is_not_replayed() {
    idem::test_engine!();
    REPLIES.lock().unwrap().extend([None, Some(42)]);
    open_ticket("request-1", "Cannot log in").await.unwrap_err();
    for _ in 0..2 {
        assert_eq!(open_ticket("request-1", "Cannot log in").await.unwrap(), 42);
    }
}
