//! The page's changes for orders in another database.

use std::sync::atomic::Ordering::SeqCst;

use crate::process::Call;
use crate::shop::{Shop, paid};
use crate::without_tx;

#[tokio::test]
async fn without_tx_an_order_is_still_credited_once() {
    let Some(shop) = Shop::start().await else { return };
    shop.mock.is_mail_down.store(true, SeqCst);
    for _ in 0..3 {
        let pay = Call::Pay { tenant: 1, order: "a".to_owned(), card: "visa" };
        assert_eq!(shop.call(without_tx::call, pay).await.unwrap_err(), "Mail");
        assert_eq!(shop.books("a").await, paid());
    }
}
