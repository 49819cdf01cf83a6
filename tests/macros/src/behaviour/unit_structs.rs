//! A `let` cannot shadow a unit struct, and actix-web's routes and diesel's columns are unit structs with ordinary names.

use idem::store::Transaction;
use idem::{Engine, Error, IdempotencyKey, idempotent};

macro_rules! unit_structs {
    ($($name:ident)*) => {$(
        #[allow(dead_code, non_camel_case_types)]
        struct $name;
    )*};
}

unit_structs!(answer call field_0 field_1 key lent ready recover reply rest ret returns site typed body);

#[derive(Clone, IdempotencyKey)]
struct Order {
    #[idem(key)]
    id: u8,
    cents: u8,
}

#[derive(IdempotencyKey)]
enum Step {
    First(u8, u8),
}

#[idempotent(
    name = "pay", key = (order, step), at_most_once, reject = |_| false,
    recover = async { Ok(None) }, recover_after = "at once", detach,
)]
async fn pay(order: &Order, step: Step) -> Result<u8, Error> {
    Ok(order.cents)
}

#[allow(dead_code, clippy::future_not_send)]
#[idempotent(name = "book", key = id, tx = tx)]
async fn book<Via>(#[allow(unused_variables)] tx: &mut impl Transaction<Via>, id: u8) -> Result<u8, Error> {
    Ok(id)
}

/// `#[tokio::test]` has a local named `body` too.
#[test]
fn unit_structs_do_not_collide_with_generated_locals() {
    let paying = pay(&Order { id: 1, cents: 5 }, Step::First(1, 2));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    assert_eq!(runtime.block_on(idem::with_engine(Engine::in_memory(), paying)), Ok(5));
}
