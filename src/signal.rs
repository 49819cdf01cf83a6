//! The signals that ask a process to stop.

use std::io;

/// Registers handlers for SIGTERM and Ctrl-C, and returns a future that waits for either.
///
/// Kubernetes, Docker and systemd stop a process with SIGTERM, which `tokio::signal::ctrl_c` does not catch. A process
/// that dies from it leaves its running calls crashed. Pass the future to your server or consumer, and then call
/// [`Engine::shutdown`](crate::Engine::shutdown). The [manual](crate::manual::production#graceful-shutdown) has the
/// steps, including the different order that actix-web needs.
///
/// The handlers are registered at once, so a signal that arrives before the future is polled is not lost. They stay
/// registered until the process exits, so a second signal does not end it. On Windows, the future waits for Ctrl-C,
/// Ctrl-Break, and the console's close and shutdown events.
///
/// ```no_run
/// # async fn run(engine: idem::Engine) -> std::io::Result<()> {
/// idem::shutdown_signal()?.await;
/// engine.shutdown(std::time::Duration::from_secs(20)).await;
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Fails if the operating system refuses a handler.
///
/// # Panics
///
/// Panics if it is called outside a tokio runtime with the I/O driver enabled.
pub fn shutdown_signal() -> io::Result<impl Future<Output = ()> + Send + 'static> {
    register()
}

#[cfg(unix)]
fn register() -> io::Result<impl Future<Output = ()> + Send> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

#[cfg(windows)]
fn register() -> io::Result<impl Future<Output = ()> + Send> {
    use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};

    let mut interrupt = ctrl_c()?;
    let mut abort = ctrl_break()?;
    let mut close = ctrl_close()?;
    let mut shutdown = ctrl_shutdown()?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = abort.recv() => {}
            _ = close.recv() => {}
            _ = shutdown.recv() => {}
        }
    })
}
