//! What tickets show and what the client logs after a close, or the shutdown of a runtime. `shutdown_rule` covers the locks.

use std::cell::RefCell;
use std::future::pending;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use std::{assert_matches, env, fs, iter, thread};

use ticketing_host::client::{Client, LockError, OnceError, OnceOptions, Ticket};
use ticketing_proto::client::{LockOptions, Loss, ReleaseError, Released};
use ticketing_testkit::adapter::{Adapter, block_on, single_threaded};
use ticketing_testkit::cluster::wait_until;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{TEST_TIMEOUT, soon};
use ticketing_testkit::relay::{NewConnections, Relay};
use ticketing_testkit::scoped::{self, connect};
use ticketing_testkit::server::{Running, config};
use ticketing_tokio::runtime::Tokio;
use tokio::sync::oneshot;

use super::blocked_workers::{client, options};
use super::environment::{IS_CHILD, run_with};
use super::standby::log_the_client;

on_each_adapter! {
    async
    a_ticket_keeps_its_remaining_validity_and_then_shows_the_close,
    a_fixed_lease_expires_after_the_close,
}

fn blocking(server: &Running) -> ticketing_mio::Client {
    ticketing_mio::ClientBuilder::new().address(server.address().to_string()).build().unwrap()
}

/// Blocks until the renewals of `closed` have outlasted a whole lease.
pub(crate) fn outlast_a_lease(closed: &Client) {
    let renewals = closed.stats().renewals;
    wait_until("four renewals", || closed.stats().renewals >= renewals + 4);
}

fn is_free(server: &Running) -> bool {
    blocking(server).holders("k").unwrap().is_free()
}

#[cfg(target_os = "linux")]
fn has_no_client_thread() -> bool {
    // Linux cuts a thread's name to 15 bytes.
    let names = ["ticketing-clien", "ticketing-expir", "ticketing-stand", "ticketing-warni"];
    let mut threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    !threads.any(|thread| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|it| names.contains(&it.trim()))
    })
}

async fn a_ticket_keeps_its_remaining_validity_and_then_shows_the_close(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let client = connect(adapter, &server);
    let ticket = soon(client.acquire_with(&["k"], &options())).await.unwrap();
    let guard = ticket.guard();
    let closing = client.close();
    let expiry = ticket.expires_at();
    assert!(expiry >= ticket.valid_until());
    soon(closing).await;
    outlast_a_lease(&client);
    assert_eq!((ticket.expires_at(), ticket.loss()), (expiry, Some(Loss::Closed)));
    drop(ticket);
    assert_eq!(guard.loss(), Some(Loss::Closed));
    assert!(!is_free(&server));
    drop(guard);
    soon(client.close()).await;
    assert!(is_free(&server));
}

async fn a_fixed_lease_expires_after_the_close(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let client = connect(adapter, &server);
    let fixed = LockOptions::new(Duration::ZERO).wait(TEST_TIMEOUT).lease(Duration::from_secs(6));
    let ticket = soon(client.acquire_with(&["k"], &fixed)).await.unwrap();
    soon(client.close()).await;
    wait_until("the lease has expired", || is_free(&server));
    assert_eq!((ticket.loss(), client.stats().renewals), (Some(Loss::Expired), 0));
}

/// Returns tickets for `keys`, whose client has lost its runtime.
fn orphans<const N: usize>(address: SocketAddr, keys: [&[&str]; N]) -> (Client, [Ticket; N]) {
    let runtime = single_threaded();
    let client = runtime.block_on(async { client::<Tokio>(address) });
    let long = options().lease(Duration::from_secs(250));
    let tickets = keys.map(|keys| runtime.block_on(client.acquire_with(keys, &long)).unwrap());
    (client, tickets)
}

#[test]
fn a_late_release_returns_its_result() {
    let server = Running::start(Adapter::Mio);
    let relay = Relay::to(server.address());
    let (client, [held, broken, cut_off]) = orphans(relay.address, [&["k"], &["broken"], &["cut-off"]]);
    assert_eq!(block_on(held.release()), Ok(Released::Released));
    assert!(is_free(&server));
    blocking(&server).begin_release("broken", broken.token()).unwrap().wait().unwrap();
    assert_eq!(block_on(broken.release()), Ok(Released::NotHeld));
    assert_eq!(client.stats().compensations_expired, 0);
    relay.link().new_connections = NewConnections::Closed;
    relay.cut();
    assert_eq!(block_on(cut_off.release()), Err(ReleaseError::Unconfirmed));
}

