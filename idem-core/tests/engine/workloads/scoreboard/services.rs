//! The services of the scoreboard. They are not drawn, so that a change to the generator moves no figure.

use std::ops::Range;
use std::time::Duration;

use super::super::draw::AMPLE_LIMIT;
use super::super::service::{
    Backend, BatchKind, Callers, Client, Exit, Fault, FaultKind, Load, OLD_SERVER, Operation, Plan, Process, Service,
    Setting, Settling, Stage,
};

const END: Duration = Duration::from_secs(12);

pub(in super::super) const REDIS: Backend = Backend {
    client: Client::Multiplexed,
    shards: 1,
    capacity: 5000,
    round_trip: ms(2),
    jitter: ms(1),
    handshake: 3,
    notices_resets: false,
    is_cached: false,
};
const POSTGRES: Backend = Backend { client: Client::Pooled(10), round_trip: ms(5), handshake: 4, ..REDIS };
/// A server that a few hundred calls saturate.
const SMALL: Backend = Backend { capacity: 300, ..REDIS };

pub(super) fn all() -> Vec<(&'static str, Service)> {
    vec![
        ("redis-stalls", stalls(REDIS)),
        ("postgres-stalls", stalls(POSTGRES)),
        ("redis-silent", silent(REDIS)),
        ("postgres-silent", silent(POSTGRES)),
        ("redis-silent-cached", silent(Backend { is_cached: true, ..REDIS })),
        ("postgres-silent-cached", silent(Backend { is_cached: true, ..POSTGRES })),
        ("restarts", restarts()),
        ("redis-blocked", blocked(REDIS, ms(250), ms(1)..ms(1200))),
        ("postgres-blocked", blocked(POSTGRES, ms(1000), ms(3000)..ms(4200))),
        ("crash-and-freeze", crash_and_freeze()),
        ("failover", failover()),
        ("migration", migration()),
        ("slow-loop", slow_loop()),
        ("slow-loop-outage", slow_loop_outage()),
        ("cached-herd", cached_herd()),
        ("surge", surge()),
        ("payout", payout()),
        ("nested-batch", nested_batch()),
        ("refund-burst", refund_burst()),
        ("large-results", large_results()),
        ("distant-burst", distant_burst()),
        ("misconfigured-burst", misconfigured_burst()),
        ("misconfigured-steady", misconfigured_steady()),
        ("revoked-briefly", revoked(2000..3000)),
        ("revoked-for-good", revoked(2000..60_000)),
        ("blocked-after-outage", blocked_after_outage()),
    ]
}

fn stalls(backend: Backend) -> Service {
    let faults = vec![fault(FaultKind::Stall, 2000..2600), fault(FaultKind::Stall, 6000..8000)];
    Service { faults, ..service(backend, vec![charge(), notify()]) }
}

/// A long outage, in which callers allow 600 ms. With a cache, one key is repeated ten times a second.
fn silent(backend: Backend) -> Service {
    let mut operations = vec![charge(), notify()];
    operations[1].callers.deadline = Some(ms(600));
    if backend.is_cached {
        operations.push(Operation { name: "hot", load: Load::HotKey(ms(100)), ..notify() });
    }
    Service { faults: vec![fault(FaultKind::Partition, 1000..10_000)], ..service(backend, operations) }
}

fn restarts() -> Service {
    let faults = vec![fault(FaultKind::Down, 1500..3500), fault(FaultKind::Down, 5000..9500)];
    let refund = Operation { body: ms(400), mishaps: vec![Plan::Declines], ..refund() };
    Service { faults, ..service(REDIS, vec![refund, notify()]) }
}

/// The runtime is blocked just after a wave of calls has arrived.
fn blocked(backend: Backend, timeout: Duration, pause: Range<Duration>) -> Service {
    let load = Load::Waves { size: 20, every: ms(3000) };
    let operations = vec![Operation { load, ..charge() }, Operation { load, ..notify() }];
    let processes = vec![Process { pauses: vec![pause], ..process(Stage::Plain, Duration::ZERO..END) }];
    Service { timeout, processes, ..service(backend, operations) }
}

