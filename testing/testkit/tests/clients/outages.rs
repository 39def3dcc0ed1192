//! Scoped calls while their client cannot reach the server.

use std::assert_matches;
use std::future::{pending, ready};
use std::io;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use async_io::Timer;
use ticketing_host::client::{Client, LockError, OnceError, OnceOptions};
use ticketing_proto::client::{CallError, LockOptions, Loss};
use ticketing_proto::tls::rustls::pki_types::UnixTime;
use ticketing_proto::tls::rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use ticketing_testkit::adapter::{Adapter, block_on};
use ticketing_testkit::certificates::Authority;
use ticketing_testkit::job_server::{Answer, JobServer};
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{TEST_TIMEOUT, soon};
use ticketing_testkit::relay::Relay;
use ticketing_testkit::scoped::{connect, options};
use ticketing_testkit::server::{Running, config};
use tokio::net::TcpSocket;
use tokio::time::sleep;

on_each_adapter! {
    async
    a_release_that_is_delayed_past_the_lease_is_not_a_loss,
    work_is_cancelled_while_its_lock_is_still_held,
    a_holder_leaves_a_frozen_address_of_its_name,
    a_holder_follows_a_name_that_moves,
    a_holder_reconnects_while_lookups_fail,
    a_holder_reconnects_while_lookups_hang,
}

const POLL: Duration = Duration::from_millis(10);

/// The addresses of the name `lock_1:5225`.
#[derive(Clone, Default)]
struct Name(Arc<Mutex<Vec<SocketAddr>>>);

impl Name {
    fn point_to(&self, relays: &[&Relay]) {
        *self.0.lock().unwrap() = relays.iter().map(|relay| relay.address).collect();
    }

    fn client(&self, adapter: Adapter) -> ticketing_testkit::client::Client {
        let name = self.clone();
        let resolve = move |_: &str| ready(io::Result::Ok(name.0.lock().unwrap().clone()));
        let builder = ticketing_testkit::client::Client::builder(adapter);
        builder.address("lock_1:5225").resolver(resolve).build().unwrap()
    }
}

fn with_lease(seconds: u64) -> LockOptions {
    options().lease(Duration::from_secs(seconds))
}

async fn until(condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            sleep(POLL).await;
        }
    };
    soon(polling).await;
}

/// Keeps the relay's connections open, but delivers nothing more.
fn freeze(relay: &Relay) {
    relay.link().round_trip = 10 * TEST_TIMEOUT;
}

async fn a_release_that_is_delayed_past_the_lease_is_not_a_loss(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let relay = Relay::to(server.address());
    let name = Name::default();
    name.point_to(&[&relay]);
    let client = Client::clone(&name.client(adapter));
    let options = with_lease(3);
    // An empty lookup would not cut the client off, because it then uses the last known address.
    let not_listening = TcpSocket::new_v4().unwrap();
    not_listening.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let dead_end = Relay::to(not_listening.local_addr().unwrap());
    let start = Instant::now();
    let (cut_off, is_cut_off) = tokio::sync::oneshot::channel();
    let call = client.with_lock(&["k"], &options, async |_| {
        name.point_to(&[&dead_end]);
        relay.cut();
        until(|| !client.is_ready()).await;
        cut_off.send(()).unwrap();
        Ok::<_, !>("done")
    });
    let rival = async {
        is_cut_off.await.unwrap();
        let ticket = connect(adapter, &server).acquire_with(&["k"], &options).await.unwrap();
        assert!(start.elapsed() > Duration::from_millis(2900), "the release was not delayed");
        name.point_to(&[&relay]);
        ticket
    };
    let (result, _ticket) = soon(async { tokio::join!(call, rival) }).await;
    assert_eq!(result, Ok("done"));
}

/// Leaves a busy machine as much time before the signal as after it.
fn longest_grace() -> LockOptions {
    with_lease(10).grace(Duration::from_secs(5))
}

