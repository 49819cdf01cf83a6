mod vendor {
    pub extern crate idem as once;
}

use vendor::once;

// Shadows the crate, so that the name `idem` does not refer to the facade here.
mod idem {}

#[once::idempotent(key = id, crate = crate::behaviour::renamed_facade::vendor::once)]
async fn ship(id: u8) -> Result<u8, once::Error> {
    Ok(id)
}

macro_rules! from_a_macro {
    ($name:ident) => {
        #[once::idempotent(key = id, crate = $crate::behaviour::renamed_facade::vendor::once)]
        async fn $name(id: u8) -> Result<u8, once::Error> {
            Ok(id)
        }
    };
}

from_a_macro!(also);

#[tokio::test]
async fn the_facade_can_have_another_name() {
    #[allow(unused_imports)]
    use idem as _;
    once::with_engine(once::Engine::in_memory(), async {
        for _ in 0..2 {
            assert_eq!(ship(1).await.unwrap(), 1);
            assert_eq!(also(1).await.unwrap(), 1);
        }
    })
    .await;
}
