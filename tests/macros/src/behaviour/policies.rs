use idem::{Engine, Error, ErrorKind, MemoryStore, OnCrash, Policy, idempotent};

#[idempotent(key = order, skip(policy), policy = policy)]
async fn unnamed(order: u8, policy: Policy) -> Result<u8, Error> {
    Ok(order)
}

#[idempotent(name = "orders.charge", key = order, policy = Policy::inherit().at_most_once())]
async fn named(order: u8) -> Result<u8, Error> {
    Ok(order)
}

#[tokio::test]
async fn a_function_whose_policy_forbids_a_repeat_needs_a_name() {
    let engine = Engine::builder(MemoryStore::new()).policy(Policy::new().at_most_once()).build().unwrap();
    idem::with_engine(engine, async {
        for policy in [Policy::inherit(), Policy::inherit().at_most_once(), Policy::new().on_crash(OnCrash::Refuse)] {
            let error = unnamed(1, policy).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config);
            assert!(error.to_string().ends_with(concat!("`name = \"", module_path!(), "::unnamed\"`")), "{error}");
        }
        assert_eq!([unnamed(1, Policy::inherit().on_crash(OnCrash::Rerun)).await, named(2).await], [Ok(1), Ok(2)]);
    })
    .await;
}
