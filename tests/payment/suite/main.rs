//! Runs `examples/payment` on Postgres, with a mock provider and mail server.
#![allow(clippy::unwrap_used, reason = "`allow-unwrap-in-tests` does not cover the functions that tests share")]

mod blocked;
mod clients;
mod holds;
mod job;
mod mock;
mod records;
mod shop;
mod socket;
mod steps;
mod upgrade;
mod variants;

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

variant!(plain);
variant!(recovering);
variant!(recovering_tenants);
variant!(tenants);
variant!(without_tx);
