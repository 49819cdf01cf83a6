//! [`SqliteStore`].

use std::path::{Path, PathBuf};
use std::time::Duration;

use idem_core::preflight::{Fault, Grade, Preflight};
use idem_core::protocol::{
    self, Amend, AmendReply, Claim, ClaimReply, Complete, CompleteReply, Confirm, ConfirmReply, InspectReply, List,
    Page, Reading, Release, ReleaseReply, Renew, RenewReply, Resolve, ResolveReply, Step, Stored,
};
use idem_core::store::{Cause, StoreError, or_corrupt, or_newer};
use idem_core::{Durability, Identity, Store};

use crate::error::SqliteError;
use crate::file::File;
use crate::worker::{DEFAULT_TIMEOUT, WorkerHandle};

/// How long the checks at startup wait for a lock, such as that of a backup. The engine gives them ten seconds.
const READY_WAIT: Duration = Duration::from_secs(9);

/// A store that keeps records in a SQLite file of its own, and needs no server.
///
/// ```no_run
/// use idem::{Engine, SqliteStore};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// idem::install(Engine::new(SqliteStore::open("idem.db")?))?;
/// # Ok(()) }
/// ```
///
/// A few processes can share the file if they run on one host and it is on a local disk. Records expire by that host's
/// wall clock, and each new record deletes up to two expired ones.
///
/// # Durability
///
/// A write is acknowledged only once it is on disk, so [`Durability::Fsynced`] is supported but adds nothing. A policy
/// with [`Durability::Replicated`] is a configuration error.
///
/// One flush can take seconds, so the default [`store_timeout`](idem_core::EngineBuilder::store_timeout) is ten seconds.
/// It must be at least ten times the duration of a commit, for each busy process. idem logs a warning if commits are
/// too slow for it.
///
/// Requests run on the store's own thread, where up to 64 share a commit, and never block the runtime. A paused tokio
/// clock skips ahead while that thread works, which makes requests time out. Use the in-memory store in such tests.
///
/// # Failures
///
/// | Situation | New calls | Finished calls |
/// |---|---|---|
/// | The disk is full, or the clock is before 2026 | Fail with `Store` until that is corrected | Replay |
/// | Another program has a transaction open | Fail with `Store` after about `store_timeout`, or up to 30 times that while replays succeed | Replay |
/// | Another program holds an exclusive lock, as one that is stopped during its commit does | Fail with `Store` | The same |
/// | The file or its directory is read-only, or the file was deleted | Fail with `Config` | Replay |
/// | The file is damaged | Fail with `Config` if their commit touches the damaged part | Replay if their record can be read |
/// | The file was replaced, or has a newer format | Fail with `Config` | The same |
///
/// idem never repairs or recreates a damaged file. Each insert also deletes expired records, so one record that is both
/// damaged and expired makes every new call fail.
///
/// A call whose body finishes meanwhile behaves as in any outage. It retries its write for up to a lease before it
/// returns, and then continues in the background.
///
/// [`Engine::ready`](idem_core::Engine::ready) commits a small write, so it detects these situations unless they affect
/// only large results or other parts of the file. It waits up to nine seconds for a lock.
///
/// # WAL mode
///
/// idem does not use WAL mode, so each commit takes several flushes instead of one.
///
/// If a tool such as Litestream needs the mode, stop the service after its first start, and run
/// `PRAGMA journal_mode = WAL` on the file. Repeat that after a restore. Erased results then stay in `idem.db-wal`
/// until they are overwritten. SQLite before 3.51.3 also has a rare bug that can corrupt a file in this
/// mode, so `Engine::preflight` warns about it.
///
/// # Linking
///
/// The store shares one SQLite library with any other driver in the program.
///
/// - If cargo reports a conflict over `libsqlite3-sys` after you have added a driver, run `cargo update`. If the
///   conflict remains, the driver is too old for idem's range of rusqlite, so upgrade it.
/// - A recent rusqlite needs a recent library, such as 3.45.3 for rusqlite 0.44. If linking with `sqlite-system` fails
///   for an undefined `sqlite3_` symbol, run `cargo update rusqlite --precise 0.40.2`, which needs 3.34.1.
#[derive(Debug)]
pub struct SqliteStore {
    path: PathBuf,
    worker: WorkerHandle,
}