async fn work_is_cancelled_while_its_lock_is_still_held(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let relay = Relay::to(server.address());
    let name = Name::default();
    name.point_to(&[&relay]);
    let client = Client::clone(&name.client(adapter));
    let options = longest_grace();
    let mut remaining = Duration::ZERO;
    let call = client.with_lock(&["k"], &options, async |ticket| {
        let _guard = DropGuard::new(ticket, |ticket| remaining = ticket.remaining());
        freeze(&relay);
        pending::<Result<(), !>>().await
    });
    let error = soon(call).await.unwrap_err();
    assert_eq!(error.to_string(), "the lock was lost: no renewal was confirmed in time");
    assert!(!remaining.is_zero() && remaining <= Duration::from_secs(5), "{remaining:?}");
}

/// Cuts the client off until the work is signalled, and then waits for a renewal.
fn outlast_an_outage(relay: &Relay, ticket: &ticketing_mio::Ticket, stop: &ticketing_mio::Stop) {
    freeze(relay);
    stop.wait();
    let expires_at = ticket.expires_at();
    relay.link().round_trip = Duration::ZERO;
    relay.cut();
    while ticket.expires_at() == expires_at {
        assert_eq!(ticket.loss(), None);
        thread::sleep(POLL);
    }
    assert!(stop.is_set());
}

fn blocking(relay: &Relay) -> ticketing_mio::Client {
    ticketing_mio::ClientBuilder::new().address(relay.address.to_string()).build().unwrap()
}

#[test]
fn the_signal_is_final_but_the_ticket_renews_until_the_work_has_ended() {
    let server = Running::start(Adapter::Mio);
    let relay = Relay::to(server.address());
    let result = blocking(&relay).with_lock(&["k"], &longest_grace(), |ticket, stop| {
        outlast_an_outage(&relay, ticket, stop);
        Ok::<_, !>(())
    });
    assert_matches!(result, Err(LockError::Lost { loss: Loss::Expired, .. }));
}

#[test]
fn a_signalled_job_is_not_recorded() {
    let server = JobServer::start(|_, _| Answer::Confirm);
    let relay = Relay::to(server.address().parse().unwrap());
    let options = OnceOptions::from(longest_grace());
    let result = blocking(&relay).once("k", 42, &options, |ticket, stop| {
        freeze(&relay);
        stop.wait();
        assert_eq!(ticket.loss(), None);
        Ok::<_, !>(())
    });
    // An advance that was sent would be unconfirmed.
    assert_matches!(result, Err(OnceError::Unrecorded { cause: CallError::NotHeld, .. }));
}

/// Holds a lock until it has been renewed after `disturb`.
async fn renews_after(client: &Client, disturb: impl FnOnce()) {
    let options = with_lease(15);
    let call = client.with_lock(&["k"], &options, async |ticket| {
        disturb();
        until(|| ticket.expires_at() > ticket.valid_until()).await;
        Ok::<_, !>(())
    });
    assert_eq!(soon(call).await, Ok(()));
}

async fn a_holder_leaves_a_frozen_address_of_its_name(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let [first, second] = [(); 2].map(|()| Relay::to(server.address()));
    let name = Name::default();
    name.point_to(&[&first]);
    let disturb = || {
        name.point_to(&[&first, &second]);
        freeze(&first);
    };
    renews_after(&name.client(adapter), disturb).await;
}

async fn a_holder_follows_a_name_that_moves(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let [old, new] = [(); 2].map(|()| Relay::to(server.address()));
    let name = Name::default();
    name.point_to(&[&old]);
    let disturb = || {
        name.point_to(&[&new]);
        freeze(&old);
    };
    renews_after(&name.client(adapter), disturb).await;
}

async fn reconnects_without_dns(adapter: Adapter, delay: Duration) {
    let server = Running::start(Adapter::Mio);
    let relay = Relay::to(server.address());
    let address = relay.address;
    let is_down = Arc::new(AtomicBool::new(false));
    let is_down_now = Arc::clone(&is_down);
    let resolve = move |_: &str| {
        let is_down = is_down_now.load(SeqCst);
        async move {
            if is_down {
                Timer::after(delay).await;
                return Err(io::Error::other("no name server responded"));
            }
            Ok(vec![address])
        }
    };
    let builder = ticketing_testkit::client::Client::builder(adapter).address("name:5225");
    let client = builder.resolver(resolve).build().unwrap();
    let disturb = || {
        is_down.store(true, SeqCst);
        relay.cut();
    };
    renews_after(&client, disturb).await;
}

