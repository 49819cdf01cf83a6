//! The example's `main`.

use support::program::{check, command, printed};
use test_support::RedisServer;

const CHECKOUT: [&str; 29] = [
    "A challenge, another card, and then the challenge is approved",
    "  pay with challenge: 202 approve the payment at /mock/approve/1",
    "  pay with visa: 200 4200 cents",
    "  pay with visa: 200 4200 cents",
    "A 500 without a charge, and then a coupon",
    "  pay with visa: 502 the provider failed",
    "  change the total to 3900 cents: 200",
    "  pay with visa: 200 3900 cents",
    "The cart changes during a challenge, which is then approved",
    "  pay with challenge: 202 approve the payment at /mock/approve/4",
    "  change the total to 5000 cents: 200",
    "  the approval pays 0 cents",
    "  pay with visa: 200 5000 cents",
    "  change the total to 6000 cents: 409 the order has changed, or is already being paid",
    "A timeout after the charge, and the customer never returns",
    "  pay with visa: 502 the provider failed or timed out",
    "  the job marks 4200 cents as paid",
    "The provider is unreachable, so the job makes the refund",
    "  refund 1000 cents: 502 could not connect to the provider",
    "  in the books: 1000 cents, Pending",
    "The customer's bank returns that refund",
    "  in the books: 1000 cents, Failed",
    "A second refund times out, so retries must wait for five minutes",
    "  refund 1200 cents: 502 the provider failed or timed out",
    "  refund 1200 cents: 409 The request is still being processed",
    "The provider's webhook shows that it was made",
    "  in the books: 1000 cents, Failed",
    "  in the books: 1200 cents, Pending",
    "4 charges, 4 receipts",
];

#[test]
fn the_checkout_charges_each_order_once() {
    let lines = [&CHECKOUT[..], &["The database has 4 shipments, and 96 in stock"]].concat();
    check("checkout", &lines, &lines);
}

#[test]
fn the_checkout_keeps_its_orders_in_postgres() {
    let Some(postgres) = test_support::Postgres::start_or_skip(&[]) else { return };
    let redis = RedisServer::start().expect("a Redis");
    let mut checkout = command("checkout");
    checkout.env("CHECKOUT_DATABASE_URL", postgres.url()).env("REDIS_URL", redis.url());
    for totals in ["The database has 4 shipments, and 96 in stock", "The database has 8 shipments, and 92 in stock"] {
        assert_eq!(printed(&mut checkout), [&CHECKOUT[..], &[totals]].concat());
    }

    for (url, cause) in [
        (String::new(), "must start with postgres://"),
        (postgres.url().replace("postgres://postgres", "mysql://postgres:secret"), "must start with postgres://"),
        (postgres.url().replace("postgres@", "nobody:secret@"), r#"role "nobody" does not exist"#),
    ] {
        let output = checkout.env("CHECKOUT_DATABASE_URL", url).output().expect("the example starts");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && output.stdout.is_empty(), "{error}");
        assert!(error.contains("cannot use CHECKOUT_DATABASE_URL") && error.contains(cause), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }
}

#[test]
fn the_checkout_checks_its_store_at_startup() {
    support::service::check_startup("checkout");
}
