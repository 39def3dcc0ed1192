//! Loom models of the interleavings between a client's callers and its driver.

use std::assert_matches;
use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use loom::future::block_on;
use ticketing_proto::client::{AcquireError, AcquireOptions, BrokerConfig, Event, Released};
use ticketing_proto::id::Token;
use ticketing_proto::wire::{Acquire, Decoder, FromClient, Release, Reply, Request};

use super::addresses::Addresses;
use super::connect::TcpConnector;
use super::driver::Driver;
use super::shared::{Handle, Shared};
use super::start::start;
use super::task::Owner;
use super::ticket::Acquiring;
use super::watch::ended;
use crate::runtime::BoxedTask;
use crate::runtime::models::{Model, Script, check, poll_concurrently, run, set_server_script, spawn};

const ADDRESS: &str = "127.0.0.1:1";

fn shared() -> Arc<Shared> {
    start(BrokerConfig::new([ADDRESS], 0)).expect("valid configuration")
}

fn driver(shared: &Arc<Shared>) -> Driver<Model, TcpConnector<Model>> {
    let resolve = |address: &str| {
        let address = address.parse();
        Box::pin(async move { Ok(vec![address.expect("an address")]) }) as _
    };
    Driver::new(
        Arc::clone(shared),
        Addresses::new(vec![ADDRESS.into()]),
        TcpConnector(Arc::new(resolve), PhantomData),
    )
}

fn acquire(handle: &Arc<Handle>) -> Acquiring {
    let options =
        AcquireOptions::new(Duration::ZERO).wait(Duration::from_secs(200)).lease(Duration::from_secs(250));
    Acquiring::begin(handle, None, |broker, now| broker.acquire(now, "k", options))
}

/// Returns a server that grants every acquire and confirms every release.
fn server() -> Script {
    let challenge = [b"sha256 ".as_slice(), &[b'n'; 43], b"\n"].concat();
    Script::new([challenge], |mut written| {
        // Skip the challenge response, the only write that starts with 43 printable bytes.
        if written.len() >= 44 && written[..43].iter().all(u8::is_ascii_graphic) {
            written = &written[44..];
        }
        let mut decoder = Decoder::<FromClient>::new();
        let mut replies = Vec::new();
        while let Some(frame) = decoder.next(&mut written).expect("a frame") {
            let reply = match Request::parse(frame).expect("a request") {
                Request::Acquire(Acquire { owner, key, .. }) => {
                    Reply::Acquired { token: Token::new(1).expect("not 0"), owner, key }
                }
                Request::Release(Release { token, key }) => Reply::Released { token, key },
            };
            let mut bytes = Vec::new();
            reply.encode(&mut bytes);
            replies.push(bytes);
        }
        replies
    })
}

#[test]
fn client_acquires_releases_and_closes() {
    check(2, || {
        let shared = shared();
        let handle = Arc::new(Handle::new(Arc::clone(&shared)));
        set_server_script(server());
        let driver = driver(&shared);
        let driving = spawn(|| run(driver.run()));
        let ticket = block_on(acquire(&handle)).expect("the lock is free");
        assert_eq!(block_on(ticket.release()), Ok(Released::Released));
        drop(handle);
        driving.join().expect("the thread does not panic");
    });
}

/// CR-3, CC-6
#[test]
fn dropped_ticket_is_released_before_the_client_closes() {
    check(2, || {
        let shared = shared();
        let handle = Arc::new(Handle::new(Arc::clone(&shared)));
        set_server_script(server());
        let driver = driver(&shared);
        let driving = spawn(|| run(driver.run()));
        drop(block_on(acquire(&handle)).expect("the lock is free"));
        drop(handle);
        driving.join().expect("the thread does not panic");
        assert_eq!(
            shared.look(|broker| (broker.outstanding(), broker.stats().compensations_expired)),
            (0, 0)
        );
    });
}

