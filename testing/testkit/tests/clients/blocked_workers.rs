//! A task blocks a worker of the client's runtime, which may be the only one.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{env, thread};

use ticketing_async_std::runtime::AsyncIo;
use ticketing_host::client::{Client, ClientBuilder, Ticket};
use ticketing_host::runtime::Runtime;
use ticketing_proto::client::{AcquireError, LockOptions, Loss};
use ticketing_testkit::adapter::{Adapter, block_on};
use ticketing_testkit::cluster::wait_until;
use ticketing_testkit::peer::TEST_TIMEOUT;
use ticketing_testkit::relay::Relay;
use ticketing_testkit::server::Running;
use ticketing_tokio::runtime::Tokio;
use tokio::runtime::Builder;

use super::environment::{IS_CHILD, run_with};

pub(crate) fn options() -> LockOptions {
    LockOptions::renewing().lease(Duration::from_secs(6)).wait(TEST_TIMEOUT)
}

fn workers(count: usize) -> tokio::runtime::Runtime {
    Builder::new_multi_thread().worker_threads(count).enable_all().build().unwrap()
}

pub(crate) fn client<R: Runtime>(address: SocketAddr) -> Client {
    ClientBuilder::<R>::new().address(address.to_string()).build().unwrap()
}

/// Blocks this thread until two renewals are confirmed, or the lock is lost.
pub(crate) fn block_during_renewals(ticket: &Ticket) -> Result<(), Loss> {
    for _ in 0..2 {
        let expiry = ticket.expires_at();
        while ticket.expires_at() <= expiry {
            ticket.loss().map_or(Ok(()), Err)?;
            thread::sleep(Duration::from_millis(20));
        }
    }
    Ok(())
}

/// Blocks in the work of a spawned scoped call, after `prepare`.
fn block_in_the_work<R: Runtime>(address: SocketAddr, prepare: impl FnOnce(&Client) + Send + 'static) {
    let client = client::<R>(address);
    let (sender, result) = mpsc::channel();
    R::spawn(async move {
        let options = options();
        let work = async |ticket: &Ticket| {
            prepare(&client);
            Ok::<_, !>(block_during_renewals(ticket))
        };
        sender.send(client.with_lock(&["k"], &options, work).await).unwrap();
    });
    assert_eq!(result.recv_timeout(TEST_TIMEOUT), Ok(Ok(Ok(()))));
}

/// On tokio, this puts the driver's task in the LIFO slot of the calling worker.
fn wake_the_driver(client: &Client) {
    // Let the driver become idle first.
    thread::sleep(Duration::from_millis(200));
    drop(client.ping());
}

#[test]
fn work_that_blocks_keeps_its_lock_on_tokio() {
    let server = Running::start(Adapter::Mio);
    for count in [1, 2, 8] {
        let runtime = workers(count);
        let _context = runtime.enter();
        block_in_the_work::<Tokio>(server.address(), wake_the_driver);
    }
}

#[test]
fn work_that_blocks_keeps_its_lock_through_a_reconnect() {
    let server = Running::start(Adapter::Mio);
    let relay = Arc::new(Relay::to(server.address()));
    let runtime = workers(1);
    let _context = runtime.enter();
    let link = Arc::clone(&relay);
    block_in_the_work::<Tokio>(relay.address, move |client| {
        wake_the_driver(client);
        link.cut();
        // This cuts the standby's connections too.
        let renewals = client.stats().renewals;
        wait_until("a renewal", || client.stats().renewals > renewals);
        link.cut();
    });
}

/// Runs in its own process, because the executor is global.
#[test]
fn work_that_blocks_keeps_its_lock_on_async_std() {
    if env::var_os(IS_CHILD).is_none() {
        run_with(&[("ASYNC_STD_THREAD_COUNT", "1".as_ref()), ("SMOL_THREADS", "1".as_ref())]);
        return;
    }
    let server = Running::start(Adapter::Mio);
    block_in_the_work::<AsyncIo>(server.address(), |_| {});
    block_in_the_work::<AsyncIo>(server.address(), wake_the_driver);
}

/// The worker that polls for I/O and timers runs the task whose timer has fired, and no other worker replaces it.
#[test]
fn an_unrelated_task_that_blocks_does_not_cost_an_unwatched_ticket() {
    let server = Running::start(Adapter::Mio);
    let runtime = workers(8);
    let _context = runtime.enter();
    let ticket = block_on(client::<Tokio>(server.address()).acquire_with(&["k"], &options())).unwrap();
    let (_unblock, blocked) = mpsc::channel::<()>();
    runtime.spawn(async move {
        tokio::time::sleep(Duration::from_millis(300)).await;
        blocked.recv()
    });
    assert_eq!(block_during_renewals(&ticket), Ok(()));
}

#[test]
fn one_blocked_worker_does_not_stall_the_calls_on_another() {
    let server = Running::start(Adapter::Mio);
    let runtime = workers(2);
    let _context = runtime.enter();
    block_in_the_work::<Tokio>(server.address(), |client| {
        wake_the_driver(client);
        let ticket = block_on(client.acquire_with(&["other"], &options())).unwrap();
        block_on(ticket.release()).unwrap();
    });
}

#[test]
fn a_driver_that_has_moved_stops_with_its_runtime() {
    let server = Running::start(Adapter::Mio);
    let runtime = workers(2);
    let client = runtime.block_on(async { client::<Tokio>(server.address()) });
    let ticket = block_on(client.acquire_with(&["k"], &options())).unwrap();
    assert_eq!(block_during_renewals(&ticket), Ok(()));
    drop(runtime);
    assert_eq!(block_on(client.acquire_with(&["other"], &options())).unwrap_err(), AcquireError::Closed);
}
