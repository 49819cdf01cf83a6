//! Several calls of `IdempotencyLayer::policy`.

use std::time::Duration;

use http::StatusCode;
use idem::{OnConflict, Policy};

use crate::direct::{app, call, post, shared};

const DAY: Duration = Duration::from_secs(86_400);
const PAYMENTS: Policy = Policy::inherit().at_most_once().retention(DAY.saturating_mul(30));
const WAITS: Policy = Policy::inherit().on_conflict(OnConflict::Wait(Duration::from_secs(5)));

#[tokio::test]
async fn a_later_policy_keeps_at_most_once() {
    let layer = shared().name("api").policy(PAYMENTS).policy(WAITS);
    let app = app(|run| (StatusCode::BAD_GATEWAY, run.to_string())).layer(layer);
    assert_eq!(call(&app, post("/"), "").await.text(), "1");
    assert_eq!(call(&app, post("/"), "").await.status, StatusCode::CONFLICT);
}