#[test]
fn the_last_of_a_ticket_and_its_guard_releases_the_lock() {
    check(2, || {
        let shared = shared();
        let handle = Arc::new(Handle::new(Arc::clone(&shared)));
        set_server_script(server());
        let driver = driver(&shared);
        let driving = spawn(|| run(driver.run()));
        let ticket = block_on(acquire(&handle)).expect("the lock is free");
        let guard = ticket.guard();
        let dropping = spawn(move || drop(guard));
        drop(ticket);
        drop(handle);
        // The client closes only once its ticket has been released.
        driving.join().expect("the thread does not panic");
        dropping.join().expect("the thread does not panic");
        assert_eq!(shared.expiry.update(|leases, now| leases.holds.count_stranded(now)), 0);
    });
}

#[test]
fn dropping_the_driver_wakes_pending_futures() {
    check(3, || {
        let shared = shared();
        let handle = Arc::new(Handle::new(Arc::clone(&shared)));
        let driver = driver(&shared);
        let dropping = spawn(move || drop(driver));
        let error = block_on(acquire(&handle)).expect_err("the driver has stopped");
        assert_matches!(error, AcquireError::Closed);
        block_on(ended(handle));
        dropping.join().expect("the thread does not panic");
    });
}

/// Returns the first task of `driver`, and the task that takes it over.
fn two_tasks(driver: impl Future<Output = ()> + Send + 'static) -> [BoxedTask; 2] {
    let (queue, tasks) = mpsc::channel();
    let spawner = Box::new(move |task| queue.send(task).expect("the receiver is alive"));
    let first = Owner::first(Box::pin(driver), Some(spawner), Box::new(|| {}));
    for _ in 0..2 {
        first.probe().wake();
    }
    [Box::pin(first), tasks.try_recv().expect("a successor is spawned")]
}

/// The takeover can come before, between, during or after the driver's polls. The close must wake the task that owns
/// the driver by then, and both tasks must exit.
#[test]
fn a_takeover_loses_no_wakeup() {
    check(2, || {
        let shared = shared();
        let handle = Handle::new(Arc::clone(&shared));
        set_server_script(server());
        let workers = two_tasks(driver(&shared).run()).map(|task| spawn(|| run(task)));
        drop(handle);
        for worker in workers {
            worker.join().expect("the thread does not panic");
        }
    });
}

/// The first task is never polled, like one that waits for a blocked worker.
#[test]
fn a_successor_runs_the_driver_of_a_stalled_task() {
    check(2, || {
        let shared = shared();
        let handle = Arc::new(Handle::new(Arc::clone(&shared)));
        set_server_script(server());
        let [stalled, successor] = two_tasks(driver(&shared).run());
        let worker = spawn(|| run(successor));
        let ticket = block_on(acquire(&handle)).expect("the lock is free");
        // The driver must survive the exit of its former task.
        run(stalled);
        assert_eq!(block_on(ticket.release()), Ok(Released::Released));
        drop(handle);
        worker.join().expect("the thread does not panic");
    });
}

#[test]
fn a_shutdown_during_a_takeover_drops_the_driver() {
    check(3, || {
        let shared = shared();
        let handle = Arc::new(Handle::new(Arc::clone(&shared)));
        let [first, mut successor] = two_tasks(driver(&shared).run());
        let dropping = spawn(move || drop(first));
        let _ = successor.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        drop(successor);
        block_on(ended(handle));
        dropping.join().expect("the thread does not panic");
    });
}

/// Runs a minimal driver until the client closes. `clears_first` selects whether it clears the notification
/// flag before or after it polls the broker.
fn drive(clears_first: bool) {
    check(3, move || {
        let shared = shared();
        let handle = Handle::new(Arc::clone(&shared));
        let closing = spawn(move || handle.close());
        let is_registered = Cell::new(false);
        poll_concurrently(closing, |context| {
            if !is_registered.replace(true) {
                shared.register_driver(context.waker().clone());
            }
            let take_call = || {
                let _ = shared.take_call();
            };
            if clears_first {
                take_call();
            }
            let mut events = Vec::new();
            shared.drive(&mut events, |_, _| {});
            if !clears_first {
                take_call();
            }
            match events.contains(&Event::Closed) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        });
    });
}

#[test]
fn clearing_the_notification_before_polling_sees_the_close() {
    drive(true);
}

#[test]
#[should_panic(expected = "lost wakeup")]
fn clearing_the_notification_after_polling_can_miss_the_close() {
    drive(false);
}
