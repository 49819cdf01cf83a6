//! The manual's advice on using a table's IDs as keys.

use idem::{Engine, Error};
use rusqlite::Connection;

/// Ships and deletes one order, and then ships another. Each is delivered twice. Returns the parcels that were sent.
async fn parcels(id_column: &str) -> Vec<&'static str> {
    let engine = Engine::in_memory();
    let db = Connection::open_in_memory().unwrap();
    db.execute_batch(&format!("CREATE TABLE orders (id {id_column})")).unwrap();
    let mut parcels = Vec::new();
    for parcel in ["old", "new"] {
        db.execute_batch("DELETE FROM orders; INSERT INTO orders DEFAULT VALUES").unwrap();
        for _ in 0..2 {
            let ship = engine.operation("orders.ship").key(&db.last_insert_rowid()).run(async |_| {
                parcels.push(parcel);
                Ok::<_, Error>(())
            });
            ship.await.unwrap();
        }
    }
    parcels
}

#[tokio::test]
async fn a_new_order_is_shipped_only_if_its_id_is_never_reused() {
    assert_eq!(parcels("INTEGER PRIMARY KEY AUTOINCREMENT").await, ["old", "new"]);
    assert_eq!(parcels("INTEGER PRIMARY KEY").await, ["old"]);
}
