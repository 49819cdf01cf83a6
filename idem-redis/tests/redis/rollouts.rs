//! Payments through whole rolling updates of three nodes. `cargo xtask release-check --only rollouts` runs them.
//!
//! Each test pays steadily, and then delivers every order again. It fails if an order is charged twice, and prints how
//! many calls failed and how many keys are blocked.

mod nodes;
mod orders;

use std::collections::HashSet;
use std::time::Duration;

use idem::{Durability, Engine, Policy};

use self::nodes::{Addresses, Hook, Nodes, Order, Topology};
use self::orders::{Kind, Report, Shop};

#[derive(Debug, Clone, Copy)]
struct Rollout(Topology, Hook, Addresses, Order, Kind);

/// Pays while `events` happen to three nodes.
#[expect(clippy::print_stdout, reason = "`--nocapture` shows the counts")]
fn pay_during(name: &str, topology: Topology, kind: Kind, policy: Policy, events: impl FnOnce(&mut Nodes)) -> Report {
    let mut nodes = Nodes::start(topology);
    let shop = Shop::open(Engine::builder(nodes.store()).policy(policy).build().unwrap(), kind);
    shop.await_charges();
    events(&mut nodes);
    shop.await_charges();
    let report = shop.close_and_redeliver();
    println!("{name}: {report}");
    report
}

fn repeats_in(rollout @ Rollout(topology, hook, addresses, order, kind): Rollout, policy: Policy) -> usize {
    pay_during(&format!("{rollout:?}"), topology, kind, policy, |nodes| nodes.roll(hook, addresses, order)).repeats
}

macro_rules! rollouts {
    ($($name:ident: $topology:ident, $hook:ident, $addresses:ident, $order:ident, $kind:ident;)*) => {
        const ROLLOUTS: &[Rollout] =
            &[$(Rollout(Topology::$topology, Hook::$hook, Addresses::$addresses, Order::$order, Kind::$kind)),*];
        $(
            #[test]
            #[ignore = "slow"]
            fn $name() {
                let rollout =
                    Rollout(Topology::$topology, Hook::$hook, Addresses::$addresses, Order::$order, Kind::$kind);
                assert_eq!(repeats_in(rollout, Policy::new()), 0);
            }
        )*
    };
}

rollouts! {
    sentinels_with_a_timeout: Sentinels, NoPause, New, PrimaryFirst, Timeout;
    sentinels_with_a_detached_call: Sentinels, Pause, Kept, PrimaryLast, Detached;
    sentinels_with_a_step: Sentinels, NoPause, Kept, PrimaryFirst, Step;
    sentinels_with_a_route: Sentinels, Pause, New, PrimaryLast, Route;
    one_url_with_a_timeout: OneUrl, Pause, Kept, PrimaryFirst, Timeout;
    one_url_with_a_detached_call: OneUrl, NoPause, New, PrimaryFirst, Detached;
    one_url_with_a_step: OneUrl, Pause, New, PrimaryLast, Step;
    one_url_with_a_route: OneUrl, NoPause, Kept, PrimaryFirst, Route;
    a_cluster_with_a_timeout: Cluster, NoPause, Kept, PrimaryLast, Timeout;
    a_cluster_with_a_detached_call: Cluster, Pause, New, PrimaryFirst, Detached;
    a_cluster_with_a_step: Cluster, NoPause, New, PrimaryLast, Step;
    a_cluster_with_a_route: Cluster, Pause, Kept, PrimaryFirst, Route;
}

#[test]
fn the_rollouts_cover_each_pair_of_choices() {
    let choices = |&Rollout(topology, hook, addresses, order, kind): &Rollout| {
        [topology as u8, hook as u8, addresses as u8, order as u8, kind as u8]
    };
    let counts = [3, 2, 2, 2, 4];
    for second in 1..counts.len() {
        for first in 0..second {
            let pairs: HashSet<_> = ROLLOUTS.iter().map(choices).map(|all| (all[first], all[second])).collect();
            assert_eq!(pairs.len(), counts[first] * counts[second], "columns {first} and {second}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_failover_three_seconds_after_adding_a_node_repeats_no_payment() {
    for topology in [Topology::Sentinels, Topology::OneUrl] {
        let report =
            pay_during(&format!("{topology:?}, added node"), topology, Kind::Timeout, Policy::new(), |nodes| {
                nodes.add();
                std::thread::sleep(Duration::from_secs(3));
                nodes.fail_over(Hook::NoPause);
            });
        assert_eq!(report.repeats, 0);
    }
}

/// The control, which shows that these tests can fail.
#[test]
#[ignore = "slow"]
fn without_the_wait_for_replicas_a_rollout_repeats_payments() {
    let rollout = Rollout(Topology::OneUrl, Hook::NoPause, Addresses::Kept, Order::PrimaryLast, Kind::Timeout);
    assert!(repeats_in(rollout, Policy::new().claim_durability(Durability::Acknowledged)) > 0);
}