#[test]
fn a_late_release_by_token_is_sent() {
    let server = Running::start(Adapter::Mio);
    let (client, [ticket]) = orphans(server.address(), [&["k"]]);
    assert_eq!(block_on(client.release("k", ticket.token()).unwrap()), Ok(Released::Released));
    assert_eq!(ticket.loss(), Some(Loss::NotHeld));
}

#[test]
fn a_late_release_frees_the_lease_that_outlasts_a_maximum_hold() {
    let server = Running::start(Adapter::Mio);
    let limited = options().lease(Duration::from_secs(250)).max_hold(Duration::from_secs(1));
    let ticket = single_threaded().block_on(async {
        let client = client::<Tokio>(server.address());
        client.acquire_with(&["k"], &limited).await.unwrap()
    });
    assert_eq!(block_on(ticket.lost()), Loss::MaxHold);
    assert_eq!(block_on(ticket.release()), Ok(Released::Released));
}

#[test]
fn the_late_release_of_a_fixed_lease_is_sent() {
    let server = Running::start(Adapter::Mio);
    let ticket = single_threaded().block_on(async {
        let client = client::<Tokio>(server.address());
        client.acquire_with(&["k"], &scoped::options()).await.unwrap()
    });
    assert_eq!(block_on(ticket.release()), Ok(Released::Released));
}

#[test]
fn a_ticket_is_released_at_thread_exit_after_its_runtime() {
    thread_local! {
        static KEPT: RefCell<Option<Ticket>> = const { RefCell::new(None) };
    }
    let server = Running::start(Adapter::Mio);
    let (_, [ticket]) = orphans(server.address(), [&["k"]]);
    thread::spawn(move || KEPT.set(Some(ticket))).join().unwrap();
    wait_until("the lock is free", || is_free(&server));
}

