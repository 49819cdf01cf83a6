//! The tests that every driver must pass.

/// Defines a test. `$connect(url)` returns a client whose method `$begin` opens a transaction.
/// `$book(tx, order, fails)` is an idempotent function that inserts a payment, and then returns an error if `fails` is
/// set.
macro_rules! atomicity_test {
    ($name:ident, $connect:path, $begin:ident, $book:path) => {
        #[tokio::test]
        #[allow(unused_mut, clippy::unnecessary_mut_passed, reason = "some drivers take shared references")]
        async fn $name() {
            use test_support::{Direction, Postgres, Proxy};

            let Some(server) = Postgres::start_or_skip(&[]) else { return };
            let _ = idem::install(idem::Engine::in_memory());
            server.psql(idem::postgres::SCHEMA).unwrap();
            server.psql("CREATE TABLE payments (order_id text, cents bigint)").unwrap();
            // The delay makes every round trip a suspension point.
            let proxy = Proxy::start(server.port()).unwrap();
            proxy.delay(Direction::ToClient, std::time::Duration::from_millis(1));
            let url = format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port());

            // Spawning also checks that the function's future is `Send`.
            let orders = tokio::spawn(async move {
                let mut client = $connect(&url).await;
                let mut orders = 0;
                for (fails, then) in
                    [false, true].map(|fails| ["commit", "rollback", "retry"].map(|then| (fails, then))).concat()
                {
                    for points in 1.. {
                        let order = format!("{fails}-{then}-{points}");
                        let mut tx = client.$begin().await.unwrap();
                        let output = test_support::cancel_after(points, $book(&mut tx, &order, fails)).await;
                        let retried = then == "retry" && $book(&mut tx, &order, false).await.is_ok();
                        let ended = if then == "rollback" { tx.rollback().await } else { tx.commit().await };
                        assert!(ended.is_ok() || (output.is_none() && !retried), "{order}: {ended:?}");

                        let mut tx = client.$begin().await.unwrap();
                        $book(&mut tx, &order, false).await.unwrap();
                        tx.commit().await.unwrap();
                        orders += 1;
                        if let Some(output) = output {
                            assert_eq!((output.is_err(), retried), (fails, then == "retry"), "{order}");
                            assert!(points > 2, "{order}: the call was hardly ever suspended");
                            break;
                        }
                    }
                }
                orders
            });
            let orders = orders.await.unwrap();
            assert_eq!(server.psql("SELECT order_id FROM payments GROUP BY 1 HAVING count(*) > 1").unwrap(), "");
            assert_eq!(server.psql("SELECT count(*) FROM payments").unwrap(), orders.to_string());
        }
    };
}

/// Defines a test of `OnConflict::Wait`. `$connect` and `$begin` are as in `atomicity_test`, and `$lend` turns `$tx`
/// into the argument of `run_in`.
macro_rules! waiting_test {
    ($name:ident, $connect:path, $begin:ident, |$tx:ident| $lend:expr) => {
        #[tokio::test]
        #[allow(unused_mut, reason = "some drivers take shared references")]
        async fn $name() {
            use std::time::Duration;

            use idem::postgres::PostgresError;
            use idem::{Engine, Error, OnConflict, Policy};

            for level in ["read committed", "repeatable read", "serializable"] {
                let setting = format!("default_transaction_isolation={level}");
                let Some(server) = test_support::Postgres::start_or_skip(&[&setting]) else { return };
                server.psql(idem::postgres::SCHEMA).unwrap();
                let policy = Policy::inherit().on_conflict(OnConflict::Wait(Duration::from_mins(1)));
                let operation = Engine::transactions_only().build().unwrap().operation("book").policy(policy);
                let mut first = $connect(&server.url()).await;
                let mut second = $connect(&server.url()).await;

                let mut $tx = first.$begin().await.unwrap();
                operation.clone().key("a").run_in($lend, async |_, _| Ok::<u8, Error>(1)).await.unwrap();
                let first = $tx;
                let mut $tx = second.$begin().await.unwrap();
                // This call takes the snapshot before the first transaction commits.
                operation.clone().key("b").run_in($lend, async |_, _| Ok::<u8, Error>(1)).await.unwrap();
                let commit = async {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    first.commit().await.unwrap();
                };
                let duplicate = async {
                    operation.key("a").run_in($lend, async |_, _| -> Result<u8, Error> { panic!("it ran") }).await
                };
                let (result, ()) = tokio::join!(duplicate, commit);
                let result = result.as_ref().map_err(|error| PostgresError::find(error)?.sqlstate());
                assert_eq!(result, if level == "read committed" { Ok(&1) } else { Err(Some("40001")) }, "{level}");
            }
        }
    };
}

/// Defines a test of the round trips that `tx` adds to a transaction. The arguments are as in the other two macros.
macro_rules! round_trips_test {
    ($name:ident, $connect:path, $begin:ident, $book:path, |$tx:ident| $lend:expr) => {
        #[tokio::test]
        #[allow(unused_mut, reason = "some drivers take shared references")]
        async fn $name() {
            use idem::{Engine, Error, Outcome};

            let Some(server) = test_support::Postgres::start_or_skip(&[]) else { return };
            let _ = idem::install(Engine::in_memory());
            server.psql(idem::postgres::SCHEMA).unwrap();
            server.psql("CREATE TABLE payments (order_id text, cents bigint)").unwrap();
            let proxy = test_support::Proxy::start(server.port()).unwrap();
            let mut client = $connect(&format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port())).await;
            let operation = Engine::transactions_only().build().unwrap().operation("book");

            let mut $tx = client.$begin().await.unwrap();
            // On sqlx, idem caches its statements only once the application has cached one of its own.
            $book(&mut $tx, "earlier", false).await.unwrap();
            let mut calls = Vec::new();
            for key in ["prepares the statements", "order", "order"] {
                let before = proxy.round_trips();
                let call = operation.clone().key(key).run_in($lend, async |_, _| Ok::<Outcome<u8>, Error>(1.into()));
                let is_replayed = call.await.unwrap().is_replayed();
                calls.push((is_replayed, proxy.round_trips() - before));
            }
            assert_eq!(calls[1..], [(false, 4), (true, 1)]);
        }
    };
}

pub(crate) use {atomicity_test, round_trips_test, waiting_test};