fn crash_and_freeze() -> Service {
    let lease = Setting::Lease(ms(2000));
    let operation = |name, settings| Operation { name, settings, body: ms(600), ..charge() };
    let operations = vec![operation("charge", vec![Setting::AtMostOnce, lease]), operation("ship", vec![lease])];
    let processes = vec![
        Process { exit: Exit::Crash, ..process(Stage::Plain, Duration::ZERO..ms(2000)) },
        process(Stage::Plain, ms(2500)..END),
        Process { pauses: vec![ms(5000)..ms(9000)], ..process(Stage::Plain, Duration::ZERO..END) },
    ];
    let settling = Some(Settling { every: ms(2000), is_hasty: false });
    Service { processes, settling, ..service(REDIS, operations) }
}

/// The replica falls behind and is promoted, while long bodies run and their duplicates wait.
fn failover() -> Service {
    let settings =
        vec![Setting::AtMostOnce, Setting::Lease(ms(4000)), Setting::Replicated(ms(100)), Setting::Wait(ms(5000))];
    let callers = Callers { duplicate_percent: 40, ..Callers::default() };
    let charge = Operation { settings, body: ms(3000), load: Load::Steady(ms(300)), callers, ..charge() };
    Service { faults: vec![fault(FaultKind::Failover, 3000..5000)], ..service(REDIS, vec![charge, notify()]) }
}

fn migration() -> Service {
    let processes = vec![process(Stage::Overlap, Duration::ZERO..ms(4000)), process(Stage::Moved, ms(4000)..END)];
    let faults = vec![Fault { server: OLD_SERVER, ..fault(FaultKind::Stall, 6000..9000) }];
    Service { processes, faults, ..service(POSTGRES, vec![charge(), notify()]) }
}

fn slow_loop() -> Service {
    let callers = Callers { polled_every: Some(ms(1500)), duplicate_percent: 50, ..Callers::default() };
    let import = Operation { name: "import", mishaps: vec![Plan::Declines], callers, ..notify() };
    service(POSTGRES, vec![import, charge()])
}

fn slow_loop_outage() -> Service {
    let mut service = slow_loop();
    // Only a call that fails closed keeps trying in a long outage.
    service.operations[0].settings.clear();
    Service { faults: vec![fault(FaultKind::Stall, 1000..60_000)], ..service }
}

/// A hundred duplicates at a time reach a cache in front of a slow link.
fn cached_herd() -> Service {
    let hot = Operation { name: "hot", load: Load::HotKey(ms(3)), period: ms(2000)..ms(3000), ..notify() };
    service(Backend { round_trip: ms(300), handshake: 0, is_cached: true, ..REDIS }, vec![hot])
}

/// Twice as many calls arrive as the store can serve.
fn surge() -> Service {
    let callers = Callers { deadline: Some(ms(1500)), ..Callers::default() };
    let search =
        Operation { name: "search", load: Load::Surge(ms(4)), period: ms(1000)..ms(10_000), callers, ..notify() };
    service(SMALL, vec![search, Operation { load: Load::Steady(ms(200)), ..charge() }])
}

/// A payout competes with a batch that saturates the store.
fn payout() -> Service {
    let payout = batch("payout", Load::Batch { size: 300, width: 20, kind: BatchKind::Payout }, refund());
    let import = batch("import", Load::Batch { size: 900, width: 200, kind: BatchKind::Flat }, notify());
    service(SMALL, vec![payout, import, Operation { load: Load::Steady(ms(200)), ..charge() }])
}

/// A job competes with an endpoint whose claims follow lookups, and so have the priority of the job's first calls.
fn nested_batch() -> Service {
    let job = batch("import", Load::Batch { size: 900, width: 150, kind: BatchKind::Nested }, notify());
    let processes = vec![process(Stage::Moved, Duration::ZERO..END)];
    Service { processes, ..service(SMALL, vec![job, Operation { load: Load::Steady(ms(200)), ..charge() }]) }
}

fn refund_burst() -> Service {
    let refunds = batch("refund", Load::Batch { size: 400, width: 400, kind: BatchKind::Flat }, refund());
    let backend = Backend { client: Client::Pooled(3), round_trip: ms(8), ..POSTGRES };
    service(backend, vec![refunds, Operation { load: Load::Steady(ms(400)), ..charge() }])
}

