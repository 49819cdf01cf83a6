//! Keeps the shop's tables in Postgres.
//!
//! Each method is a single statement, so it is atomic even if its caller is cancelled.
//! Of two concurrent updates to an order, the second waits for the first and then checks
//! its `WHERE` again. The rest of a statement sees only the rows that were updated.

use std::time::Duration;

use async_trait::async_trait;
use sqlx::{Connection as _, Executor as _, PgConnection, PgPool};
use sqlx::{query, query_as, query_scalar};

use super::db::{Db, Order, Return};
use super::error::ShopError;
use super::payment::{Payment, Refund, RefundStatus};

pub(crate) struct Postgres(PgPool);

impl Postgres {
    /// Connects, and creates any missing tables.
    pub(crate) async fn connect(url: &str) -> Result<Self, sqlx::Error> {
        // A pool would retry a refused connection, and then report only a timeout.
        let mut connection = PgConnection::connect(url).await?;
        connection.execute(include_str!("schema.sql")).await?;
        connection.close().await?;
        PgPool::connect_lazy(url).map(Self)
    }
}

#[async_trait]
impl Db for Postgres {
    async fn insert_order(&self, id: &str, cents: i64) -> Result<(), ShopError> {
        let sql = "INSERT INTO checkout_orders (id, cents) VALUES ($1, $2)";
        query(sql).bind(id).bind(cents).execute(&self.0).await?;
        Ok(())
    }

    async fn order(&self, id: &str) -> Result<Order, ShopError> {
        let sql = "
            SELECT cents, payment, paid_cents, is_mailed
            FROM checkout_orders WHERE id = $1";
        let row = query_as(sql).bind(id).fetch_optional(&self.0).await?;
        let (cents, payment, paid_cents, is_mailed) = row.ok_or(ShopError::NotFound)?;
        Ok(Order { cents, payment, paid_cents, is_mailed })
    }

    async fn set_total(&self, id: &str, cents: i64) -> Result<(), ShopError> {
        let sql = "
            UPDATE checkout_orders SET cents = $2
            WHERE id = $1 AND payment IS NULL";
        let done = query(sql).bind(id).bind(cents).execute(&self.0).await?;
        if done.rows_affected() == 0 { Err(ShopError::Conflict) } else { Ok(()) }
    }

