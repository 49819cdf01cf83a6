//! Runs `examples/postgres_tx`.

use support::program::{command, printed};

#[test]
fn the_postgres_example_books_one_payment_for_four_deliveries() {
    let Some(server) = test_support::Postgres::start_or_skip(&[]) else { return };
    let expected = [
        "failed: the ledger is closed; payments: 0",
        "timed out; payments: 0",
        "booked payment 3; payments: 1",
        "replayed payment 3; payments: 1",
    ];
    assert_eq!(printed(command("postgres_tx").env("DATABASE_URL", server.url())), expected);
}
