//! A lock renews until it is released, however it is held and whatever follows the close of its client.
//!
//! Each test runs one column of the table, with a thread for each way to hold a lock on each adapter.

use std::cell::Cell;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, thread};

use ticketing_host::client::{OnceOptions, Ticket};
use ticketing_proto::client::{LockOptions, Loss};
use ticketing_testkit::adapter::{Adapter, block_on};
use ticketing_testkit::client::Client;
use ticketing_testkit::cluster::wait_until;
use ticketing_testkit::peer::TEST_TIMEOUT;
use ticketing_testkit::relay::{NewConnections, Relay};
use ticketing_testkit::server::{Running, config};

use super::blocked_workers::options;
use super::closing::outlast_a_lease;
use super::environment::run_with;
use super::standby::log_the_client;

const MINUTE: Duration = Duration::from_secs(60);

/// Blocks while the lock is held. Its argument returns the loss that the holder sees.
type Work<'a> = &'a dyn Fn(&dyn Fn() -> Option<Loss>);

/// Takes the lock on a key, runs the work, and releases the lock.
type Way = fn(&Client, &str, &LockOptions, Work<'_>);

/// The ways that every adapter has.
const TICKETS: [(&str, Way); 6] = [
    ("released", |client, key, options, work| release_after(client, &[key], options, work)),
    ("key-set", |client, key, options, work| {
        release_after(client, &[&format!("a/{key}"), key], options, work);
    }),
    ("semaphore", |client, key, options, work| {
        release_after(client, &[key], &options.clone().limit(2), work);
    }),
    ("shared", |client, key, options, work| release_after(client, &[key], &options.clone().shared(), work)),
    ("dropped", |client, key, options, work| _ = run(&acquire(client, &[key], options), work)),
    ("guard", |client, key, options, work| {
        let guard = acquire(client, &[key], options).guard();
        work(&|| guard.loss());
    }),
];

const ASYNC_CALLS: [(&str, Way); 5] = [
    ("with-lock", |client, key, options, work| {
        block_on(client.with_lock(&[key], options, async |ticket| run(ticket, work))).unwrap_err();
    }),
    ("spawned-work", |client, key, options, work| {
        let guard =
            block_on(client.with_lock(&[key], options, async |ticket| Ok::<_, !>(ticket.guard()))).unwrap();
        work(&|| guard.loss());
    }),
    ("once", |client, key, options, work| {
        block_on(client.once(key, 1, &job(options), async |ticket| run(ticket, work))).unwrap_err();
    }),
    ("once-per", |client, key, options, work| {
        block_on(client.once_per(key, MINUTE, &job(options), async |ticket, _| run(ticket, work)))
            .unwrap_err();
    }),
    ("campaign", |client, key, options, work| {
        block_on(client.campaign(key, options, async |ticket| run(ticket, work))).unwrap_err();
    }),
];

const BLOCKING_CALLS: [(&str, Way); 4] = [
    ("with-lock", |client, key, options, work| {
        blocking(client).with_lock(&[key], options, |ticket, _| run(ticket, work)).unwrap_err();
    }),
    ("once", |client, key, options, work| {
        blocking(client).once(key, 1, &job(options), |ticket, _| run(ticket, work)).unwrap_err();
    }),
    ("once-per", |client, key, options, work| {
        blocking(client).once_per(key, MINUTE, &job(options), |ticket, _, _| run(ticket, work)).unwrap_err();
    }),
    ("campaign", |client, key, options, work| {
        blocking(client).campaign(key, options, |ticket, _| run(ticket, work)).unwrap_err();
    }),
];

fn acquire(client: &ticketing_host::client::Client, keys: &[&str], options: &LockOptions) -> Ticket {
    block_on(client.acquire_with(keys, options)).unwrap()
}

fn release_after(client: &Client, keys: &[&str], options: &LockOptions, work: Work<'_>) {
    let ticket = acquire(client, keys, options);
    work(&|| ticket.loss());
    _ = block_on(ticket.release());
}

fn run(ticket: &Ticket, work: Work<'_>) -> Result<(), !> {
    work(&|| ticket.loss());
    Ok(())
}

fn job(options: &LockOptions) -> OnceOptions {
    options.clone().into()
}

fn blocking(client: &Client) -> &ticketing_mio::Client {
    let Client::Mio(client) = client else { panic!("only the mio client blocks") };
    client
}

/// Returns each row's adapter, key and way.
fn rows() -> Vec<(Adapter, String, Way)> {
    let rows_of = |adapter: Adapter| {
        let calls = if adapter == Adapter::Mio { &BLOCKING_CALLS[..] } else { &ASYNC_CALLS[..] };
        TICKETS
            .iter()
            .chain(calls)
            .map(move |&(name, way)| (adapter, format!("{}/{name}", adapter.name()), way))
    };
    Adapter::ALL.into_iter().flat_map(rows_of).collect()
}

fn serve() -> (Running, ticketing_mio::Client) {
    let server = Running::with(Adapter::Mio, config().with_checkpoints(Default::default(), |_| Ok(())));
    let observer = ticketing_mio::ClientBuilder::new().address(server.address().to_string()).build().unwrap();
    (server, observer)
}

/// One row, while its work runs and after its client has closed.
struct Closed<'a> {
    client: &'a Client,
    relay: &'a Relay,
    /// A time before the acquire.
    began: Instant,
    loss: &'a dyn Fn() -> Option<Loss>,
    is_held: &'a dyn Fn() -> bool,
}

