//! The queries on the tables of `schema.sql`.

use std::time::Duration;

use sqlx::PgConnection;

use super::service::{PayError, Payments};

pub(super) struct Order {
    pub(super) email: String,
    pub(super) cents: i64,
    pub(super) paid: bool,
}

pub(super) struct Pending {
    pub(super) id: i64,
    pub(super) order: String,
    pub(super) age: Duration,
}

impl Payments {
    pub(super) async fn load(&self, order: &str) -> Result<Order, PayError> {
        let sql = "SELECT email, cents, paid FROM orders WHERE id = $1";
        let query = sqlx::query_as(sql).bind(order);
        let (email, cents, paid) = query.fetch_one(&self.db).await?;
        Ok(Order { email, cents, paid })
    }

    /// Locks the order until the transaction ends.
    pub(super) async fn load_for_update(
        &self,
        tx: &mut PgConnection,
        order: &str,
    ) -> Result<Order, PayError> {
        let sql = "SELECT email, cents, paid FROM orders WHERE id = $1 FOR UPDATE";
        let query = sqlx::query_as(sql).bind(order);
        let (email, cents, paid) = query.fetch_one(tx).await?;
        Ok(Order { email, cents, paid })
    }

    pub(super) async fn mark_paid_and_credit(
        &self,
        tx: &mut PgConnection,
        order: &str,
        cents: i64,
    ) -> Result<(), PayError> {
        let sql = "UPDATE orders SET paid = true WHERE id = $1";
        sqlx::query(sql).bind(order).execute(&mut *tx).await?;
        let sql = "INSERT INTO credits (order_id, cents) VALUES ($1, $2)";
        sqlx::query(sql).bind(order).bind(cents).execute(tx).await?;
        Ok(())
    }

    /// Fails if the order's total is no longer `cents`.
    pub(super) async fn add_pending(
        &self,
        order: &str,
        cents: i64,
    ) -> Result<(), PayError> {
        let sql = "INSERT INTO pending (order_id, cents) VALUES ($1, $2)";
        sqlx::query(sql).bind(order).bind(cents).execute(&self.db).await?;
        Ok(())
    }

    /// Returns a row that is due, and postpones it by its age, but by an hour at most.
    pub(super) async fn next_pending(&self) -> Result<Option<Pending>, PayError> {
        let sql = "
            UPDATE pending SET due_at = now() + least(now() - created_at, '1 hour')
            WHERE id = (
                SELECT id FROM pending WHERE due_at <= now()
                ORDER BY due_at LIMIT 1 FOR UPDATE SKIP LOCKED
            )
            RETURNING id, order_id, extract(epoch FROM now() - created_at)::float8";
        let row = sqlx::query_as(sql).fetch_optional(&self.db).await?;
        let age = |seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default();
        Ok(row.map(|(id, order, seconds)| Pending { id, order, age: age(seconds) }))
    }

    /// Deletes only this row, because the order's other rows belong to other tries.
    pub(super) async fn delete_pending(&self, id: i64) -> Result<(), PayError> {
        let sql = "DELETE FROM pending WHERE id = $1";
        sqlx::query(sql).bind(id).execute(&self.db).await?;
        Ok(())
    }
}
