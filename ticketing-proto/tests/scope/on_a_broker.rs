//! `Scope::drive` on a broker that is connected to a server.

use std::assert_matches;
use std::time::Duration;

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::client::ScopeAction::{self, Finish, Start, Stop};
use ticketing_proto::client::{Broker, BrokerConfig, Event, JobOptions, Loss, Scope, ScopeOutcome};
use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::lock::{Checkpoints, Table, TokenRange};
use ticketing_proto::server::{Server, ServerConfig};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;

use crate::scope::{NUMBER, at_least_once, at_most_once, options, secs};

const TICK: Duration = Duration::from_millis(10);

struct World {
    now: Instant,
    broker: Broker,
    server: Server,
    disk: Checkpoints,
    /// The client's and the server's ends of each connection.
    links: Vec<(ConnectionId, ConnectionId)>,
    /// Whether the network delays all bytes.
    is_stalled: bool,
}

impl World {
    fn new() -> Self {
        let now = Instant::ORIGIN;
        let tokens = TokenRange::fresh(Duration::ZERO, 1);
        let mut server = Server::new(now, ServerConfig::new(Secret::default(), tokens, [1, 2])).unwrap();
        server.change(now, |hub| {
            hub.with(now, |table| table.keep_checkpoints(Checkpoints::default()));
            hub.offer_extension(true);
        });
        let broker = Broker::with_extension(now, BrokerConfig::new(["a:1"], 1), [7; 32]).unwrap();
        Self { now, broker, server, disk: Checkpoints::default(), links: Vec::new(), is_stalled: false }
    }

    fn tick(&mut self) {
        self.now = self.now + TICK;
        let Self { now, broker, server, disk, links, .. } = self;
        let now = *now;
        broker.handle_timeout(now);
        server.handle_timeout(now);
        if self.is_stalled {
            return;
        }
        while let Some(event) = broker.poll_event() {
            if let Event::Connect { connection, .. } = event {
                links.push((connection, server.accept(now, [0; 32]).unwrap()));
                broker.handle_connected(now, connection);
            }
        }
        for &mut (near, far) in links {
            let mut bytes = Vec::new();
            broker.poll_transmit(now, near, &mut bytes);
            broker.handle_transmitted(now, near, bytes.len());
            server.handle_data(now, far, &bytes);
            bytes.clear();
            _ = server.poll_transmit(far, &mut bytes);
            server.handle_transmitted(now, far, bytes.len());
            broker.handle_data(now, near, &bytes);
        }
        server.change(now, |hub| {
            if let Some(records) = hub.with(now, Table::take_checkpoint_changes) {
                disk.apply(&records).unwrap();
                hub.with(now, |table| table.handle_checkpoints_saved(true));
            }
        });
    }

    /// Returns the scope's next action, unless `span` passes first.
    fn next_within(&mut self, scope: &mut Scope, span: Duration) -> Option<ScopeAction> {
        let end = self.now + span;
        while self.now < end {
            if let Some(action) = scope.drive(self.now, &mut self.broker) {
                return Some(action);
            }
            self.tick();
        }
        None
    }

    fn next(&mut self, scope: &mut Scope) -> ScopeAction {
        self.next_within(scope, secs(60)).expect("an action")
    }

    fn start(&mut self, scope: &mut Scope) -> Token {
        match self.next(scope) {
            Start { token, .. } => token,
            action => panic!("{action:?}"),
        }
    }

    fn end(&mut self, scope: &mut Scope, result: Result<(), &str>) -> ScopeAction {
        scope.handle_work_end(self.now, result);
        self.next(scope)
    }

    fn job(&self, job: JobOptions) -> Scope {
        Scope::job(self.now, "k", &options(), job)
    }

    fn run(&mut self, job: JobOptions, result: Result<(), &str>) -> ScopeAction {
        let mut scope = self.job(job);
        self.start(&mut scope);
        self.end(&mut scope, result)
    }

    fn stored(&self) -> Checkpoint {
        self.disk.get(KeyRef::new(b"k").unwrap()).unwrap()
    }

    fn failure(&self) -> Option<(u32, String)> {
        self.stored().failure.map(|failure| (failure.count.get(), failure.reason.as_str().to_owned()))
    }
}

#[test]
fn a_job_is_repeated_until_it_succeeds() {
    let mut world = World::new();
    assert_eq!(world.run(at_least_once(), Err("error")), Finish(ScopeOutcome::Failed));
    assert_eq!(world.failure(), Some((1, "error".to_owned())));
    assert_eq!(world.run(at_least_once(), Ok(())), Finish(ScopeOutcome::Ran(world.stored())));
    assert_eq!(world.stored().number, NUMBER);
    let mut repeat = world.job(at_most_once());
    assert_eq!(world.next(&mut repeat), Finish(ScopeOutcome::AlreadyDone(world.stored())));
    assert_eq!(world.broker.outstanding(), 0);
}

