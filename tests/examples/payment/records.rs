//! The test in the example's `main.rs`, on a private database.

use idem::Engine;
use idem::testing::check_records;

use crate::plain::service::Payments;
use crate::shop::Shop;

#[tokio::test]
async fn retries_survive_a_deploy() {
    let Some(shop) = Shop::start().await else { return };
    shop.run("UPDATE orders SET id = 'order-1' WHERE id = 'a'").await;
    let payments = Payments { deployment: "acme-test".to_owned(), ..shop.payments() };
    let scenario = async |_: &Engine| {
        payments.pay("order-1", Some("visa")).await.unwrap();
    };
    check_records("../../examples/payment/records.jsonl", |builder| builder, scenario).await.unwrap();
}