    async fn reserve(&self, id: &str, payment: &Payment) -> Result<(), ShopError> {
        let sql = "
            WITH reserved AS (
                UPDATE checkout_orders SET payment = $2, reserved_at = now()
                WHERE id = $1 AND payment IS NULL AND cents = $3
                    AND EXISTS (SELECT FROM checkout_stock WHERE product = 'kettle')
                RETURNING id
            )
            UPDATE checkout_stock SET units = units - 1
            FROM reserved WHERE product = 'kettle'";
        let reserve = query(sql).bind(id).bind(&payment.id).bind(payment.cents);
        match reserve.execute(&self.0).await {
            Ok(done) if done.rows_affected() == 0 => Err(ShopError::Conflict),
            Ok(_) => Ok(()),
            Err(sqlx::Error::Database(error))
                if error.constraint() == Some("in_stock") =>
            {
                Err(ShopError::OutOfStock)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn release(&self, id: &str, payment: &str) -> Result<(), ShopError> {
        let sql = "
            WITH released AS (
                UPDATE checkout_orders SET payment = NULL
                WHERE id = $1 AND payment = $2
                RETURNING id
            )
            UPDATE checkout_stock SET units = units + 1
            FROM released WHERE product = 'kettle'";
        query(sql).bind(id).bind(payment).execute(&self.0).await?;
        Ok(())
    }

    async fn extend_hold(&self, id: &str) -> Result<(), ShopError> {
        let sql = "UPDATE checkout_orders SET reserved_at = now() WHERE id = $1";
        query(sql).bind(id).execute(&self.0).await?;
        Ok(())
    }

    async fn is_expired(&self, id: &str, hold: Duration) -> Result<bool, ShopError> {
        let sql = "
            SELECT extract(epoch FROM now() - reserved_at) >= $2
            FROM checkout_orders WHERE id = $1";
        let select = query_scalar(sql).bind(id).bind(hold.as_secs_f64());
        Ok(select.fetch_one(&self.0).await?)
    }

    async fn mark_paid(&self, id: &str, payment: &Payment) -> Result<(), ShopError> {
        let sql = "
            WITH paid AS (
                UPDATE checkout_orders SET paid_cents = $3
                WHERE id = $1 AND payment = $2 AND paid_cents IS NULL
                RETURNING id
            )
            -- Fulfilment goes here, and runs once.
            INSERT INTO checkout_shipments (order_id) SELECT id FROM paid";
        let mark = query(sql).bind(id).bind(&payment.id).bind(payment.cents);
        mark.execute(&self.0).await?;
        Ok(())
    }

    async fn mark_mailed(&self, id: &str) -> Result<(), ShopError> {
        let sql = "UPDATE checkout_orders SET is_mailed = true WHERE id = $1";
        query(sql).bind(id).execute(&self.0).await?;
        Ok(())
    }

    async fn unsettled_orders(&self) -> Result<Vec<String>, ShopError> {
        let sql = "
            SELECT id FROM checkout_orders
            WHERE payment IS NOT NULL AND NOT is_mailed";
        Ok(query_scalar(sql).fetch_all(&self.0).await?)
    }

    async fn insert_return(&self, row: &Return) -> Result<(), ShopError> {
        // The update changes nothing, but makes the statement return an existing row.
        let sql = "
            INSERT INTO checkout_returns (payment, number, cents) VALUES ($1, $2, $3)
            ON CONFLICT (payment, number) DO UPDATE SET number = excluded.number
            RETURNING cents = $3, status = 'flagged'";
        let insert = query_as(sql).bind(&row.payment).bind(row.number).bind(row.cents);
        let (has_amount, is_flagged): (bool, bool) = insert.fetch_one(&self.0).await?;
        if !has_amount {
            return Err(ShopError::OtherAmount);
        }
        if is_flagged { Err(ShopError::Refused) } else { Ok(()) }
    }

    async fn close_return(&self, row: &Return) -> Result<(), ShopError> {
        let sql = "
            UPDATE checkout_returns SET status = 'closed'
            WHERE payment = $1 AND number = $2";
        query(sql).bind(&row.payment).bind(row.number).execute(&self.0).await?;
        Ok(())
    }

    async fn flag_return(&self, row: &Return) -> Result<(), ShopError> {
        let sql = "
            UPDATE checkout_returns SET status = 'flagged'
            WHERE payment = $1 AND number = $2 AND status = 'open'";
        query(sql).bind(&row.payment).bind(row.number).execute(&self.0).await?;
        Ok(())
    }

    async fn open_returns(&self) -> Result<Vec<Return>, ShopError> {
        let sql = "
            SELECT payment, number, cents FROM checkout_returns
            WHERE status = 'open' ORDER BY opened_at";
        let rows = query_as(sql).fetch_all(&self.0).await?;
        let to_return = |(payment, number, cents)| Return { payment, number, cents };
        Ok(rows.into_iter().map(to_return).collect())
    }

    async fn age_of_oldest_open_return(&self) -> Result<Duration, ShopError> {
        let sql = "
            SELECT greatest(extract(epoch FROM now() - min(opened_at)), 0)::float8
            FROM checkout_returns WHERE status = 'open'";
        let seconds = query_scalar(sql).fetch_one(&self.0).await?;
        Ok(Duration::from_secs_f64(seconds))
    }

    async fn record_refund(&self, refund: &Refund) -> Result<(), ShopError> {
        let sql = "
            INSERT INTO checkout_refunds (id, payment, number, cents, status)
            VALUES ($1, $2, $3, $4, $5)
            ON CONFLICT (id) DO UPDATE SET status = excluded.status
            WHERE checkout_refunds.status = 'pending' OR excluded.status = 'failed'";
        let status = match refund.status {
            RefundStatus::Pending => "pending",
            RefundStatus::Succeeded => "succeeded",
            RefundStatus::Failed => "failed",
        };
        let insert = query(sql).bind(&refund.id).bind(&refund.payment);
        let insert = insert.bind(refund.number).bind(refund.cents).bind(status);
        insert.execute(&self.0).await?;
        Ok(())
    }

    async fn refunds(&self, id: &str) -> Result<Vec<Refund>, ShopError> {
        let sql = "
            SELECT id, payment, number, cents, status FROM checkout_refunds
            WHERE payment = (SELECT payment FROM checkout_orders WHERE id = $1)
            ORDER BY id";
        let rows = query_as(sql).bind(id).fetch_all(&self.0).await?;
        Ok(rows.into_iter().map(to_refund).collect())
    }

    async fn stock(&self) -> Result<i64, ShopError> {
        let sql = "SELECT units FROM checkout_stock WHERE product = 'kettle'";
        Ok(query_scalar(sql).fetch_one(&self.0).await?)
    }

    async fn shipments(&self) -> Result<i64, ShopError> {
        let sql = "SELECT count(*) FROM checkout_shipments";
        Ok(query_scalar(sql).fetch_one(&self.0).await?)
    }
}

fn to_refund(row: (String, String, Option<i32>, i64, String)) -> Refund {
    let (id, payment, number, cents, status) = row;
    let status = match status.as_str() {
        "pending" => RefundStatus::Pending,
        "succeeded" => RefundStatus::Succeeded,
        _ => RefundStatus::Failed,
    };
    Refund { id, payment, number, cents, status }
}
