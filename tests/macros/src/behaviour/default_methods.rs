//! The two fixes for a default trait method: the type's name separates the records, and `skip(self)` changes none.

use std::cell::Cell;

use idem::{Engine, Error, idempotent};

trait Handler {
    const KIND: &str;

    fn runs(&self) -> &Cell<u32>;

    fn kind(&self) -> &'static str {
        Self::KIND
    }

    fn run(&self) -> u32 {
        self.runs().update(|runs| runs + 1);
        self.runs().get()
    }

    #[idempotent(name = "by_constant", key = (Self::KIND, event))]
    async fn by_constant(&self, event: u8) -> Result<u32, Error> {
        Ok(self.run())
    }

    #[idempotent(name = "by_method", key = (self.kind(), event))]
    async fn by_method(&self, event: u8) -> Result<u32, Error> {
        Ok(self.run())
    }

    #[idempotent(name = "by_either", key = event, skip(self))]
    async fn by_either(&self, event: u8) -> Result<u32, Error> {
        Ok(self.run())
    }
}

#[derive(Default)]
struct Invoicing(Cell<u32>);

#[derive(Default)]
struct Shipping(Cell<u32>);

impl Handler for Invoicing {
    const KIND: &str = "invoicing";

    fn runs(&self) -> &Cell<u32> {
        &self.0
    }
}

impl Handler for Shipping {
    const KIND: &str = "shipping";

    fn runs(&self) -> &Cell<u32> {
        &self.0
    }
}

#[tokio::test]
async fn each_type_runs_once_if_its_name_is_in_the_key() {
    idem::test_engine!();
    let (invoicing, shipping) = (Invoicing::default(), Shipping::default());
    for _ in 0..2 {
        assert_eq!([invoicing.by_constant(1).await, shipping.by_constant(1).await], [Ok(1), Ok(1)]);
        assert_eq!([invoicing.by_method(1).await, shipping.by_method(1).await], [Ok(2), Ok(2)]);
    }
    assert_eq!([invoicing.0.get(), shipping.0.get()], [2, 2]);
}

#[tokio::test]
async fn types_that_skip_self_share_their_records_and_keep_the_earlier_ones() {
    idem::test_engine!();
    Engine::current().operation("by_either").key(&1_u8).run(async |_| Ok::<_, Error>(7_u32)).await.unwrap();
    let (invoicing, shipping) = (Invoicing::default(), Shipping::default());
    assert_eq!(invoicing.by_either(1).await, Ok(7));
    assert_eq!([invoicing.by_either(2).await, shipping.by_either(2).await], [Ok(1), Ok(1)]);
    assert_eq!([invoicing.0.get(), shipping.0.get()], [1, 0]);
}
