//! What the table holds.

use std::collections::HashMap;
use std::time::UNIX_EPOCH;

use aws_sdk_dynamodb::types::AttributeValue::{self, B, N, S};
use idem::store::Store as _;
use idem::store::conformance::Intent;
use idem::store::protocol::{ClaimReply, InspectReply, List};

use crate::server::{Dynalite, TABLE};

type Item = HashMap<String, AttributeValue>;

impl Dynalite {
    async fn only_item(&self) -> Item {
        let [item] = self.client.scan().table_name(TABLE).send().await.unwrap().items.unwrap().try_into().unwrap();
        item
    }

    async fn put(&self, item: Item) {
        self.client.put_item().table_name(TABLE).set_item(Some(item)).send().await.unwrap();
    }
}

#[tokio::test]
async fn the_ttl_attribute_is_in_seconds_and_follows_the_expiry() {
    let dynalite = Dynalite::start().await;
    let claim = Intent::new().claim();
    dynalite.store().claim(&claim).await.unwrap();
    let delete_at: u64 = dynalite.only_item().await["delete_at"].as_n().unwrap().parse().unwrap();
    let delay = delete_at - UNIX_EPOCH.elapsed().unwrap().as_secs() - claim.ttl / 1000;
    assert!((3500..=3600).contains(&delay), "{delay}");
}

#[tokio::test]
async fn a_foreign_or_damaged_item_is_corrupt_and_stays_unchanged() {
    let dynalite = Dynalite::start().await;
    let store = dynalite.store();
    let intent = Intent::new();
    store.claim(&intent.claim()).await.unwrap();
    let original = dynalite.only_item().await;
    for (name, value) in [
        ("record", None),
        ("record", Some(S("text".into()))),
        ("record", Some(B(b"damaged".to_vec().into()))),
        ("version", None),
        ("expires_ms", None),
        ("expires_ms", Some(N("-1".into()))),
        ("identity", Some(S("other::key".into()))),
    ] {
        let mut item = original.clone();
        item.remove(name);
        item.extend(value.map(|value| (name.to_owned(), value)));
        dynalite.put(item.clone()).await;
        let reply = store.claim(&intent.claim()).await.unwrap();
        assert!(matches!(reply, ClaimReply::Corrupt(_)), "{name}: {reply:?}");
        assert_eq!(dynalite.only_item().await, item);
        if name != "identity" {
            let page = store.list(&List::first(None)).await.unwrap();
            assert!(matches!(page.found[0].reply, InspectReply::Corrupt(_)), "{name}: {page:?}");
        }
    }
}

#[tokio::test]
async fn a_listing_has_pages_and_skips_foreign_and_expired_items() {
    let dynalite = Dynalite::start().await;
    let store = dynalite.store();
    store.claim(&Intent::of("expired").claim()).await.unwrap();
    let mut expired = dynalite.only_item().await;
    expired.insert("expires_ms".into(), N("1".into()));
    dynalite.put(expired).await;
    for number in 0..400 {
        let intent = Intent::of(&number.to_string());
        let mut claim = intent.claim();
        claim.ttl = 600_000;
        store.claim(&claim).await.unwrap();
        // These keys are hexadecimal too, but shorter.
        dynalite.put(Item::from([("id".into(), S(number.to_string()))])).await;
    }

    let mut request = List::first(None);
    let mut pages = Vec::new();
    loop {
        let page = store.list(&request).await.unwrap();
        pages.push(page.found.len());
        request.from = page.next;
        if page.next.is_none() {
            break;
        }
    }
    assert_eq!(pages.iter().sum::<usize>(), 400);
    // The scan takes nine requests, some of which end on a foreign item.
    assert!((2..9).contains(&pages.len()), "{pages:?}");
}
