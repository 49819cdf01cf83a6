//! The task-local behind the deprecated `observe`.

use std::future::Future;

use tokio::sync::watch;

use super::Answered;

tokio::task_local! {
    static LAST: Option<watch::Sender<Option<Answered>>>;
}

/// Runs `future`, and also returns how the last call inside it got its result.
pub(crate) async fn scope<F: Future>(future: F) -> (F::Output, Option<Answered>) {
    let (sender, last) = watch::channel(None);
    let output = LAST.scope(Some(sender), future).await;
    (output, *last.borrow())
}

/// Keeps `call` in the enclosing [`scope`] when it moves to another task.
pub(crate) fn carried<F: Future>(call: F) -> impl Future<Output = F::Output> {
    LAST.scope(LAST.try_with(Clone::clone).ok().flatten(), call)
}

/// Reports the end of a call to the enclosing [`scope`], if there is one.
pub(crate) fn note(answered: Option<Answered>) {
    let _ = LAST.try_with(|last| last.as_ref().map(|last| last.send_replace(answered)));
}