/// Runs `column` as the work of every row, and then waits until the row's key is free.
fn run_column(options: &LockOptions, column: fn(&Closed<'_>)) {
    let (server, observer) = serve();
    let address = server.address();
    let run_row = |adapter, key: String, way: Way| {
        let relay = Relay::to(address);
        let client = Client::builder(adapter).address(relay.address.to_string()).build().unwrap();
        let is_held = || !observer.holders(&key).unwrap().is_free();
        let began = Instant::now();
        let has_run = Cell::new(false);
        way(&client, &key, options, &|loss| {
            block_on(client.close());
            column(&Closed { client: &client, relay: &relay, began, loss, is_held: &is_held });
            has_run.set(true);
        });
        assert!(has_run.get());
        wait_until("the key is free", || !is_held());
    };
    thread::scope(|threads| {
        for (adapter, key, way) in rows() {
            let named = thread::Builder::new().name(key.clone());
            named.spawn_scoped(threads, move || run_row(adapter, key, way)).unwrap();
        }
    });
}

#[test]
fn a_close() {
    run_column(&options(), |row| {
        outlast_a_lease(row.client);
        assert!((row.is_held)());
        assert_eq!((row.loss)(), Some(Loss::Closed));
    });
}

#[test]
fn a_close_with_a_short_outage() {
    const LEASE: Duration = Duration::from_secs(18);
    run_column(&options().lease(LEASE), |row| {
        let await_renewal = || {
            let renewals = row.client.stats().renewals;
            wait_until("a renewal", || row.client.stats().renewals > renewals);
        };
        await_renewal();
        row.relay.link().new_connections = NewConnections::Closed;
        row.relay.cut();
        // The outage lasts until the next renewal has been due for a second.
        thread::sleep(LEASE / 3 + Duration::from_secs(1));
        row.relay.link().new_connections = NewConnections::Forwarded;
        await_renewal();
        assert!((row.is_held)());
    });
}

/// The lease outlasts the test, so only the release can free the key.
#[test]
fn a_late_release() {
    run_column(&options().lease(Duration::from_secs(250)), |row| assert!((row.is_held)()));
}

#[test]
fn a_maximum_hold() {
    const MAX_HOLD: Duration = Duration::from_secs(12);
    run_column(&options().max_hold(MAX_HOLD), |row| {
        wait_until("the hold has ended", || !(row.is_held)());
        assert!(row.began.elapsed() >= MAX_HOLD);
    });
}

/// The holders run in a child process, whose work never ends.
#[test]
fn an_exit_without_a_release() {
    let Ok(address) = env::var("SERVER") else {
        let (server, observer) = serve();
        let log = run_with(&[("SERVER", server.address().to_string().as_ref())]);
        for (_, key, _) in rows() {
            assert_eq!(log.matches(&format!("{key:?}; each lock renews")).count(), 1, "{key}: {log}");
            wait_until("the lease has expired", || observer.holders(&key).unwrap().is_free());
        }
        return;
    };
    log_the_client();
    let (closed, closes) = mpsc::channel();
    for (adapter, key, way) in rows() {
        let client = Client::builder(adapter).address(address.as_str()).build().unwrap();
        let closed = closed.clone();
        thread::spawn(move || {
            way(&client, &key, &options(), &|_| {
                block_on(client.close());
                closed.send(()).unwrap();
                thread::sleep(Duration::MAX);
            });
        });
    }
    rows().iter().for_each(|_| closes.recv_timeout(TEST_TIMEOUT).unwrap());
}
