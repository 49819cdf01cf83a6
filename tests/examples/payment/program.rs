//! The example's `main`.

use support::program::{command, printed};

#[test]
fn the_payment_examples_job_finishes_an_abandoned_order() {
    let Some(server) = test_support::Postgres::start_or_skip(&[]) else { return };
    let expected = [
        "tenant 1, expired: Your card was declined. Please use another one.",
        "  the provider charges 4200 cents for acme-production/1/order-1",
        "  ann@example.org gets the receipt for acme-production/1/order-1",
        "tenant 1, visa: receipt for acme-production/1/order-1",
        "tenant 1, visa: receipt for acme-production/1/order-1",
        "The mail server is down, and the next buyer never retries.",
        "  the provider charges 1500 cents for acme-production/2/order-1",
        "tenant 2, visa: We could not confirm your payment. Please try this order again later, and don't place a new one.",
        "The job finishes that payment, without the usual minute's delay.",
        "  bob@example.org gets the receipt for acme-production/2/order-1",
        "Tenant 1 has 4200 cents.",
        "Tenant 2 has 1500 cents.",
    ];
    for _ in 0..2 {
        assert_eq!(printed(command("payment").env("DATABASE_URL", server.url())), expected);
    }
}
