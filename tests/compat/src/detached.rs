//! Detached calls with `&self` and borrowed arguments, which 0060c40 introduced.

use idem::{Error, idempotent};

use crate::keys::stamp;

#[derive(Clone, serde::Serialize)]
struct Card {
    number: &'static str,
    holder: Option<&'static str>,
}

#[derive(Clone)]
struct Shop {
    tenant: &'static str,
}

impl Shop {
    #[idempotent(name = "detached.method", key = order, scope = self.tenant, at_most_once, detach)]
    async fn charge(&self, order: &str, card: &Card, items: &[u32], cents: u32) -> Result<u64, Error> {
        stamp()
    }
}

#[idempotent(name = "detached.skipped", key = (tenant, order), skip(_card), detach)]
async fn skipped(tenant: &str, order: &u32, _card: &Card, note: &str) -> Result<u64, Error> {
    stamp()
}

#[idempotent(name = "detached.explicit", key = order, fingerprint = card.number, detach)]
async fn explicit(order: &str, card: &Card) -> Result<u64, Error> {
    stamp()
}

#[idempotent(key = order, detach)]
async fn owned(order: String, cents: u32) -> Result<u64, Error> {
    stamp()
}

/// Makes each call on the current engine and returns the results.
pub async fn call_all() -> Vec<String> {
    let card = Card { number: "4242", holder: None };
    let results = [
        Shop { tenant: "acme" }.charge("order-1", &card, &[1, 2], 5).await,
        Shop { tenant: "globex" }.charge("order-1", &card, &[], 5).await,
        skipped("acme", &1, &card, "gift").await,
        explicit("order-1", &card).await,
        owned("order-1".to_owned(), 5).await,
    ];
    results.map(|result| format!("{result:?}")).into()
}