async fn a_holder_reconnects_while_lookups_fail(adapter: Adapter) {
    reconnects_without_dns(adapter, Duration::ZERO).await;
}

async fn a_holder_reconnects_while_lookups_hang(adapter: Adapter) {
    reconnects_without_dns(adapter, TEST_TIMEOUT).await;
}

/// Blocks a TLS handshake, as a verifier does that waits for a revocation list.
#[derive(Debug)]
struct SlowVerification {
    is_armed: AtomicBool,
    is_blocked: AtomicBool,
    resume: Mutex<mpsc::Receiver<()>>,
}

impl TimeProvider for SlowVerification {
    fn current_time(&self) -> Option<UnixTime> {
        if self.is_armed.swap(false, SeqCst) {
            self.is_blocked.store(true, SeqCst);
            _ = self.resume.lock().unwrap().recv_timeout(TEST_TIMEOUT);
            self.is_blocked.store(false, SeqCst);
        }
        DefaultTimeProvider.current_time()
    }
}

/// A client whose next TLS handshake can be blocked.
struct Blockable {
    client: ticketing_mio::Client,
    verification: Arc<SlowVerification>,
    resume: mpsc::Sender<()>,
    relay: Relay,
    _server: Running,
}

impl Blockable {
    fn start() -> Self {
        let authority = Authority::new("a test CA");
        let mut config = config();
        config.tls = Some(authority.identity(&["127.0.0.1"]).server(Arc::new(DefaultTimeProvider)));
        let server = Running::with(Adapter::Mio, config);
        let relay = Relay::to(server.address());
        let (resume, resumed) = mpsc::channel();
        let verification = Arc::new(SlowVerification {
            is_armed: false.into(),
            is_blocked: false.into(),
            resume: Mutex::new(resumed),
        });
        let builder = ticketing_mio::ClientBuilder::new().address(relay.address.to_string());
        let client = builder.tls(authority.trust(verification.clone())).build().unwrap();
        Self { client, verification, resume, relay, _server: server }
    }

    fn block(&self) {
        self.verification.is_armed.store(true, SeqCst);
        self.relay.cut();
    }

    /// Ends the block, and returns whether it was still in force.
    fn unblock(&self) -> bool {
        let was_blocked = self.verification.is_blocked.load(SeqCst);
        self.resume.send(()).unwrap();
        was_blocked
    }
}

#[test]
fn a_blocked_handshake_does_not_delay_the_signal_of_blocking_work() {
    let site = Blockable::start();
    let result = site.client.with_lock(&["k"], &with_lease(3), |_, stop| {
        site.block();
        stop.wait();
        Err::<(), _>(site.unblock())
    });
    assert_matches!(result, Err(LockError::Lost { work_error: Some(true), .. }));
}

#[test]
fn a_blocked_handshake_does_not_delay_the_cancellation_of_async_work() {
    let site = Blockable::start();
    let client = ticketing_testkit::client::Client::Mio(site.client.clone());
    let options = with_lease(3);
    let call = client.with_lock(&["k"], &options, async |_| {
        let _guard = DropGuard::new(&site, |site| {
            assert!(site.unblock(), "the work was cancelled only after the handshake");
        });
        site.block();
        pending::<Result<(), !>>().await
    });
    assert_matches!(block_on(call), Err(LockError::Lost { .. }));
}

#[test]
fn a_blocked_handshake_does_not_delay_the_loss_of_a_plain_ticket() {
    let site = Blockable::start();
    let ticket = site.client.acquire_with(&["k"], &with_lease(3).auto_renew()).unwrap();
    let (losses, loss) = mpsc::channel();
    ticket.on_loss(move |loss| losses.send(loss).unwrap()).unwrap();
    site.block();
    loss.recv().unwrap();
    assert_eq!(ticket.remaining(), Duration::ZERO);
    assert!(site.unblock());
}
