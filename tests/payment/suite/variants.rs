//! The page's changes for tenants and for orders in another database.

use std::time::Duration;

use crate::shop::{Shop, paid};
use crate::{tenants, without_tx};

#[tokio::test]
async fn tenants_that_share_an_order_id_are_charged_and_finished_separately() {
    let Some(shop) = Shop::empty(tenants::SCHEMA, Duration::ZERO).await else { return };
    shop.run("INSERT INTO orders SELECT generate_series(1, 4), 'a', 'ann@example.org', 4200").await;
    let payments = |tenant| tenants::service::Payments {
        tenant,
        db: shop.db.clone(),
        provider: shop.client(),
        mailer: shop.client(),
    };
    assert_eq!(shop.on_engine(payments(1).pay("a", Some("visa"))).await.unwrap(), "1/a:4200");
    shop.on_engine(payments(2).pay("a", Some("lost"))).await.unwrap_err();
    shop.on_engine(payments(3).pay("a", Some("expired"))).await.unwrap_err();

    // The job's own tenant has an unpaid order with the same ID.
    let job_after = async |interval| {
        shop.advance(interval).await;
        shop.on_engine(payments(4).finish_pending()).await.unwrap();
    };
    job_after("1 minute").await;
    assert_eq!((shop.pending().await.len(), shop.logged("a", "tenant=2")), (2, 1));
    assert_eq!(shop.blocked().await, ["2/a"]);
    job_after("1 hour").await;

    assert_eq!(shop.texts("SELECT tenant::text FROM orders WHERE paid ORDER BY 1").await, ["1", "2"]);
    assert_eq!(shop.texts("SELECT tenant::text FROM credits ORDER BY 1").await, ["1", "2"]);
    assert_eq!(shop.mock.mails(), ["1/a:4200", "2/a:4200"]);
    assert_eq!(shop.pending().await, [""; 0]);
}

#[tokio::test]
async fn with_tenants_recover_finds_the_charge_of_its_own_tenant() {
    let Some(shop) = Shop::empty(tenants::SCHEMA, Duration::ZERO).await else { return };
    shop.run("INSERT INTO orders SELECT generate_series(1, 2), 'a', 'ann@example.org', 4200").await;
    let payments = |tenant| tenants::service::Payments {
        tenant,
        db: shop.db.clone(),
        provider: shop.client(),
        mailer: shop.client(),
    };
    for (tenant, card) in [(1, "lost"), (2, "dropped")] {
        shop.on_engine(payments(tenant).pay("a", Some(card))).await.unwrap_err();
    }
    shop.advance("10 minutes").await;
    for tenant in [1, 2] {
        shop.on_engine(payments(tenant).pay("a", Some("visa"))).await.unwrap();
        assert_eq!(shop.mock.charges(&format!("{tenant}/a")), [4200]);
    }
}

#[tokio::test]
async fn with_tenants_a_cart_can_change_after_a_failure_that_charged_nothing() {
    let Some(shop) = Shop::empty(tenants::SCHEMA, Duration::ZERO).await else { return };
    shop.run("INSERT INTO orders VALUES (1, 'a', 'ann@example.org', 4200)").await;
    let payments =
        tenants::service::Payments { tenant: 1, db: shop.db.clone(), provider: shop.client(), mailer: shop.client() };
    shop.on_engine(payments.pay("a", Some("dropped"))).await.unwrap_err();
    shop.advance("6 minutes").await;
    shop.on_engine(payments.finish_pending()).await.unwrap();
    shop.run("UPDATE orders SET cents = 3900").await;
    assert_eq!(shop.on_engine(payments.pay("a", Some("visa"))).await.unwrap(), "1/a:3900");
}

#[tokio::test]
async fn without_tx_an_order_is_still_credited_once() {
    let Some(shop) = Shop::start().await else { return };
    let payments =
        without_tx::service::Payments { db: shop.db.clone(), provider: shop.client(), mailer: shop.client() };
    shop.mock.is_mail_down.store(true, std::sync::atomic::Ordering::SeqCst);
    for _ in 0..3 {
        let error = shop.on_engine(payments.pay("a", Some("visa"))).await.unwrap_err();
        assert!(matches!(error, without_tx::service::PayError::Mail), "{error:?}");
        assert_eq!(shop.books("a").await, paid());
    }
}
