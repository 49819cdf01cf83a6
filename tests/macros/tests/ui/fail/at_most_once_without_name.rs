mod r#async {
    #[idem::idempotent(key = order_id, at_most_once)]
    pub async fn r#try(order_id: u64) -> Result<u64, idem::Error> {
        Ok(order_id)
    }
}

fn main() {}
