//! Loom models of the connection tasks, the server's background tasks and their shared hub.

use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::task::Poll;

use loom::future::block_on;
use ticketing_proto::id::{Owner, Token};
use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::{Lease, Wait};
use ticketing_proto::lock::TokenRange;
use ticketing_proto::server::{Connection, Hub};
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::{Acquire, Release, Request};

use super::ServerConfig;
use super::background::run_timer;
use super::clock::Clock;
use super::peer::Task;
use super::serve::wait_until;
use super::shared::Shared;
use crate::runtime::models::{Model, Script, armed, check, poll_concurrently, run, spawn};

const PEER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
/// The token of the only hold.
const FIRST: u64 = 1;

fn shared() -> Arc<Shared> {
    let token = |value| Token::new(value).expect("not 0");
    let tokens = TokenRange { next: token(FIRST), last: token(u64::MAX) };
    let config = ServerConfig::new(Secret::default(), tokens).core().expect("randomness");
    let clock = Clock::new();
    Arc::new(Shared::new(clock, Hub::new(clock.now(), config).expect("limits above 0")))
}

fn bytes(request: Request<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.encode(&mut bytes);
    bytes
}

fn key() -> KeyRef<'static> {
    KeyRef::new(b"k").expect("a key")
}

/// Encodes an acquire of the only key.
fn acquire() -> Vec<u8> {
    let owner = Owner::new(1).expect("not 0");
    bytes(Request::Acquire(Acquire { wait: Wait::from_secs(200), lease: Lease::DEFAULT, owner, key: key() }))
}

fn release() -> Vec<u8> {
    bytes(Request::Release(Release { token: FIRST, key: key() }))
}

/// Returns an authenticated connection that has received `requests` but has no task yet.
fn connection(shared: &Shared, requests: &[u8]) -> Connection {
    let now = shared.clock.now();
    let mut connection = shared.call(|hub| hub.accept(now, [7; 32])).expect("spare capacity");
    let response = [b"x".repeat(43).as_slice(), b"\n", requests].concat();
    shared.call(|hub| hub.receive(now, &mut connection, &response));
    connection
}

fn task(shared: &Arc<Shared>, connection: Connection, stream: Script) -> Task<Model> {
    Task::new(Arc::clone(shared), connection, stream, PEER)
}

fn is_grant(bytes: &[u8]) -> bool {
    // The grant may follow the challenge in the same write.
    bytes.split(|&byte| byte == b'\n').any(|line| line.first() == Some(&b'A'))
}

/// Returns a peer that disconnects when it receives a grant.
fn until_granted() -> Script {
    Script::new([], |written| if is_grant(written) { vec![Vec::new()] } else { Vec::new() })
}

fn silent() -> Script {
    Script::new([], |_| Vec::new())
}

#[derive(Clone, Copy)]
enum Order {
    RegisterFirst,
    UpdateFirst,
}

/// OP-5
#[test]
fn release_wakes_a_waiter_whose_task_is_starting() {
    check(3, || {
        let shared = shared();
        let holder = connection(&shared, &acquire());
        let waiter = connection(&shared, &acquire());
        let holder = task(&shared, holder, Script::new([release(), Vec::new()], |_| Vec::new()));
        let waiter = task(&shared, waiter, until_granted());
        let releasing = spawn(|| run(holder));
        run(waiter);
        releasing.join().expect("the thread does not panic");
        assert!(shared.is_drained());
    });
}

/// Models the same release and grant with a minimal waiter task that registers its waker in the given order.
fn release_to_waiter(order: Order) {
    check(3, move || {
        let shared = shared();
        let holder = connection(&shared, &acquire());
        let mut waiter = connection(&shared, &acquire());
        let id = waiter.id();
        let holder = task(&shared, holder, Script::new([release(), Vec::new()], |_| Vec::new()));
        let releasing = spawn(|| run(holder));
        let is_registered = std::cell::Cell::new(false);
        poll_concurrently(releasing, |context| {
            let register = || {
                if !is_registered.replace(true) {
                    shared.register(id, context.waker().clone());
                }
            };
            if matches!(order, Order::RegisterFirst) {
                register();
            }
            shared.call(|hub| hub.update(shared.clock.now(), &mut waiter));
            if matches!(order, Order::UpdateFirst) {
                register();
            }
            let mut output = Vec::new();
            if waiter.poll_transmit(&mut output) {
                waiter.handle_transmitted(shared.clock.now(), output.len());
            }
            if is_grant(&output) { Poll::Ready(()) } else { Poll::Pending }
        });
    });
}

#[test]
fn registering_before_the_update_delivers_the_grant() {
    release_to_waiter(Order::RegisterFirst);
}

#[test]
#[should_panic(expected = "lost wakeup")]
fn updating_before_registering_can_miss_the_grant() {
    release_to_waiter(Order::UpdateFirst);
}

#[test]
fn abort_stops_a_task_that_is_starting() {
    check(3, || {
        let shared = shared();
        let quiet = connection(&shared, &[]);
        let quiet = task(&shared, quiet, silent());
        let aborting = {
            let shared = Arc::clone(&shared);
            spawn(move || shared.abort())
        };
        run(quiet);
        aborting.join().expect("the thread does not panic");
        assert!(shared.is_drained());
    });
}

#[test]
#[should_panic(expected = "lost wakeup")]
fn checking_before_registering_can_miss_the_abort() {
    check(3, || {
        let shared = shared();
        let id = connection(&shared, &[]).id();
        let aborting = {
            let shared = Arc::clone(&shared);
            spawn(move || shared.abort())
        };
        poll_concurrently(aborting, |context| {
            if shared.is_aborted() {
                return Poll::Ready(());
            }
            shared.register(id, context.waker().clone());
            Poll::Pending
        });
    });
}

/// TR-8
#[test]
fn shutdown_completes_when_the_last_connection_closes() {
    check(3, || {
        let shared = shared();
        let quiet = connection(&shared, &[]);
        let quiet = task(&shared, quiet, Script::new([Vec::new()], |_| Vec::new()));
        let ending = spawn(|| run(quiet));
        let stopping = {
            let shared = Arc::clone(&shared);
            spawn(move || shared.shut_down())
        };
        block_on(async {
            wait_until(&shared, Shared::is_shutting_down).await.expect("the hub does not panic");
            wait_until(&shared, Shared::is_drained).await.expect("the hub does not panic");
        });
        ending.join().expect("the thread does not panic");
        stopping.join().expect("the thread does not panic");
    });
}

/// EX-1: the first hold creates the first deadline.
#[test]
fn earlier_deadline_wakes_the_timer_task() {
    check(3, || {
        let shared = shared();
        let mut holder = connection(&shared, &[]);
        let acquiring = {
            let shared = Arc::clone(&shared);
            spawn(move || {
                let now = shared.clock.now();
                shared.call(|hub| hub.receive(now, &mut holder, &[acquire(), acquire()].concat()));
            })
        };
        let mut timer = Box::pin(run_timer::<Model>(Arc::clone(&shared)));
        block_on(poll_fn(|context| {
            assert!(timer.as_mut().poll(context).is_pending());
            if armed().is_some() { Poll::Ready(()) } else { Poll::Pending }
        }));
        acquiring.join().expect("the thread does not panic");
    });
}