/// Runs in its own process, because the logger is global.
#[test]
fn one_warning_names_the_first_keys_that_are_still_held() {
    if env::var_os(IS_CHILD).is_none() {
        let log = run_with(&[]);
        assert_eq!(log.matches("WARN").count(), 1, "{log}");
        assert!(log.contains(r#"still holds "a", "b", "c" and 2 more; "#), "{log}");
        return;
    }
    log_the_client();
    let server = Running::start(Adapter::Mio);
    let (client, tickets) = orphans(server.address(), [&["e"], &["c", "a"], &["d", "b"]]);
    block_on(client.close());
    drop(tickets);
    block_on(client.close());
    // A call that ends with its runtime is no cause for a warning.
    single_threaded().block_on(async {
        let client = self::client::<Tokio>(server.address());
        let (started, has_started) = oneshot::channel();
        tokio::spawn(async move {
            let work = async |_: &Ticket| {
                started.send(()).unwrap();
                pending::<Result<(), !>>().await
            };
            client.with_lock(&["k"], &options(), work).await
        });
        has_started.await.unwrap();
    });
}

/// Runs in its own process, because it counts that process's threads and sockets.
#[test]
#[cfg(target_os = "linux")]
fn a_thousand_closed_clients_leave_no_thread_or_socket() {
    if env::var_os(IS_CHILD).is_none() {
        run_with(&[]);
        return;
    }
    let server = Running::start(Adapter::Mio);
    let count = || ["/proc/self/task", "/proc/self/fd"].map(|path| fs::read_dir(path).unwrap().count());
    // The server's thread opens descriptors of its own before it serves.
    drop(server.peer());
    wait_until("the peer has left", || server.handle.connections() == 0);
    // Tokio's first runtime opens the signal pipe of the process.
    drop(single_threaded());
    let before = count();
    let cycles = |key: String| {
        for _ in 0..125 {
            let client = blocking(&server);
            let ticket = client.acquire_with(&[&key], &options()).unwrap();
            client.begin_close();
            ticket.release().unwrap();
            let (_, [late]) = orphans(server.address(), [&[&key]]);
            block_on(late.release()).unwrap();
        }
    };
    thread::scope(|threads| {
        for number in 0..8 {
            threads.spawn(move || cycles(format!("k{number}")));
        }
    });
    wait_until("the threads and sockets have ended", || {
        iter::zip(count(), before).all(|(now, then)| now <= then)
    });
}

/// Runs in its own process, because the logger and the list of threads are global.
#[test]
#[cfg(target_os = "linux")]
fn blocking_work_keeps_its_lock_and_the_threads_end_with_it() {
    if env::var_os(IS_CHILD).is_none() {
        let log = run_with(&[]);
        assert_eq!(log.matches("WARN").count(), 1, "{log}");
        assert!(log.contains("still holds \"k\"; "), "{log}");
        return;
    }
    log_the_client();
    let server = Running::start(Adapter::Mio);
    let client = blocking(&server);
    let result = client.with_lock(&["k"], &options(), |ticket, stop| {
        client.close();
        outlast_a_lease(&client);
        assert!(stop.is_set() && !is_free(&server));
        Err::<(), _>((ticket.loss(), ticket.remaining()))
    });
    let shown = (Some(Loss::Closed), Duration::ZERO);
    assert_matches!(result, Err(LockError::Lost { loss: Loss::Closed, work_error: Some(seen), .. }) if seen == shown);
    assert!(is_free(&server));
    wait_until("the threads have ended", has_no_client_thread);
}

#[test]
fn a_job_that_blocks_its_runtime_keeps_its_lock_and_is_not_recorded() {
    let server = Running::with(Adapter::Mio, config().with_checkpoints(Default::default(), |_| Ok(())));
    single_threaded().block_on(async {
        let client = client::<Tokio>(server.address());
        let once = OnceOptions::from(options());
        let job = client.once("k", 1, &once, async |_| {
            drop(client.close());
            outlast_a_lease(&client);
            assert!(!is_free(&server));
            Ok::<_, !>(())
        });
        assert_matches!(soon(job).await, Err(OnceError::Unrecorded { .. }));
        assert!(is_free(&server));
    });
}

#[test]
fn a_ticket_renews_after_its_runtime_has_shut_down() {
    let server = Running::start(Adapter::Mio);
    let runtime = single_threaded();
    let client = runtime.block_on(async { client::<Tokio>(server.address()) });
    let ticket = runtime.block_on(client.acquire_with(&["k"], &options())).unwrap();
    drop(runtime);
    outlast_a_lease(&client);
    assert_eq!(block_on(ticket.lost()), Loss::Closed);
    assert_eq!(block_on(ticket.release()), Ok(Released::Released));
}

#[test]
fn a_guard_renews_after_its_runtime_has_shut_down() {
    let server = Running::start(Adapter::Mio);
    let runtime = single_threaded();
    let (client, guard) = runtime.block_on(async {
        let client = client::<Tokio>(server.address());
        let guard = client.with_lock(&["k"], &options(), async |ticket| Ok::<_, !>(ticket.guard())).await;
        (client, guard.unwrap())
    });
    drop(runtime);
    assert_eq!(guard.loss(), Some(Loss::Closed));
    outlast_a_lease(&client);
    assert!(!is_free(&server));
    drop(guard);
    block_on(client.close());
    assert!(is_free(&server));
}

/// Runs in its own process, because the logger and the list of threads are global.
#[test]
#[cfg(target_os = "linux")]
fn the_maximum_hold_ends_work_that_hangs_after_the_close() {
    if env::var_os(IS_CHILD).is_none() {
        let log = run_with(&[]);
        assert_eq!(log.matches("still holds \"k\"; ").count(), 1, "{log}");
        assert_eq!(log.matches("has lost its lock key=\"k\" loss=the maximum hold").count(), 1, "{log}");
        return;
    }
    log_the_client();
    let server = Running::start(Adapter::Mio);
    let client = blocking(&server);
    let max_hold = Duration::from_secs(12);
    let began = Instant::now();
    let result = client.with_lock(&["k"], &options().max_hold(max_hold), |_, _| {
        client.begin_close();
        drop(blocking(&server).acquire_with(&["k"], &options()).unwrap());
        wait_until("the threads have ended", has_no_client_thread);
        Err::<(), _>(began.elapsed())
    });
    assert_matches!(result, Err(LockError::Lost { loss: Loss::Closed, work_error: Some(held), .. }) if held >= max_hold);
}
