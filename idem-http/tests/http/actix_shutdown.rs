//! A request of two steps on actix-web, whose engine starts to shut down during the first.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_web::test::{TestRequest, call_service, init_service};
use actix_web::{App, web};
use idem::http::Problem;
use idem::{Engine, idempotent};
use tokio::time::{pause, sleep};

const STEP: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Shop {
    engine: Engine,
    done: Arc<Mutex<Vec<String>>>,
}

impl Shop {
    #[idempotent(name = "shutdown.step", engine = self.engine, key = (order, step), detach)]
    async fn step(&self, order: u32, step: &str) -> Result<(), Problem> {
        sleep(STEP).await;
        self.done.lock().expect("no panic under it").push(format!("{step} {order}"));
        Ok(())
    }

    async fn charge_and_ship(&self, order: u32) -> Result<String, Problem> {
        self.step(order, "charge").await?;
        self.step(order, "ship").await?;
        Ok("shipped".to_owned())
    }

    #[idempotent(name = "shutdown.checkout", engine = self.engine, key = order, detach)]
    async fn checkout(&self, order: u32) -> Result<String, Problem> {
        self.charge_and_ship(order).await
    }
}

#[test]
fn a_request_finishes_its_steps_only_if_they_are_in_one_annotated_function() {
    actix_web::rt::System::new().block_on(async {
        pause();
        for (path, status, done) in [("/nested", 200, &["charge 7", "ship 7"][..]), ("/separate", 503, &["charge 7"])] {
            let shop = Shop { engine: Engine::in_memory(), done: Arc::default() };
            let app = App::new()
                .app_data(web::Data::new(shop.clone()))
                .route("/nested", web::post().to(async |shop: web::Data<Shop>| shop.checkout(7).await))
                .route("/separate", web::post().to(async |shop: web::Data<Shop>| shop.charge_and_ship(7).await));
            let app = init_service(app).await;
            let request = call_service(&app, TestRequest::post().uri(path).to_request());
            let shutdown = async {
                sleep(STEP / 2).await;
                assert_eq!(shop.engine.shutdown(10 * STEP).await, 0);
                assert_eq!(*shop.done.lock().unwrap(), done);
            };
            let (response, ()) = tokio::join!(request, shutdown);
            assert_eq!(response.status(), status);
        }
    });
}
