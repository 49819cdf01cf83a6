use idem::idempotent;

struct MySqlConnection;

#[idempotent(name = "ship", key = order_id, tx = tx)]
async fn ship(order_id: u64, tx: &mut MySqlConnection) -> Result<(), idem::Error> {
    let MySqlConnection = tx;
    Ok(())
}

fn main() {}
