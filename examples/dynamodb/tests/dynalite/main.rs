//! Runs the store against dynalite, an emulator of DynamoDB. `IDEM_NODE` is the path of Node.js, and `IDEM_DYNALITE` that
//! of the emulator's package.

mod faults;
mod items;
mod link;
mod retries;
mod server;
mod workers;

use idem::store::conformance;

use crate::server::Dynalite;

#[tokio::test]
async fn the_store_passes_all_three_suites() {
    let dynalite = Dynalite::start().await;
    let store = dynalite.store();
    conformance::all(&store).await;
}
