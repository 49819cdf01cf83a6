//! A handler whose charge succeeds and whose mail fails, for tests of messages that arrive after their records have expired.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use idem::{Engine, RedisStore, idempotent};
use test_support::RedisServer;

use crate::AppError;

pub(crate) struct Shop {
    store: RedisServer,
    engine: Engine,
    charges: AtomicU32,
    is_mail_up: AtomicBool,
}

impl Shop {
    pub(crate) fn open() -> Arc<Self> {
        let store = RedisServer::start().unwrap();
        let builder = Engine::builder(RedisStore::from_url(&store.url()).unwrap());
        let engine = builder.store_timeout(crate::ms(30_000)).build().unwrap();
        Arc::new(Self { store, engine, charges: AtomicU32::new(0), is_mail_up: AtomicBool::new(false) })
    }

    #[idempotent(name = "orders.fulfil", engine = &self.engine, key = order, skip(self), detach)]
    pub(crate) async fn fulfil(self: &Arc<Self>, order: u32) -> Result<(), AppError> {
        self.charge(order).await?;
        if self.is_mail_up.load(Relaxed) { Ok(()) } else { Err(AppError::Invalid) }
    }

    #[idempotent(name = "orders.charge", engine = &self.engine, key = order, skip(self), at_most_once)]
    async fn charge(&self, order: u32) -> Result<(), AppError> {
        self.charges.fetch_add(1, Relaxed);
        Ok(())
    }

    pub(crate) fn charges(&self) -> u32 {
        self.charges.load(Relaxed)
    }

    /// Deletes the records that would expire within three days, and repairs the mail.
    pub(crate) fn pass_a_weekend(&self) {
        const EXPIRE: &str = "for _, key in ipairs(redis.call('KEYS', '*')) do
            if redis.call('TTL', key) < 3 * 86400 then redis.call('DEL', key) end
        end";
        self.store.accepts(&["EVAL", EXPIRE, "0"]).unwrap();
        self.is_mail_up.store(true, Relaxed);
    }
}
