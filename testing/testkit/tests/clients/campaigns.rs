//! A candidate leads until its function returns, and outlasts losses and transient errors.

use std::cell::RefCell;
use std::future::pending;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;
use std::{assert_matches, env, io, thread};

use ticketing_host::client::{LockError, Ticket};
use ticketing_host::server::StateStore;
use ticketing_proto::client::{AcquireError, LockOptions, Loss};
use ticketing_proto::id::Token;
use ticketing_testkit::adapter::{Adapter, block_on, single_threaded};
use ticketing_testkit::client::Client;
use ticketing_testkit::cluster::wait_until;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;
use ticketing_testkit::scoped::{connect, options};
use ticketing_testkit::server::{Running, config};

use super::environment::{IS_CHILD, run_with};
use super::standby::log_the_client;

on_each_adapter! {
    async
    a_candidate_outlasts_its_wait_and_a_loss,
    a_candidate_outlasts_a_storage_failure,
    the_leaders_error_and_invalid_options_end_the_campaign,
    closing_ends_the_campaign,
    the_guards_of_a_leader_that_returns_or_fails_show_that_it_has_resigned,
}

/// Campaigns on another thread. `lead` returns `None` to work until it is told to stop.
async fn campaign(
    client: Client,
    options: LockOptions,
    mut lead: impl FnMut(&Ticket) -> Option<Result<u32, &'static str>> + Send + 'static,
) -> Result<u32, LockError<&'static str>> {
    let run = move || match client {
        Client::Mio(client) => client.campaign("k", &options, |ticket, stop| {
            lead(ticket).unwrap_or_else(|| {
                stop.wait();
                Ok(0)
            })
        }),
        Client::Tokio(client) | Client::AsyncStd(client) => {
            let lead = RefCell::new(lead);
            single_threaded().block_on(client.campaign("k", &options, async |ticket| {
                let result = lead.borrow_mut()(ticket);
                if let Some(result) = result { result } else { pending().await }
            }))
        }
    };
    soon(tokio::task::spawn_blocking(run)).await.unwrap()
}

fn candidate(adapter: Adapter, server: &Running) -> Client {
    Client::builder(adapter).address(server.address().to_string()).build().unwrap()
}

async fn a_candidate_outlasts_its_wait_and_a_loss(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let other = connect(Adapter::Mio, &server);
    let first = other.acquire_with(&["k"], &options().lease(Duration::from_secs(3))).await.unwrap();
    first.detach();
    let impatient = LockOptions::renewing().lease(Duration::from_secs(6)).explain_timeout();
    let mut terms = 0;
    let lead = move |ticket: &Ticket| {
        terms += 1;
        if terms == 1 {
            block_on(other.release("k", ticket.token()).unwrap()).unwrap();
        }
        (terms > 1).then_some(Ok(terms))
    };
    assert_eq!(campaign(candidate(adapter, &server), impatient, lead).await, Ok(2));
}

/// A disk that fails until it is repaired.
#[derive(Default, Debug)]
struct Disk {
    failures: usize,
    is_repaired: bool,
}

impl StateStore for Disk {
    fn reserve_tokens(&mut self) -> io::Result<Token> {
        unreachable!("the first tokens suffice")
    }

