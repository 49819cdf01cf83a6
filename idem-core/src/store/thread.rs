//! The thread for store requests that must not depend on their caller's runtime.

use std::sync::OnceLock;

use tokio::runtime::{self, Handle};

/// Returns the runtime of idem's own thread, which starts on first use, or `None` if it cannot start. Not public API.
#[doc(hidden)]
pub fn shared_runtime() -> Option<Handle> {
    static THREAD: OnceLock<Option<Handle>> = OnceLock::new();
    THREAD.get_or_init(start_thread).clone()
}

fn start_thread() -> Option<Handle> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    let thread = std::thread::Builder::new().name("idem-renewer".to_owned());
    let run = move || {
        let runtime = runtime::Builder::new_current_thread().enable_all().build().ok()?;
        sender.send(runtime.handle().clone()).ok()?;
        runtime.block_on(std::future::pending::<Option<()>>())
    };
    thread.spawn(run).ok()?;
    receiver.recv().ok()
}
