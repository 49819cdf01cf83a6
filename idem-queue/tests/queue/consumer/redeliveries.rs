//! Which deliveries of a custom source check for the steps of an attempt whose records have expired.

use super::*;
use crate::late::Shop;

#[tokio::test]
async fn only_a_delivery_with_a_sign_of_an_earlier_one_blocks_an_expired_charge() {
    type Mark = fn(&mut Delivery<()>);
    let cases: [(&str, Mark, bool); 5] = [
        ("no sign", |_| {}, false),
        ("a history", |delivery| delivery.history = History::parse("1:1:1").unwrap(), true),
        ("a crash", |delivery| delivery.crashes = 1, true),
        ("the source's word", |delivery| delivery.may_be_redelivery = true, true),
        (
            "a dead letter's header",
            |delivery| delivery.message.headers.push(("idem-dead-details".into(), "{}".into())),
            true,
        ),
    ];
    for (case, mark, is_blocked) in cases {
        let shop = &Shop::open();
        shop.fulfil(0).await.unwrap_err();
        shop.pass_a_weekend();
        let queue = Queue::of(1);
        mark(&mut queue.state().waiting[0].1);
        queue.consumer().run(json(|order| shop.fulfil(order)), queue.settled(1)).await.unwrap();
        let expected = if is_blocked { (1, vec!["unknown_outcome"]) } else { (2, vec![]) };
        assert_eq!((shop.charges(), queue.state().dead.clone()), expected, "{case}");
    }
}
