//! A `Mismatch` names what the function compares, and shows no value.

use idem::{Engine, Error, ErrorKind, IdempotencyKey, idempotent};

#[idempotent(name = "listed", scope = tenant, key = order, skip(order, client))]
async fn listed(
    tenant: u8,
    order: u8,
    client: u8,
    row: &str,
    #[cfg(false)] absent: u8,
    cents: u8,
) -> Result<u8, Error> {
    Ok(client)
}

#[derive(IdempotencyKey)]
struct Payout {
    #[idem(key)]
    id: u8,
    account: &'static str,
}

#[idempotent(name = "keyed", key = payout)]
async fn keyed(payout: &Payout, note: &str) -> Result<u8, Error> {
    Ok(0)
}

impl Payout {
    #[idempotent(name = "selected", key = self.id, fingerprint = (self.account, "secret", note.len(), self.account))]
    async fn selected(&self, note: &str, trace: u8) -> Result<u8, Error> {
        Ok(trace)
    }

    #[idempotent(name = "whole", key = self)]
    async fn whole(&self, note: &str) -> Result<u8, Error> {
        Ok(0)
    }
}

#[idempotent(name = "nothing", key = order, skip_all)]
async fn nothing(order: u8) -> Result<u8, Error> {
    Ok(0)
}

/// Returns the list of names in the message of a `Mismatch`.
#[track_caller]
fn names(result: Result<u8, Error>) -> Option<String> {
    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Mismatch, "{error}");
    assert!(!format!("{error} {error:?}").contains("secret"), "{error:?}");
    Some(error.to_string().split_once("(compared: ")?.1.split_once(')')?.0.to_owned())
}

#[tokio::test]
async fn a_mismatch_names_the_compared_arguments() {
    idem::test_engine!();
    listed(1, 1, 1, "secret 1", 5).await.unwrap();
    assert_eq!(names(listed(1, 1, 1, "secret 2", 5).await).unwrap(), "`row`, `cents`");
}

#[tokio::test]
async fn a_mismatch_names_a_key_with_compared_fields_and_the_parts_of_a_fingerprint() {
    idem::test_engine!();
    let [first, second] = ["secret 1", "secret 2"].map(|account| Payout { id: 1, account });
    assert_eq!([keyed(&first, "a").await, first.whole("a").await, first.selected("a", 0).await], [Ok(0), Ok(0), Ok(0)]);
    assert_eq!(names(keyed(&second, "a").await).unwrap(), "`note`, the non-key fields of `payout` if it has any");
    assert_eq!(names(second.whole("a").await).unwrap(), "`note`, the non-key fields of `self` if it has any");
    assert_eq!(names(second.selected("a", 0).await).unwrap(), "`self.account`, `note`");
}

#[tokio::test]
async fn a_mismatch_has_no_list_if_there_are_no_names() {
    idem::test_engine!();
    let call = |cents: u8| Engine::current().operation("nothing").key(&1_u8).fingerprint(&cents);
    call(1).run(async |_| Ok::<_, Error>(0_u8)).await.unwrap();
    assert_eq!(names(call(2).run(async |_| Ok(0)).await), None);
    assert_eq!(names(nothing(1).await), None);
}

#[tokio::test]
async fn a_mismatch_does_not_name_a_key_that_is_a_primitive_or_a_string() {
    #[idempotent(name = "scalar", key = (shop, order, line))]
    async fn scalar(shop: String, order: &str, line: u32, cents: u8) -> Result<u8, Error> {
        Ok(cents)
    }

    idem::test_engine!();
    scalar(String::new(), "a", 1, 1).await.unwrap();
    assert_eq!(names(scalar(String::new(), "a", 1, 2).await).unwrap(), "`cents`");
}