impl SqliteStore {
    /// Opens the store at `path`, and creates it if the file is missing or empty. On Unix, a new file gets mode 0600.
    ///
    /// This needs no runtime. It blocks briefly, or for up to ten seconds if another program has locked the file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be created or read, is not an idem store, or has a newer format. An existing file is
    /// then left as it is, except that SQLite rolls back a commit that a crash has interrupted. `path` must not be a URL
    /// or `:memory:`, and its directory must exist.
    ///
    /// With the feature `sqlite-system`, this also fails if the library is older than SQLite 3.16.2.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, SqliteError> {
        Self::start(path.as_ref(), true)
    }

    /// Opens a store that already exists, as a tool or a migration's fallback should.
    ///
    /// # Errors
    ///
    /// Fails as [`open`](Self::open) does, and also if the file is missing or empty.
    pub fn open_existing(path: impl AsRef<Path>) -> Result<Self, SqliteError> {
        Self::start(path.as_ref(), false)
    }

    fn start(path: &Path, may_create: bool) -> Result<Self, SqliteError> {
        let start = || {
            let file = File::open(path, may_create)?;
            let path = file.path.clone();
            Ok(Self { path, worker: WorkerHandle::spawn(file).map_err(SqliteError::config)? })
        };
        start().map_err(|error: SqliteError| error.context(format_args!("cannot open {}", describe(path))))
    }

    /// Deletes every expired record in short transactions, and returns how many there were. For the `idem` command, and
    /// not public API.
    #[doc(hidden)]
    pub async fn delete_expired(&self) -> Result<usize, StoreError> {
        // On a busy store, records keep expiring, so a later cutoff might never leave a batch empty.
        let cutoff = crate::table::now();
        let mut count = 0;
        while let deleted @ 1.. = self.worker.run(move |table| table.sweep_batch(cutoff)).await? {
            count += deleted;
        }
        Ok(count)
    }

    /// Applies the protocol step `decide` to the record of `identity`.
    async fn update<Q: Clone + Send + 'static, R: Send + 'static>(
        &self,
        identity: &Identity,
        request: &Q,
        decide: fn(Option<Stored<'_>>, &Q) -> Step<R>,
    ) -> Result<R, StoreError> {
        let identity = identity.clone();
        let request = request.clone();
        Ok(self.worker.run(move |table| table.update(&identity, |stored| decide(stored, &request))).await??)
    }
}

impl Store for SqliteStore {
    fn default_timeout(&self) -> Duration {
        DEFAULT_TIMEOUT
    }

    fn set_timeout(&mut self, timeout: Duration) {
        self.worker.timeout = timeout;
    }

    #[expect(clippy::redundant_closure_for_method_calls, reason = "`Table::touch` is tied to one lifetime")]
    async fn ready(&self) -> Result<(), Cause> {
        self.worker.run_within(READY_WAIT, |table| table.touch()).await.map_err(|error| {
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            format!("cannot write to {}: {cause}", describe(&self.path)).into()
        })
    }

    fn location(&self) -> Option<String> {
        Some(describe(&self.path))
    }

    async fn claim(&self, request: &Claim) -> Result<ClaimReply, StoreError> {
        or_corrupt(self.update(&request.identity, request, protocol::claim).await, ClaimReply::Corrupt)
    }

    async fn renew(&self, request: &Renew) -> Result<RenewReply, StoreError> {
        let reply = self.update(&request.identity, request, protocol::renew).await;
        or_newer(reply, RenewReply::Lost, RenewReply::Corrupt)
    }

    async fn complete(&self, request: &Complete) -> Result<CompleteReply, StoreError> {
        let reply = self.update(&request.identity, request, protocol::complete).await;
        or_newer(reply, CompleteReply::Lost, CompleteReply::Corrupt)
    }

    async fn release(&self, request: &Release) -> Result<ReleaseReply, StoreError> {
        let reply = self.update(&request.identity, request, protocol::release).await;
        or_newer(reply, ReleaseReply::Unchanged, ReleaseReply::Corrupt)
    }

    async fn resolve(&self, request: &Resolve) -> Result<ResolveReply, StoreError> {
        or_corrupt(self.update(&request.identity, request, protocol::resolve).await, ResolveReply::Corrupt)
    }

    async fn amend(&self, request: &Amend) -> Result<AmendReply, StoreError> {
        or_corrupt(self.update(&request.identity, request, protocol::amend).await, AmendReply::Corrupt)
    }

    async fn read(&self, identity: &Identity) -> Result<Reading, StoreError> {
        let reply = self.update(identity, &(), |stored, ()| Step::unchanged(protocol::read(stored))).await;
        or_corrupt(reply, Reading::from)
    }

    async fn inspect(&self, identity: &Identity) -> Result<InspectReply, StoreError> {
        let reply = self.update(identity, &(), |stored, ()| Step::unchanged(protocol::inspect(stored))).await;
        or_corrupt(reply, InspectReply::Corrupt)
    }

    async fn list(&self, request: &List) -> Result<Page, StoreError> {
        let request = request.clone();
        self.worker.run(move |table| table.page(&request)).await
    }

    fn supports(&self, level: Durability) -> bool {
        matches!(level, Durability::Acknowledged | Durability::Fsynced { .. })
    }

    async fn confirm(&self, request: &Confirm) -> Result<ConfirmReply, StoreError> {
        or_corrupt(self.update(&request.identity, request, protocol::confirm).await, |_| ConfirmReply::Changed)
    }

    async fn preflight(&self, _: Durability) -> Result<Preflight, Cause> {
        let mut preflight = Preflight::new();
        preflight.report(Fault::FullMemory, Grade::Survives, "SQLite does not evict records");
        for fault in [Fault::ServerCrash, Fault::HostCrash] {
            preflight.report(fault, Grade::Survives, "each commit is flushed to disk");
        }
        preflight.report(Fault::Failover, Grade::Loses, "the file is on one host; use Redis or Postgres for failover");
        // This does not depend on our own version, because any process that shares the file may have an older one.
        if self.worker.run_within(READY_WAIT, |table| table.uses_wal()).await? {
            preflight.warn(
                "the file is in WAL mode, so every program that opens it needs SQLite 3.51.3 or later; \
                 earlier versions can corrupt it",
            );
        }
        Ok(preflight)
    }
}

fn describe(path: &Path) -> String {
    format!("SQLite at {}", path.to_string_lossy().escape_debug())
}
