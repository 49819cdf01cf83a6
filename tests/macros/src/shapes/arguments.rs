//! Keys, patterns, lifetimes and types of arguments.

use idem::{Error, IdempotencyKey, idempotent};
use serde::Serialize;
use uuid::Uuid;

use super::{ran, runs_once};

struct NotSerialize;

#[idempotent(key = id)]
async fn plain(id: u64) -> Result<u64, Error> {
    ran();
    Ok(id)
}

#[idempotent(key = id)]
async fn uuid(id: Uuid) -> Result<u64, Error> {
    ran();
    Ok(id.as_u64_pair().1)
}

#[idempotent(key = (id.parse::<u64>()?, note.map(str::trim)))]
async fn fallible(id: &str, note: Option<&str>) -> anyhow::Result<usize> {
    ran();
    Ok(id.len() + note.map_or(0, str::len))
}

struct Tenant {
    id: u64,
}

#[idempotent(key = format!("order-{id}"), scope = (tenant.id, "eu"), skip(tenant), lease = "10s", retention = "1h")]
async fn scoped(tenant: &Tenant, id: u64) -> Result<u64, Error> {
    ran();
    Ok(tenant.id + id)
}

// Neither type implements `Serialize`. As the scope and the key, they identify the logical request, and are not
// compared again in the fingerprint.
#[derive(IdempotencyKey)]
struct Shop(u32);

#[derive(IdempotencyKey)]
struct OrderId(u64);

#[idempotent(scope = shop, key = order)]
async fn own_types(shop: Shop, order: OrderId, parcels: u32) -> Result<u32, Error> {
    ran();
    let _ = order;
    Ok(shop.0 + parcels)
}

#[test]
fn keys_and_scopes() {
    runs_once(7, async || plain(7).await);
    runs_once(7, async || uuid(Uuid::from_u128(7)).await);
    runs_once(2, async || fallible("7", Some("x")).await);
    runs_once(8, async || scoped(&Tenant { id: 1 }, 7).await);
    runs_once(12, async || own_types(Shop(10), OrderId(1), 2).await);
    runs_once(22, async || own_types(Shop(20), OrderId(1), 2).await);
}

#[idempotent(key = (shop, id))]
async fn tuple((shop, (mut id, _)): (u64, (u64, u64))) -> Result<u64, Error> {
    ran();
    id += shop;
    Ok(id)
}

#[idempotent(key = (first, last))]
async fn array([first, .., last]: [u64; 4]) -> Result<u64, Error> {
    ran();
    Ok(first + last)
}

#[expect(clippy::needless_borrowed_reference, reason = "it is a pattern too")]
#[idempotent(key = id)]
async fn reference(&id: &u64, &(ref name, _): &(String, u64)) -> Result<String, Error> {
    ran();
    Ok(format!("{id} {name}"))
}

struct Order {
    id: u64,
    lines: Vec<u64>,
    _rest: NotSerialize,
}

#[idempotent(key = id)]
async fn fields(Order { id, lines: parts, .. }: Order) -> Result<u64, Error> {
    ran();
    Ok(id + parts.iter().sum::<u64>())
}

#[idempotent(key = id)]
async fn tuple_struct(OrderId(id): OrderId, _: NotSerialize) -> Result<u64, Error> {
    ran();
    Ok(id)
}

#[test]
fn patterns() {
    runs_once(3, async || tuple((1, (2, 9))).await);
    runs_once(5, async || array([1, 2, 3, 4]).await);
    runs_once("7 a".to_owned(), async || reference(&7, &("a".to_owned(), 1)).await);
    runs_once(6, async || fields(Order { id: 1, lines: vec![2, 3], _rest: NotSerialize }).await);
    runs_once(7, async || tuple_struct(OrderId(7), NotSerialize).await);
}

#[idempotent(key = id, skip(log))]
async fn mutable(mut id: u64, mut lines: Vec<u64>, log: &mut Vec<u64>) -> Result<u64, Error> {
    ran();
    id += 1;
    lines.push(id);
    log.extend(&lines);
    Ok(id)
}

#[expect(clippy::too_many_arguments, clippy::many_single_char_names)]
#[idempotent(key = a)]
#[rustfmt::skip]
async fn many(
    a: u8, b: u8, c: u8, d: u8, e: u8, f: u8, g: u8, h: u8, i: u8, j: u8, k: u8, l: u8, m: u8, n: u8, o: u8, p: u8, q: u8,
) -> Result<u8, Error> {
    ran();
    Ok(a + b + c + d + e + f + g + h + i + j + k + l + m + n + o + p + q)
}

#[test]
fn mutable_arguments_and_long_argument_lists() {
    let mut log = Vec::new();
    runs_once(8, async || mutable(7, vec![1], &mut log).await);
    assert_eq!(log, [1, 8]);
    runs_once(17, async || many(1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1).await);
}

#[idempotent(key = id)]
async fn named<'a, 'b: 'a>(id: &'a str, note: &'b str) -> Result<String, Error> {
    ran();
    let longer: &'a str = note;
    Ok(format!("{id} {longer}"))
}

struct Line<'a>(&'a str);

#[idempotent(key = line.0, skip(line))]
async fn elided(line: Line<'_>, note: Option<&str>) -> Result<String, Error> {
    ran();
    Ok(line.0.to_owned() + note.unwrap_or_default())
}

#[idempotent(key = id)]
async fn opaque(id: impl IdempotencyKey + Into<String>, note: impl Serialize + Into<String>) -> Result<String, Error> {
    ran();
    Ok(id.into() + &note.into())
}

#[idempotent(key = id)]
async fn bounded<K, V>(id: K, values: V) -> Result<usize, Error>
where
    K: IdempotencyKey,
    V: AsRef<[u8]> + Serialize,
{
    ran();
    Ok(values.as_ref().len())
}

#[idempotent(key = (N, id[0]))]
async fn constant<const N: usize>(id: [u8; N]) -> Result<usize, Error>
where
    [u8; N]: Serialize,
{
    ran();
    Ok(id.len() + N)
}

#[test]
fn lifetimes_and_generics() {
    let id = String::from("a");
    let note = String::from("b");
    runs_once("a b".to_owned(), async || named(&id, &note).await);
    runs_once("ab".to_owned(), async || elided(Line(&id), Some("b")).await);
    runs_once("ab".to_owned(), async || opaque("a", "b").await);
    runs_once(2, async || bounded(7, vec![1, 2]).await);
    runs_once(6, async || constant([1, 2, 3]).await);
}