#[test]
fn a_forced_repeat_records_nothing() {
    let mut world = World::new();
    let mut forced = at_least_once();
    forced.is_forced = true;
    assert_eq!(world.run(forced, Ok(())), Finish(ScopeOutcome::Ran(world.stored())));
    let stored = world.stored();
    assert_eq!(world.run(forced, Ok(())), Finish(ScopeOutcome::Succeeded));
    assert_eq!(world.run(forced, Err("error")), Finish(ScopeOutcome::Failed));
    assert_eq!(world.stored(), stored);
}

#[test]
fn renewals_keep_long_work_running_and_others_out() {
    let mut world = World::new();
    let mut first = world.job(at_least_once());
    let token = world.start(&mut first);
    assert_eq!(world.next_within(&mut first, secs(60)), None);
    let mut second = world.job(at_least_once());
    let Finish(ScopeOutcome::RunningElsewhere(Some(blocker))) = world.next(&mut second) else {
        panic!("the lock was free")
    };
    assert_eq!(blocker.holder.unwrap().token, token);
}

#[test]
fn an_outage_signals_the_work_a_grace_before_the_ticket_ends() {
    let mut world = World::new();
    let mut scope = world.job(at_least_once());
    let token = world.start(&mut scope);
    let key = Key::new(b"k").unwrap();
    let valid_until = world.broker.valid_until(&key, token).unwrap();
    assert_eq!(scope.poll_timeout().unwrap() + secs(1), valid_until);
    world.is_stalled = true;
    assert_eq!(world.next(&mut scope), Stop(Some(Loss::Expired)));
    assert_eq!(world.now + secs(1), valid_until);

    // The outage ends within the grace. The work is slow to stop, and keeps its lock.
    world.is_stalled = false;
    assert_eq!(world.next_within(&mut scope, secs(30)), None);
    assert!(world.broker.valid_until(&key, token).is_some());
    assert_eq!(world.failure(), Some((1, "stopped".to_owned())));
    assert_eq!(world.end(&mut scope, Ok(())), Finish(ScopeOutcome::Unrecorded(None)));
    assert_eq!(world.broker.valid_until(&key, token), None);
    assert_eq!(world.stored().number, 0);
}

#[test]
fn work_is_signalled_and_reported_at_its_maximum_hold() {
    let mut world = World::new();
    let mut scope = Scope::job(world.now, "k", &options().max_hold(secs(25)), at_most_once());
    world.start(&mut scope);
    let started = world.now;
    assert_eq!(world.next(&mut scope), Stop(Some(Loss::MaxHold)));
    assert!(world.now.saturating_since(started) > secs(24));
    assert_eq!(world.next_within(&mut scope, secs(30)), None);
    assert_eq!(world.failure(), Some((1, "stopped".to_owned())));
    assert_eq!(world.end(&mut scope, Ok(())), Finish(ScopeOutcome::Lost(Loss::MaxHold)));
}

#[test]
fn a_broken_hold_and_a_closing_client_signal_immediately() {
    for loss in [Loss::NotHeld, Loss::Closed] {
        let mut world = World::new();
        let mut scope = Scope::new(world.now, &["k"], &options());
        let token = world.start(&mut scope);
        if loss == Loss::Closed {
            world.broker.close(world.now);
        } else {
            let request = world.broker.request_id(&Key::new(b"k").unwrap(), token).unwrap();
            world.broker.cancel_by_id(world.now, request);
        }
        assert_eq!(scope.drive(world.now, &mut world.broker), Some(Stop(Some(loss))));
        assert_eq!(world.end(&mut scope, Ok(())), Finish(ScopeOutcome::Lost(loss)));
    }
}

#[test]
fn a_stopped_waiter_leaves_the_queue() {
    let mut world = World::new();
    let mut holder = Scope::new(world.now, &["k"], &options());
    world.start(&mut holder);
    let mut waiter = Scope::new(world.now, &["k"], &options().wait(secs(60)));
    assert_eq!(world.next_within(&mut waiter, secs(1)), None);
    waiter.stop(world.now, "shutdown");
    assert_eq!(world.next(&mut waiter), Finish(ScopeOutcome::Cancelled));
    assert_eq!(world.end(&mut holder, Ok(())), Finish(ScopeOutcome::Succeeded));
    assert_matches!(world.run(at_least_once(), Ok(())), Finish(ScopeOutcome::Ran(_)));
}

#[test]
fn a_wait_for_a_held_lock_has_a_definite_result_unless_the_call_is_strict() {
    let mut world = World::new();
    let mut holder = world.job(at_least_once());
    world.start(&mut holder);
    for wait in [Duration::from_millis(300), secs(2), secs(10)] {
        let options = options().wait(wait);
        let mut job = Scope::job(world.now, "k", &options, at_least_once());
        assert_matches!(world.next(&mut job), Finish(ScopeOutcome::RunningElsewhere(Some(_))), "{wait:?}");
        let mut call = Scope::new(world.now, &["k"], &options);
        assert_matches!(
            world.next(&mut call),
            Finish(ScopeOutcome::NotAcquired(error)) if error.is_timeout()
        );
        let mut strict = Scope::new(world.now, &["k"], &options.response_grace(Duration::ZERO));
        assert_matches!(
            world.next(&mut strict),
            Finish(ScopeOutcome::NotAcquired(error)) if !error.is_certain()
        );
    }
}
