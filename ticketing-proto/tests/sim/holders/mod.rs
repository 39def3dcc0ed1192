//! Simulates one adapter's holds: a driver that stalls or crawls, a standby with its own broker, bare tickets, guards,
//! campaigns, jobs, key sets, outages and a close.
//! The oracle compares the running work with the server's lock table.

mod adapter;
mod call;
mod close_wait;
mod network;
mod oracle;
mod plan;
mod task;
mod work;

use std::collections::BTreeSet;
use std::time::Duration;

use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{LockAdmin as _, Table, TokenRange};
use ticketing_proto::server::{Hub, Server, ServerConfig, StoreResult, Stored};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;
use ticketing_test_support::random::Random;

use self::adapter::Adapter;
use self::oracle::Oracle;
use self::plan::Plan;
use self::task::Task;

const TICK: Duration = Duration::from_millis(20);
/// The keys of each task. A call takes the first, or both as a set.
const KEYS: [[&str; 2]; 2] = [["a", "a2"], ["b", "b2"]];

/// The situations that a run has reached.
pub(crate) type Marks = BTreeSet<&'static str>;

/// Runs one seed.
///
/// # Errors
/// Describes the first violation, beginning with the invariant's name.
pub(crate) fn run(seed: u64) -> Result<Marks, String> {
    let plan = Plan::new(&mut Random::stream(seed, 0));
    let mut now = Instant::ORIGIN;
    let mut server = start_server(now, &plan);
    let mut adapter = Adapter::new(&plan);
    let mut tasks: Vec<_> =
        (1..).zip(KEYS).map(|(number, keys)| Task::new(keys, Random::stream(seed, number))).collect();
    let mut oracle = Oracle::default();
    let describe = |now, violation| format!("{violation}, at {now:?} of seed {seed}: {plan:#?}");
    while now < plan.end() {
        now = now + TICK;
        tick_server(now, &mut server);
        if plan.break_at == Some(now) {
            break_hold(now, &mut server, &mut oracle);
        }
        adapter.tick(now, &plan, &mut server);
        if let Some(keys) = adapter.held_keys.take() {
            oracle.note_driver_stop(&plan, &keys);
        }
        for task in &mut tasks {
            task.tick(now, &plan, &mut adapter, &mut oracle);
        }
        oracle.check(now, &plan, &adapter, &server).map_err(|violation| describe(now, violation))?;
    }
    oracle.finish(&adapter).map_err(|violation| describe(now, violation))
}

/// Returns a server that stores checkpoints.
fn start_server(now: Instant, plan: &Plan) -> Server {
    let config = ServerConfig::new(Secret::default(), TokenRange::fresh(Duration::ZERO, 1), [1, 2]);
    let hub = if plan.is_standalone {
        Hub::new(now, config)
    } else {
        let table = Table::new(now, config.table());
        Hub::with_locks(now, config, table)
    };
    let mut hub = hub.expect("valid limits");
    hub.restore(now, Stored::Nothing).expect("there is nothing to reject");
    hub.offer_extension(true);
    Server::with_hub(hub)
}

/// Fires the server's timers, and completes its writes.
fn tick_server(now: Instant, server: &mut Server) {
    server.handle_timeout(now);
    while let Some(store) = server.change(now, Hub::poll_store) {
        server.change(now, |hub| hub.handle_stored(now, store, StoreResult::Durable));
    }
    while server.poll_event().is_some() {}
}

/// Breaks the hold on the first key, as an operator would.
fn break_hold(now: Instant, server: &mut Server, oracle: &mut Oracle) {
    let key = KeyRef::new(KEYS[0][0].as_bytes()).expect("a valid key");
    if let Some((hold, _)) = server.hub().locks().inspect(now, key, 0) {
        server.change(now, |hub| hub.with(now, |table| table.break_hold(now, key, hold.token)));
        oracle.note_break(hold.token);
    }
}
