use super::*;

/// Takes every slot that is free for `priority`.
fn fill(window: &mut Window, priority: Priority) -> Vec<Flight> {
    std::iter::from_fn(|| window.has_room(priority).then(|| window.take(priority))).collect()
}

/// Keeps the window full for many replies, whose latency depends on the number of requests in flight.
fn saturate(window: &mut Window, priority: Priority, latency: impl Fn(f32) -> f32) {
    let mut flights = fill(window, priority);
    for _ in 0..20_000 {
        let oldest = flights.remove(0);
        window.on_reply(oldest, latency(window.in_flight()));
        window.release(oldest);
        flights.extend(fill(window, priority));
    }
    for flight in flights {
        window.release(flight);
    }
}

fn assert_size(window: &Window, expected: f32) {
    assert!((window.size - expected).abs() < expected / 20.0, "{window:?}");
}

#[test]
fn large_results_leave_room_for_claims_and_retries_have_their_own_slots() {
    let mut window = Window::default();
    assert_eq!(fill(&mut window, Priority::Large).len(), 48);
    assert_eq!(fill(&mut window, Priority::Retry).len(), 32);
    assert_eq!(fill(&mut window, Priority::New).len(), 16);
    assert!(!window.has_room(Priority::Owner));
}

#[test]
fn the_window_grows_until_it_adds_the_target_delay() {
    // The store serves 2,000 requests per timeout, so a delay of 0.1 is 200 more requests.
    let mut window = Window::default();
    saturate(&mut window, Priority::New, |in_flight| in_flight / 2000.0);
    assert!(window.baseline < 0.05, "{window:?}");
    assert_size(&window, 2000.0 * window.baseline + 200.0);
}

#[test]
fn distance_does_not_limit_the_window() {
    let mut window = Window::default();
    saturate(&mut window, Priority::New, |_| 0.2);
    assert_size(&window, MAX_SIZE);
}

#[test]
fn slow_replies_shrink_the_window_to_its_base_size() {
    let mut window = Window { size: MAX_SIZE, ..Window::default() };
    saturate(&mut window, Priority::New, |_| 0.45);
    assert_size(&window, BASE_SIZE);
}

#[test]
fn fast_outcomes_do_not_grow_the_window() {
    let mut window = Window::default();
    saturate(&mut window, Priority::Owner, |_| 0.001);
    assert_size(&window, BASE_SIZE);
}

#[test]
fn an_idle_window_does_not_grow() {
    let mut window = Window::default();
    for _ in 0..1000 {
        let flight = window.take(Priority::New);
        window.on_reply(flight, 0.001);
        window.release(flight);
    }
    assert_size(&window, BASE_SIZE);
}

#[test]
fn overload_shrinks_the_window_to_its_minimum_and_any_replies_restore_it() {
    let mut window = Window::default();
    (0..100).for_each(|_| window.on_overload());
    assert_size(&window, MIN_SIZE);
    saturate(&mut window, Priority::New, |_| 0.45);
    assert_size(&window, BASE_SIZE);
}

#[test]
fn a_stall_discards_the_growth_but_restores_no_slots() {
    for (size, expected) in [(MAX_SIZE, BASE_SIZE), (MIN_SIZE, MIN_SIZE)] {
        let mut window = Window { size, ..Window::default() };
        window.on_stall();
        assert_size(&window, expected);
    }
}
