//! Runs the same callers on every store.
//!
//! A scenario is the ordinary code of a service, and ends with [`shop::Shop::check`]. To add a store, write a function
//! in `stores.rs` and list it below.

mod blocked;
#[cfg(feature = "all-stores")]
mod cache;
mod faults;
mod load;
mod polling;
mod runtimes;
mod shop;
mod steps;
mod stores;

macro_rules! on_stores {
    ($($store:ident),*) => {$(
        mod $store {
            scenarios! {
                $store:
                blocked::a_function_stays_blocked_after_a_crash_and_an_error,
                #[cfg(feature = "all-stores")]
                blocked::a_route_stays_blocked_after_a_crash_and_an_error,
                polling::a_loop_over_a_buffered_stream_makes_calls,
                polling::a_slow_loop_over_a_buffered_stream_retries_declined_orders,
                polling::the_other_branch_of_a_select_makes_calls,
                load::a_job_runs_a_wide_batch_beside_other_calls,
                load::a_burst_of_refunds_blocks_no_key,
                load::callers_with_short_deadlines_leave_no_claim,
                load::a_shutdown_finishes_the_calls_in_flight,
                runtimes::a_blocked_runtime_does_not_hold_up_a_healthy_one,
                runtimes::a_runtime_is_blocked_before_it_has_connected,
                runtimes::calls_begin_as_a_block_ends,
                runtimes::a_runtime_is_blocked_for_longer_than_the_store_timeout,
                runtimes::a_runtime_is_blocked_during_the_lookups_of_a_migration,
                runtimes::a_runtime_sleeps_between_its_calls,
                runtimes::the_first_runtime_goes_to_sleep,
                runtimes::the_first_runtime_stops_as_soon_as_it_has_its_replies,
                runtimes::sleeping_runtimes_take_turns,
                faults::a_stall_shorter_than_the_store_timeout_repeats_no_call,
                faults::calls_run_unprotected_throughout_a_long_outage,
                steps::the_list_of_an_abandoned_caller_lasts_for_thirty_more_retentions,
                steps::a_retry_after_a_crash_writes_its_list_in_batches,
            }
        }
    )*};
}

macro_rules! scenarios {
    ($store:ident: $($(#[$condition:meta])? $module:ident::$scenario:ident,)*) => {$(
        $(#[$condition])?
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $scenario() {
            // A store whose server may be missing returns an `Option`.
            let Some(backend) = Option::from(crate::stores::$store()) else { return };
            crate::$module::$scenario(&backend).await;
        }
    )*};
}

on_stores!(memory, redis, redis_pool);
#[cfg(feature = "all-stores")]
on_stores!(cached_redis, postgres, postgres_group_commit, sqlite);

// These scenarios concern only some stores.

mod restarted_redis {
    scenarios! {
        redis_pool:
        runtimes::a_runtime_is_blocked_while_it_connects_after_an_outage,
        runtimes::a_runtime_is_blocked_twice_while_it_connects,
    }
}

mod emptied_redis {
    scenarios! { redis: faults::retries_replay_the_results_that_a_server_missed_before_it_came_back_empty, }
}

#[cfg(feature = "all-stores")]
mod emptied_postgres {
    scenarios! { postgres: faults::retries_replay_the_results_that_a_server_missed_before_it_came_back_empty, }
}

mod redis_pool_with_a_short_timeout {
    scenarios! { redis_pool: runtimes::a_block_outlasts_the_connect_timeout_of_a_pool, }
}

#[cfg(feature = "all-stores")]
mod silent_redis {
    scenarios! {
        cached_redis:
        cache::replays_from_the_cache_do_not_hide_an_outage,
        cache::duplicates_of_a_running_call_do_not_hide_an_outage,
    }
}

#[cfg(feature = "all-stores")]
mod silent_postgres {
    scenarios! {
        cached_postgres:
        cache::replays_from_the_cache_do_not_hide_an_outage,
        cache::duplicates_of_a_running_call_do_not_hide_an_outage,
    }
}
