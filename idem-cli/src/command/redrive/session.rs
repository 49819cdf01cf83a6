//! Runs a redrive with a progress display, a time limit for each reply, and an orderly stop on a signal.

use std::io;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use idem::queue::{QueueError, Redrive, RedriveReport};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval_at, timeout};

use super::{Options, report};
use crate::error::{Error, Exit};
use crate::output::Output;

/// How often progress is printed if standard error is not a terminal.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Session<'a> {
    pub(super) options: &'a Options,
    /// Names the queue in errors.
    target: String,
    timeout: Duration,
    is_interrupted: Arc<AtomicBool>,
}

impl<'a> Session<'a> {
    pub(super) fn new(options: &'a Options, target: String, timeout: Duration) -> Result<Self, Error> {
        if timeout.is_zero() {
            return Err(Exit::Usage.because("--timeout must be positive"));
        }
        Ok(Self { options, target, timeout, is_interrupted: Arc::default() })
    }

    /// Waits for one request.
    pub(super) async fn request<T>(&self, request: impl Future<Output = Result<T, QueueError>>) -> Result<T, Error> {
        timeout(self.timeout, request).await.map_err(|_| self.timeout_error())?.map_err(|error| self.describe(error))
    }

    /// Runs the redrive that the options select, and prints its report.
    pub(super) async fn redrive(
        &self,
        run: impl AsyncFnOnce(Redrive) -> Result<RedriveReport, QueueError>,
        out: &mut Output,
    ) -> Result<(), Error> {
        let report = self.watch(self.options.yes, run, out).await?;
        self.print(&report, out)
    }

    /// Prints a report, and fails if a signal has cut it short.
    pub(super) fn print(&self, report: &RedriveReport, out: &mut Output) -> Result<(), Error> {
        let is_interrupted = self.is_interrupted.load(Relaxed);
        report::print(report, self.options, is_interrupted, out)?;
        if is_interrupted { Err(Exit::Failure.because("interrupted; repeat the command to continue")) } else { Ok(()) }
    }

    /// Runs a redrive or a dry run until it ends, falls silent, or is interrupted twice.
    pub(super) async fn watch(
        &self,
        should_move: bool,
        run: impl AsyncFnOnce(Redrive) -> Result<RedriveReport, QueueError>,
        out: &Output,
    ) -> Result<RedriveReport, Error> {
        let (sender, mut counts) = watch::channel((0, 0));
        let is_interrupted = Arc::clone(&self.is_interrupted);
        let progress_sender = sender.clone();
        let limit = self.options.limit;
        let redrive = self.options.redrive().dry_run(!should_move).on_progress(move |report| {
            let selected = report.total_selected();
            progress_sender.send_replace((selected, report::total(report) - selected));
            // Unless it is stopped, a RabbitMQ redrive goes on to copy the rest of the queue, to preserve its order.
            // A preview must finish that, or --yes would then move other dead letters than it has shown.
            let must_stop = (should_move && limit == Some(selected)) || is_interrupted.load(Relaxed);
            if must_stop { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let style = ProgressStyle::with_template("{spinner} {msg} ({elapsed})")?;
        let bar = ProgressBar::new_spinner().with_style(style).with_finish(ProgressFinish::AndClear);
        let mut running = pin!(run(redrive));
        let mut signals = signals()?;
        let mut note_timer = interval_at(Instant::now() + NOTE_INTERVAL, NOTE_INTERVAL);
        let mut last_progress = Instant::now();
        loop {
            tokio::select! {
                result = &mut running => return result.map_err(|error| self.describe(error)),
                changed = timeout(self.timeout.saturating_sub(last_progress.elapsed()), counts.changed()) => {
                    changed.map_err(|_| self.timeout_error())??;
                    last_progress = Instant::now();
                    bar.set_message(match *counts.borrow() {
                        (0, 0) => "reading the dead letters".to_owned(),
                        (selected, _) if !should_move && limit == Some(selected) => {
                            "reached --limit; passing over the other dead letters to preserve their order".to_owned()
                        }
                        (selected, skipped) => {
                            format!("selected {} and skipped {skipped} so far", report::dead_letters(selected))
                        }
                    });
                }
                _ = note_timer.tick(), if bar.is_hidden() && !bar.message().is_empty() => out.remark(&bar.message()),
                Some(()) = signals.recv() => {
                    if self.is_interrupted.swap(true, Relaxed) {
                        return Err(Exit::Failure.because("interrupted twice; the last messages may be duplicated"));
                    }
                    bar.suspend(|| out.remark("Stopping after the current messages."));
                }
            }
        }
    }

    pub(super) fn describe(&self, error: QueueError) -> Error {
        match error {
            QueueError::Config(message) => Exit::Usage.because(message),
            QueueError::Client(error) => self.fail(&Error::from(&*error).message),
            other => self.fail(&Error::from(other).message),
        }
    }

    pub(super) fn fail(&self, message: &str) -> Error {
        Exit::Failure.because(format!("{}: {message}", self.target))
    }

    fn timeout_error(&self) -> Error {
        let limit = humantime::format_duration(self.timeout);
        self.fail(&format!("no reply for {limit}; check the broker and its address, or raise --timeout"))
    }
}

/// Catches the signals that would end the process, including the one for a lost terminal.
fn signals() -> io::Result<mpsc::UnboundedReceiver<()>> {
    let (sender, received) = mpsc::unbounded_channel();
    #[cfg(unix)]
    let streams = {
        use tokio::signal::unix::{SignalKind, signal};
        let hangup = (!is_hangup_ignored()).then(SignalKind::hangup);
        [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup).map(signal)
    };
    #[cfg(windows)]
    let streams = [tokio::signal::windows::ctrl_c()];
    for stream in streams {
        let mut stream = stream?;
        let sender = sender.clone();
        tokio::spawn(async move { while stream.recv().await.is_some() && sender.send(()).is_ok() {} });
    }
    Ok(received)
}

/// Returns whether the process was started with SIGHUP ignored, as `nohup` does. A handler would undo that.
#[cfg(unix)]
fn is_hangup_ignored() -> bool {
    use std::io::IsTerminal as _;

    const SIGHUP_BIT: u128 = 1;
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    match mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()) {
        Some(ignored) => ignored & SIGHUP_BIT != 0,
        // Other systems reveal this only to unsafe code, but `nohup` also redirects the output away from a terminal.
        None => !io::stdout().is_terminal() && !io::stderr().is_terminal(),
    }
}
