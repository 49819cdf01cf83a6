include!("../form.rs");

use crate::downstream;

async fn insert_order(user: u64, quantity: u32) -> anyhow::Result<u64> {
    downstream::request("insert_order", format!("{user}, {quantity}")).await
}

pub(crate) async fn call() -> anyhow::Result<String> {
    let order = place_order(7, OrderForm { token: "token-1".to_owned(), quantity: 2 }).await?;
    Ok(format!("order {order}"))
}
