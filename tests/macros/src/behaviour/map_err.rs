use std::future::pending;
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use idem::call::Errors;
use idem::{Engine, Error, ErrorKind, Outcome, idempotent, with_engine};

/// Returns the kind of the idem error inside a failed result.
fn kind<T>(result: io::Result<T>) -> Option<ErrorKind> {
    Some(result.err()?.get_ref()?.downcast_ref::<Error>()?.kind())
}

fn is_timeout(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::TimedOut
}

fn is_invalid(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidInput
}

#[idempotent(name = "write", key = id, map_err = io::Error::other, unknown = is_timeout, reject = is_invalid)]
async fn write(id: u8, bytes: u32) -> io::Result<Outcome<u32>> {
    match bytes {
        0 => Err(io::ErrorKind::InvalidInput.into()),
        13 => Err(io::ErrorKind::TimedOut.into()),
        _ => Ok(bytes.into()),
    }
}

#[tokio::test]
async fn only_idems_errors_are_converted() {
    idem::test_engine!();
    assert!(is_invalid(&write(1, 0).await.unwrap_err()));
    assert!(!write(1, 5).await.unwrap().is_replayed());
    assert!(write(1, 5).await.unwrap().is_replayed());
    assert_eq!(kind(write(1, 6).await), Some(ErrorKind::Mismatch));
    assert!(is_timeout(&write(2, 13).await.unwrap_err()));
    assert_eq!(kind(write(2, 13).await), Some(ErrorKind::UnknownOutcome));
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "predicates take a reference")]
const fn is_declined(status: &(u16,)) -> bool {
    status.0 == 402
}

#[idempotent(key = id, skip(status), keep = is_declined, map_err = |error| (error.status(),), detach)]
async fn pay(id: u8, cents: u32, status: u16) -> Result<(), (u16,)> {
    Err((status,))
}

#[tokio::test]
async fn a_detached_function_stores_a_foreign_error() {
    with_engine(Engine::in_memory(), async {
        assert_eq!(pay(1, 5, 402).await, Err((402,)));
        assert_eq!(pay(1, 5, 500).await, Err((402,)));
        assert_eq!(pay(1, 6, 500).await, Err((422,)));
    })
    .await;
}

struct Disk;

impl Disk {
    fn convert(error: Error) -> io::Error {
        io::Error::other(error)
    }
}

#[async_trait]
trait Flush {
    async fn flush(&self, id: u8, bytes: u32) -> io::Result<u32>;
}

#[async_trait]
impl Flush for Disk {
    #[idempotent(
        name = "flush", key = id, lease = "100ms", map_err = Self::convert, unknown = |_| false,
        recover = async { Ok(Some(bytes)) }, recover_after = "at once",
    )]
    async fn flush(&self, id: u8, bytes: u32) -> io::Result<u32> {
        pending().await
    }
}

#[tokio::test]
async fn a_trait_method_recovers() {
    idem::test_engine!();
    assert!(tokio::time::timeout(Duration::from_millis(20), Disk.flush(1, 5)).await.is_err());
    tokio::time::sleep(Duration::from_millis(120)).await;
    assert_eq!(Disk.flush(1, 5).await.unwrap(), 5);
    assert_eq!(kind(Disk.flush(1, 6).await), Some(ErrorKind::Mismatch));
}

#[tokio::test]
async fn a_call_converts_errors_without_the_attribute() {
    let engine = Engine::in_memory();
    let call = || engine.operation("write").key("k");
    let judged = || call().errors(Errors::new().unknown(is_timeout)).map_err(io::Error::other);
    assert!(is_timeout(&judged().run(async |_| Err::<u8, _>(io::ErrorKind::TimedOut.into())).await.unwrap_err()));
    assert_eq!(kind(judged().run(async |_| Ok(1_u8)).await), Some(ErrorKind::UnknownOutcome));
    let recovering = call().recover(async || Ok(Some(2_u8))).at_once().map_err(io::Error::other);
    assert_eq!(recovering.run(async |_| Ok(3)).await.unwrap(), 2);
    assert_eq!(call().map_err(io::Error::other).run(async |_| Ok(4_u8)).await.unwrap(), 2);
}
