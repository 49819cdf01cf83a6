//! Chooses the runtime on which a request waits for a connection and uses it.
//!
//! A connection works only while the runtime that opened it is running. A current-thread runtime stops whenever a task
//! blocks it, and between its `block_on` calls, so it must not hold connections that other runtimes need.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::Poll;

use idem_core::store::shared_runtime;
use tokio::runtime::{Handle, Id, RuntimeFlavor};

use super::pool::Pool;

/// The return of a connection to its pool. Another thread can cancel it by dropping the future.
type Release = Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>;

/// The runtimes that have used a store.
#[derive(Debug, Default)]
pub(super) struct Runtimes {
    first: OnceLock<(Id, RuntimeFlavor)>,
    /// Set once a second runtime has arrived.
    sharing: OnceLock<()>,
    /// The releases in flight on the first runtime, if it has a single thread.
    releases: Mutex<Vec<Weak<Release>>>,
}

impl Runtimes {
    /// Returns the caller's runtime, or idem's own for a current-thread runtime that shares the store.
    pub(super) fn choose(&self, pool: &Pool) -> Handle {
        let caller = Handle::current();
        let (first, flavor) = self.first.get_or_init(|| (caller.id(), caller.runtime_flavor()));
        if *first != caller.id() && self.sharing.get().is_none() {
            self.begin_sharing(*flavor == RuntimeFlavor::CurrentThread, pool);
        }
        self.place(caller)
    }

    /// Awaits `release`, which returns a connection to the pool. Drops it instead if the connection belongs to a
    /// current-thread runtime that shares the store, or as soon as that runtime begins to.
    ///
    /// The caller already has its reply, so such a runtime may stop at any moment. Aborting the task would not free the
    /// connection, because only the runtime itself drops an aborted task.
    pub(super) async fn run_release(&self, release: impl Future<Output = ()> + Send + 'static) {
        if self.first.get() != Some(&(Handle::current().id(), RuntimeFlavor::CurrentThread)) {
            return release.await;
        }
        let release: Arc<Release> = Arc::new(Mutex::new(Some(Box::pin(release))));
        {
            let mut releases = lock(&self.releases);
            if self.is_misplaced() {
                return;
            }
            releases.retain(|release| release.strong_count() > 0);
            releases.push(Arc::downgrade(&release));
        }
        poll_fn(|context| lock(&release).as_mut().map_or(Poll::Ready(()), |release| release.as_mut().poll(context)))
            .await;
    }

    /// Discards the connections that the first runtime is not using, if it has a single thread.
    fn begin_sharing(&self, is_first_single_threaded: bool, pool: &Pool) {
        // Held until `sharing` is set, so that each release is either listed here or finds itself misplaced.
        let mut releases = lock(&self.releases);
        self.sharing.get_or_init(|| {
            for release in releases.drain(..).filter_map(|release| release.upgrade()) {
                *lock(&release) = None;
            }
            if is_first_single_threaded {
                pool.discard_idle();
            }
        });
    }

    fn place(&self, caller: Handle) -> Handle {
        if caller.runtime_flavor() == RuntimeFlavor::CurrentThread && self.sharing.get().is_some() {
            shared_runtime().unwrap_or(caller)
        } else {
            caller
        }
    }

    /// Returns whether the current task has started on a current-thread runtime that now shares the store.
    fn is_misplaced(&self) -> bool {
        self.place(Handle::current()).id() != Handle::current().id()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
