//! A charge as a single request, with a row for each try to pay. An order is charged and booked once, for the total of
//! its cart, and no decline leaves it stuck.

use std::time::Duration;

use support::sequences::{World as _, replay, survive};
use tokio::time::sleep;

use super::world::example::{Charged, Fault};
use super::world::{Event, Recipe, Tries, WithLookup, WithoutLookup};

#[tokio::test(start_paused = true)]
async fn a_webhook_books_a_try_without_a_result_once_and_resolves_its_record() {
    for start in
        [Event::Pay("challenge", Some(Fault::LateTimeout)), Event::PayWithEarlyWebhook, Event::ChallengeAsError]
    {
        let events = [start, Event::Approve, Event::Webhook, Event::Webhook];
        replay::<Tries<WithLookup>>(&events).await.assert_settled().await;
        replay::<Tries<WithoutLookup>>(&events).await.assert_settled().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_webhook_that_arrives_before_the_reply_succeeds_without_a_redelivery() {
    async fn check<R: Recipe>() {
        let tries = Tries::<R>::new().await;
        let row = tries.insert_try("visa", None);
        let webhook = async {
            sleep(Duration::from_millis(500)).await;
            let handled = survive(tries.engine(), tries.payments.on_charge_ended(&row, "ch_0", Charged::Paid)).await;
            assert!(matches!(handled, Some(Ok(()))), "{handled:?}");
        };
        tokio::join!(tries.settle_open_try(), webhook);
        tries.assert_settled().await;
    }
    check::<WithLookup>().await;
    check::<WithoutLookup>().await;
}

#[tokio::test(start_paused = true)]
async fn a_late_webhook_charges_nothing_after_the_record_and_the_provider_key_are_gone() {
    let mut tries = replay::<Tries<WithoutLookup>>(&[Event::Pay("visa", None), Event::LoseStore]).await;
    tries.payments.provider.lock().expire_keys();
    tries.apply(Event::Webhook).await;
    assert_eq!(tries.paid(), [4200]);
}

#[tokio::test(start_paused = true)]
async fn a_pending_charge_keeps_its_try_open_until_its_final_status_is_booked() {
    let [debit, visa] = ["debit", "visa"].map(|card| Event::Pay(card, None));
    for end in [Event::Approve, Event::Cancel] {
        let by_job = replay::<Tries<WithLookup>>(&[debit, visa, end, Event::Job]).await;
        by_job.assert_settled().await;
        assert_eq!(by_job.rows().len(), 1);

        let by_webhook = replay::<Tries<WithoutLookup>>(&[debit, visa, end, Event::Webhook]).await;
        by_webhook.assert_settled().await;
        assert_eq!(by_webhook.rows().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cart_can_change_after_a_lost_request_was_resent_and_declined() {
    let events =
        [Event::Pay("declined", Some(Fault::Timeout)), Event::Job, Event::ChangeCart, Event::Pay("visa", None)];
    assert_eq!(replay::<Tries>(&events).await.paid(), [4300]);
}

#[tokio::test(start_paused = true)]
async fn another_card_needs_no_wait_after_an_invalid_token_or_a_cancelled_challenge() {
    let [invalid, challenge, visa] = ["invalid", "challenge", "visa"].map(|card| Event::Pay(card, None));
    assert_eq!(replay::<Tries>(&[invalid, challenge, Event::Cancel, Event::Webhook, visa]).await.paid(), [4200]);
}

#[tokio::test(start_paused = true)]
async fn a_corrected_refusal_is_booked_once_and_allows_no_other_try() {
    async fn check<R: Recipe>() {
        let mut tries = replay::<Tries<R>>(&[Event::Pay("declined", None)]).await;
        tries.correct_refusal().await;
        let row = &tries.rows()[0];
        tries.run(tries.payments.on_charge_ended(row, "ch_0", Charged::Unpaid)).await; // the refusal arrives late
        tries.apply(Event::Pay("visa", None)).await;
        tries.apply(Event::Webhook).await;
        assert_eq!(tries.paid(), [4200]);
        tries.assert_settled().await;
    }
    check::<WithLookup>().await;
    check::<WithoutLookup>().await;
}

#[tokio::test(start_paused = true)]
async fn a_corrected_refusal_is_left_to_an_operator_after_another_try_or_a_change_of_the_cart() {
    for (next, bookings) in [(Event::Pay("visa", None), 1), (Event::Pay("challenge", None), 0), (Event::ChangeCart, 0)]
    {
        let tries = replay::<Tries>(&[Event::Pay("declined", None), next]).await;
        tries.correct_refusal().await;
        // The operator may have refunded the charge by the time that its event is redelivered.
        tries.payments.provider.lock().settle(&Charged::Unpaid);
        tries.settle_open_try().await;
        tries.deliver_webhooks().await;

        let tables = tries.payments.db.lock();
        assert_eq!(tables.flagged, [0].into(), "{next:?}");
        assert_eq!(tables.booked.len(), bookings, "{next:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_charge_that_completes_after_its_500_and_its_retry_is_due_for_a_refund() {
    let tries = replay::<Tries>(&[Event::Pay("visa", Some(Fault::ServerError)), Event::Job]).await;
    let late = tries.rows().remove(0);
    tries.payments.provider.lock().charges.push(late);
    assert_eq!(tries.paid(), [4200, 4200]);
    tries.deliver_webhooks().await;
    tries.deliver_webhooks().await;

    let tables = tries.payments.db.lock();
    assert_eq!(tables.booked, [4200]);
    assert_eq!(tables.to_refund, ["ch_1".to_owned()].into());
}

#[tokio::test(start_paused = true)]
async fn a_challenge_is_a_result_whose_url_reaches_its_row() {
    let tries = replay::<Tries>(&[Event::Pay("challenge", None)]).await;
    assert_eq!(tries.rows()[0].state, Some(Charged::Challenged("/approve".to_owned())));
}
