use idem::idempotent;

struct DatabaseTransaction;

#[idempotent(key = order_id, skip(db))]
async fn ship(order_id: u64, db: &DatabaseTransaction) -> Result<(), idem::Error> {
    let DatabaseTransaction = db;
    Ok(())
}

fn main() {}
