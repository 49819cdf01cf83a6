//! The current attempt in the part of a closure that runs before it returns its future.

use std::future::{Ready, ready};

use idem_core::{Attempt, Engine, Error, Errors};

/// Returns the current attempt's downstream key, without waiting to be polled.
fn mail() -> Ready<Result<String, Error>> {
    ready(Ok(Attempt::current().downstream_key("mailer")))
}

#[tokio::test(start_paused = true)]
async fn a_closure_inside_another_call_has_its_own_attempt() {
    let engine = Engine::in_memory();
    let call = |user: u32| engine.operation("mail").key(&user);
    let own_key = async |user| call(user).run(async |_| mail().await).await;
    let batch = engine.operation("batch").key("today").run(async |_| {
        Ok::<_, Error>(vec![
            call(1).run(|_| mail()).await?,
            call(2).errors(Errors::new()).run(|_| mail()).await?,
            call(3).recover(async || Ok(None)).at_once().run(|_| mail()).await?,
            call(4).map_err(|error| error).run(|_| mail()).await?,
        ])
    });
    let keys = batch.await.expect("the mails are sent");
    for (user, key) in (1..).zip(keys) {
        call(user).forget().await.expect("the store works");
        assert_eq!(own_key(user).await, Ok(key));
    }
}