/// The bodies of a burst end together, and their large results compete with an endpoint.
fn large_results() -> Service {
    let report = Operation { settings: vec![Setting::LargeResult], body: ms(2000), ..charge() };
    let reports = batch("report", Load::Batch { size: 500, width: 500, kind: BatchKind::Flat }, report);
    service(SMALL, vec![reports, Operation { load: Load::Steady(ms(200)), ..charge() }])
}

/// Only a window that grows can fill this link.
fn distant_burst() -> Service {
    let import = batch("import", Load::Batch { size: 1200, width: 1200, kind: BatchKind::Flat }, notify());
    service(Backend { round_trip: ms(80), ..REDIS }, vec![import])
}

/// The pool sheds most claims, and the server replies to the others with an error that is no outage.
fn misconfigured_burst() -> Service {
    let import = batch("import", Load::Batch { size: 300, width: 300, kind: BatchKind::Flat }, notify());
    let backend = Backend { client: Client::Pooled(4), round_trip: ms(30), ..POSTGRES };
    Service { faults: vec![fault(FaultKind::Misconfigured, 0..10_000)], ..service(backend, vec![import]) }
}

/// Calls arrive faster than the pool receives the server's errors, and their callers have no deadline.
fn misconfigured_steady() -> Service {
    let steady = |like| Operation { load: Load::Steady(ms(50)), callers: Callers::default(), ..like };
    let backend = Backend { client: Client::Pooled(4), round_trip: ms(90), handshake: 2, ..POSTGRES };
    let faults = vec![fault(FaultKind::Misconfigured, 0..60_000)];
    Service { faults, ..service(backend, vec![steady(charge()), steady(notify())]) }
}

/// A grant is revoked while the pool is working through a batch.
fn revoked(millis: Range<u64>) -> Service {
    let import = batch("import", Load::Batch { size: 1000, width: 1000, kind: BatchKind::Flat }, notify());
    let backend = Backend { round_trip: ms(30), ..POSTGRES };
    Service { faults: vec![fault(FaultKind::Misconfigured, millis)], ..service(backend, vec![import]) }
}

/// One wave of calls arrives during an outage, and the next one is blocked while it connects.
fn blocked_after_outage() -> Service {
    Service { faults: vec![fault(FaultKind::Down, 0..500)], ..blocked(REDIS, ms(1000), ms(3001)..ms(3700)) }
}

pub(in super::super) fn service(backend: Backend, operations: Vec<Operation>) -> Service {
    let processes = vec![process(Stage::Plain, Duration::ZERO..END)];
    Service {
        seed: 1,
        timeout: ms(1000),
        backend,
        operations,
        processes,
        faults: Vec::new(),
        settling: None,
        clock_offset: Duration::ZERO,
    }
}

fn process(stage: Stage, period: Range<Duration>) -> Process {
    Process { stage, period, exit: Exit::Shutdown { limit: AMPLE_LIMIT, cancels: false }, pauses: Vec::new() }
}

/// A card payment in a single request, which must not repeat and outlives its caller.
pub(in super::super) fn charge() -> Operation {
    Operation {
        name: "charge",
        settings: vec![Setting::AtMostOnce, Setting::Detach],
        body: ms(50),
        long_body: None,
        mishaps: Vec::new(),
        load: Load::Steady(ms(100)),
        period: Duration::ZERO..END,
        callers: Callers { deadline: Some(ms(3000)), duplicate_percent: 40, ..Callers::default() },
    }
}

fn notify() -> Operation {
    Operation { name: "notify", settings: vec![Setting::RunUnprotected], body: ms(10), ..charge() }
}

fn refund() -> Operation {
    Operation { name: "refund", settings: vec![Setting::AtMostOnce, Setting::ProviderKey], ..charge() }
}

fn batch(name: &'static str, load: Load, like: Operation) -> Operation {
    Operation { name, load, period: ms(1000)..AMPLE_LIMIT, callers: Callers::default(), ..like }
}

fn fault(kind: FaultKind, millis: Range<u64>) -> Fault {
    Fault { server: 0, kind, period: ms(millis.start)..ms(millis.end) }
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
