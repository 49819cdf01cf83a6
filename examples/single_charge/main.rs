//! A charge as a single request, for a provider without payment objects. See
//! `README.md`. Copy `charge.rs` and `settle.rs`, and replace `services.rs`.
//!
//! ```text
//! cargo run --example single_charge    # always in memory
//! ```
#![allow(clippy::print_stdout, reason = "an example shows what happened")]

mod charge;
#[expect(dead_code, reason = "the tests use the mocks' other faults")]
mod services;
mod settle;

use idem::Engine;

use self::charge::Charged;
use self::services::{Fault, Payments, Shared, ShopError, Try};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let engine = Engine::in_memory();
    idem::install(engine.clone())?;
    let payments =
        Payments { engine, db: Shared::default(), provider: Shared::default() };
    let card = "visa".to_owned();
    let row = Try { order: 1, number: 0, card, cents: 4200, state: None };
    payments.db.lock().tries.push(row.clone());

    // The provider charges the card, but its reply is lost.
    payments.provider.lock().fault = Some(Fault::LateTimeout);
    for label in ["the first request", "a retry"] {
        if let Err(error) = payments.settle_try(&row).await {
            println!("{label}: {error}");
        }
    }

    payments.on_charge_ended(&row, "ch_1", Charged::Paid).await?;
    println!("booked after the webhook: {:?}", payments.db.lock().booked);
    println!("charges at the provider: {}", payments.provider.lock().charges.len());
    Ok(())
}
