//! Evaluates the shipped alerts on the metrics of an order whose charge ends in a challenge.

use std::time::Duration;

use metrics_exporter_prometheus::PrometheusBuilder;
use support::alerts::{FIRED, Series, expect};
use support::sequences::World as _;
use tokio::time::{Instant, sleep_until};

use super::world::{Event, Recipe, Tries, WithLookup, WithoutLookup};

const MINUTES: u32 = 32;
const MINUTE: Duration = Duration::from_mins(1);

/// Opens a challenge in the first minute, runs the job in each, and ends the challenge after `minutes`.
async fn run_challenge<R: Recipe>(start: Event, minutes: u32, end: Event) -> Series {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let mut tries = Tries::<R>::new().await;
    let _sampler = tries.engine().sample(MINUTE / 2);
    let began = Instant::now();
    let mut series = Series::default();
    tries.apply(start).await;
    for minute in 1..=MINUTES {
        if minute == 1 + minutes {
            tries.apply(end).await;
            tries.apply(Event::Webhook).await;
        }
        tries.settle_open_try().await;
        sleep_until(began + minute * MINUTE).await;
        series.append(&recorder.handle().render(), minute, |_| (minute - 1) * MINUTE);
    }
    tries.assert_settled().await;
    series
}

#[tokio::test(start_paused = true)]
async fn an_approved_or_abandoned_challenge_raises_no_alert_unless_it_is_an_error() {
    let challenge = Event::Pay("challenge", None);
    for (minutes, end) in [(3, Event::Approve), (30, Event::Cancel)] {
        run_challenge::<WithLookup>(challenge, minutes, end).await.check(&[], &[expect(FIRED, MINUTES, &[])]);
        run_challenge::<WithoutLookup>(challenge, minutes, end).await.check(&[], &[expect(FIRED, MINUTES, &[])]);
    }
    let raised = ["IdemUnknownOutcomes", "IdemUnresolved"].map(|alert| (alert, "payments.charge"));
    let as_error = run_challenge::<WithoutLookup>(Event::ChallengeAsError, 30, Event::Cancel).await;
    as_error.check(&[], &[expect(FIRED, MINUTES, &raised)]);
}
