//! A store whose every write is the follower of a batch, for suites that send one request at a time.

use futures_util::future::{join, join_all};
use idem::Identity;
use idem::postgres::PostgresStore;
use idem::store::conformance::Intent;
use idem::store::protocol::{List, Page, Step, Stored};
use idem::store::{RecordStore, StoreError};
use idem_core::store::UpdateHint;
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;

const CONNECTIONS: u32 = 3;

/// Takes every connection with other requests just before each write. Needs a current-thread runtime, so that none of
/// them is sent before the write has begun to wait.
#[derive(Debug)]
pub(crate) struct Crowded {
    store: PostgresStore,
    pool: PgPool,
}

impl Crowded {
    pub(crate) fn new(url: &str) -> Self {
        let options = PgPoolOptions::new().max_connections(CONNECTIONS).test_before_acquire(false);
        let pool = options.connect_lazy(url).expect("a valid URL");
        Self { store: PostgresStore::with_pool(pool.clone()).expect("enough connections").group_commit(), pool }
    }

    /// Returns how many batches the store's connections have run.
    pub(crate) async fn batches(&self) -> i64 {
        let query = "SELECT coalesce(sum(generic_plans + custom_plans), 0)::bigint FROM pg_prepared_statements
            WHERE statement ~ '^\\s*WITH RECURSIVE'";
        let mut batches = 0;
        for connection in join_all((0..CONNECTIONS).map(|_| self.pool.acquire())).await {
            let mut connection = connection.expect("a connection");
            batches += sqlx::query_scalar::<_, i64>(query).fetch_one(&mut *connection).await.expect("a number");
        }
        batches
    }
}

impl RecordStore for Crowded {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        self.store.update(identity, decide).await
    }

    async fn update_hinted<R: Send>(
        &self,
        identity: &Identity,
        hint: UpdateHint<'_, R>,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        let others: Vec<_> = (0..CONNECTIONS).map(|_| Intent::new().identity).collect();
        let mut reads = Vec::new();
        for other in &others {
            let same_priority = match hint {
                UpdateHint::Claim { .. } => UpdateHint::Claim { locked: || () },
                UpdateHint::Renew(record) => UpdateHint::Renew(record),
                _ => UpdateHint::Release,
            };
            reads.push(self.store.update_hinted(other, same_priority, |_| Step::unchanged(())));
        }
        let (reads, reply) = join(join_all(reads), self.store.update_hinted(identity, hint, decide)).await;
        reads.into_iter().collect::<Result<(), _>>()?;
        reply
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.store.page(request).await
    }
}
