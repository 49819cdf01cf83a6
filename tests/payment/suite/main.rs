//! Runs `examples/payment` on Postgres and Redis, with a mock provider and mail server.
#![allow(clippy::unwrap_used, reason = "`allow-unwrap-in-tests` does not cover the functions that tests share")]

mod blocked;
mod clients;
mod events;
mod holds;
mod job;
mod lookup;
mod mock;
mod records;
mod shop;
mod socket;
mod steps;
mod store;
mod upgrade;
mod variants;
mod without_a_lookup;

/// Returns the `Payments` of a variant without tenants, on the shop's database and mock.
macro_rules! payments {
    ($variant:ident, $shop:expr) => {
        crate::$variant::service::Payments { db: $shop.db.clone(), provider: $shop.client(), mailer: $shop.client() }
    };
}
pub(crate) use payments;

/// Includes a variant of the example that `build.rs` has written, with the mock's clients in place of its stubs.
macro_rules! variant {
    ($name:ident) => {
        #[allow(dead_code, reason = "the tests of a variant use only a part of it")]
        mod $name {
            use crate::clients as stubs;

            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));

            impl From<stubs::Failure> for service::PayError {
                fn from(failure: stubs::Failure) -> Self {
                    match failure {
                        stubs::Failure::Declined => Self::Declined,
                        stubs::Failure::Unreachable => Self::Unreachable,
                        stubs::Failure::Other => Self::Provider,
                    }
                }
            }
        }
    };
}

variant!(only_recover);
variant!(plain);
variant!(previous);
variant!(tenants);
variant!(without_lookup);
variant!(without_tx);
