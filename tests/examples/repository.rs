//! Runs `examples/repository`.

use support::program::check;

#[test]
fn the_repository_example_distinguishes_driver_errors_from_idem_errors() {
    check(
        "repository",
        &[
            "a first request: user 1 is ann@example.org",
            "a retry: user 1 is ann@example.org",
            "the same key, a different address: idem error Mismatch, HTTP 422",
            "an address that is taken: database error: users_email_key is violated",
            "the same request, corrected: user 2 is bob@example.org",
            "without a connection: database error: pool timed out",
            "a retry, which runs: user 3 is cid@example.org",
            "rows: 3",
        ],
        &[
            "a first request: user 1 is ann@example.org",
            "a retry: user 1 is ann@example.org",
            "the same key, a different address: idem error Mismatch, HTTP 422",
            "an address that is taken: idem error Mismatch, HTTP 422",
            "the same request, corrected: user 2 is bob@example.org",
            "without a connection: user 3 is cid@example.org",
            "a retry, which runs: user 3 is cid@example.org",
            "rows: 0",
        ],
    );
}