    fn record_leases(&mut self, _: Duration) -> io::Result<()> {
        self.failures += usize::from(!self.is_repaired);
        if self.is_repaired { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }
}

async fn a_candidate_outlasts_a_storage_failure(adapter: Adapter) {
    let disk = Arc::new(Mutex::new(Disk::default()));
    let config = config().with_record(Arc::clone(&disk), Duration::ZERO);
    let server = thread::spawn(|| Running::with(Adapter::Mio, config)).join().unwrap();
    let client = candidate(adapter, &server);
    let error = soon(client.acquire_with(&["k"], &options().renewable())).await.unwrap_err();
    assert_eq!(error, AcquireError::StorageFailed);
    let before = disk.lock().unwrap().failures;
    let repair = thread::spawn(move || {
        wait_until("the candidate's failure", || disk.lock().unwrap().failures > before);
        disk.lock().unwrap().is_repaired = true;
    });
    assert_eq!(campaign(client, options(), |_| Some(Ok(1))).await, Ok(1));
    repair.join().unwrap();
}

async fn the_leaders_error_and_invalid_options_end_the_campaign(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let result = campaign(candidate(adapter, &server), options(), |_| Some(Err("failed"))).await;
    assert_eq!(result, Err(LockError::Work("failed")));
    let too_short = LockOptions::new(Duration::from_secs(9)).lease(Duration::from_secs(2));
    let result = campaign(candidate(adapter, &server), too_short, |_| None).await;
    assert_matches!(result, Err(LockError::Acquire(AcquireError::InsufficientLease { .. })));
}

async fn closing_ends_the_campaign(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let leader = candidate(adapter, &server);
    let closer = ticketing_host::client::Client::clone(&leader);
    let lead = move |_: &Ticket| {
        drop(closer.close());
        None
    };
    assert_matches!(campaign(leader, options(), lead).await, Err(LockError::Lost { loss: Loss::Closed, .. }));

    let _held = connect(Adapter::Mio, &server).acquire_with(&["k"], &options()).await.unwrap();
    let follower = candidate(adapter, &server);
    let closer = ticketing_host::client::Client::clone(&follower);
    let close = async {
        soon(async { while closer.holders("k").await.unwrap().waiting == 0 {} }).await;
        closer.close().await;
    };
    let (result, ()) = tokio::join!(campaign(follower, options(), |_| None), close);
    assert_eq!(result, Err(LockError::Acquire(AcquireError::Closed)));
}

async fn the_guards_of_a_leader_that_returns_or_fails_show_that_it_has_resigned(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let other = connect(Adapter::Mio, &server);
    for result in [Ok(1), Err("failed")] {
        let (sender, guards) = mpsc::channel();
        let lead = move |ticket: &Ticket| {
            let guard = ticket.guard();
            assert_eq!(guard.loss(), None);
            sender.send(guard).unwrap();
            Some(result)
        };
        assert_eq!(
            campaign(candidate(adapter, &server), options(), lead).await,
            result.map_err(LockError::Work)
        );
        let guard = guards.recv().unwrap();
        assert_eq!(soon(guard.lost()).await, Loss::Resigned);
        assert!(!other.holders("k").await.unwrap().is_free());
    }
}

/// Runs in its own process, because the logger is global.
#[test]
fn the_guard_of_a_dropped_campaign_keeps_its_lock_with_one_warning() {
    if env::var_os(IS_CHILD).is_none() {
        let log = run_with(&[]);
        assert_eq!(
            log.matches("a guard still keeps its lock from the next leader key=\"k\"").count(),
            1,
            "{log}"
        );
        return;
    }
    log_the_client();
    let server = Running::start(Adapter::Mio);
    let client = connect(Adapter::Tokio, &server);
    single_threaded().block_on(async {
        let (sender, mut guards) = tokio::sync::mpsc::unbounded_channel();
        let lead = async |ticket: &Ticket| {
            let guard = ticket.guard();
            sender.send(tokio::spawn(async { (guard.lost().await, guard) })).unwrap();
            pending::<Result<(), !>>().await
        };
        let short = options().lease(Duration::from_secs(6));
        let stopping = tokio::select! {
            result = client.campaign("k", &short, lead) => panic!("{result:?}"),
            stopping = soon(guards.recv()) => stopping.unwrap(),
        };
        let (loss, guard) = soon(stopping).await.unwrap();
        assert_eq!(loss, Loss::Resigned);
        // Five renewals outlast the first lease, and the warning.
        let renewals = client.stats().renewals;
        wait_until("five renewals", || client.stats().renewals >= renewals + 5);
        assert_eq!(guard.loss(), Some(Loss::Resigned));
        drop(guard);
        drop(soon(client.acquire_with(&["k"], &options())).await.unwrap());
    });
}
