//! The manual's command that sweeps one of several schemas.

use std::process::{Command, Output};

use idem::postgres::SCHEMA;
use test_support::postgres::{PgBouncer, find};

use crate::support::{Db, capture, pool, url};

/// Starts a database in which `public` and `shop` each have one payment and its expired record.
async fn two_tenants() -> Option<Db> {
    let db = Db::start(&[]).await?;
    db.pay("expired").await;
    db.run("UPDATE idem_records SET expires_at = now() - interval '1 hour'").await;
    let shop = format!(
        "CREATE SCHEMA shop; SET search_path = shop; {SCHEMA};
         CREATE TABLE payments (LIKE public.payments INCLUDING ALL);
         INSERT INTO payments TABLE public.payments;
         INSERT INTO idem_records TABLE public.idem_records"
    );
    db.server.psql(&shop).expect("valid SQL");
    Some(db)
}

fn sweep_shop(url: &str) -> Output {
    let mut lines = include_str!("../../../../docs/postgres.md").lines();
    let command = lines.find(|line| line.contains("psql ") && line.contains("idem_sweep")).expect("the command");
    let postgres = find().expect("a Postgres").canonicalize().expect("a path");
    let programs = postgres.parent().expect("a directory");
    Command::new("/bin/sh")
        .args(["-c", command])
        .env("PATH", programs)
        .env("DIRECT_URL", url)
        .output()
        .expect("a shell")
}

#[tokio::test]
async fn the_manuals_command_sweeps_only_its_schema() {
    let Some(db) = two_tenants().await else { return };
    let output = sweep_shop(&db.server.url());
    assert!(output.status.success(), "{output:?}");
    assert_eq!(db.number("SELECT count(*) FROM shop.idem_records").await, 0);
    assert_eq!(db.number("SELECT count(*) FROM public.idem_records").await, 1);
}

#[tokio::test]
async fn the_manuals_command_repeats_no_payment_even_if_it_is_sent_to_pgbouncer() {
    let Some(db) = two_tenants().await else { return };
    let Some(bouncer) = PgBouncer::start_or_skip(&db.server) else { return };
    db.pay("order").await;
    // pgbouncer may refuse this connection.
    sweep_shop(&url(bouncer.port()));

    let pool = pool(&format!("{}?statement-cache-capacity=0", url(bouncer.port())));
    // Two open transactions reach both server connections.
    for mut tx in [pool.begin().await.unwrap(), pool.begin().await.unwrap()] {
        capture(&mut tx, "order", 1).await.unwrap();
        tx.commit().await.unwrap();
    }
    assert_eq!(db.number("SELECT count(*) FROM shop.payments WHERE order_id = 'order'").await, 0);
    assert_eq!(db.number("SELECT count(*) FROM public.payments WHERE order_id = 'order'").await, 1);
}
