//! What the standby does and leaves alone while the only thread of a runtime is blocked.

use std::future::poll_fn;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{assert_matches, env, fs, io, thread};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use ticketing_host::client::{Client, ClientBuilder, LockError, OnceOutcome, Ticket};
use ticketing_host::runtime::Runtime;
use ticketing_proto::client::{CallError, Loss};
use ticketing_proto::server::{Credential, Credentials};
use ticketing_proto::tls::ClientTls;
use ticketing_proto::tls::rustls::KeyLog;
use ticketing_proto::wire::auth::Secret;
use ticketing_test_support::tls::World;
use ticketing_testkit::adapter::{Adapter, block_on, single_threaded};
use ticketing_testkit::cluster::wait_until;
use ticketing_testkit::peer::{TEST_TIMEOUT, soon};
use ticketing_testkit::relay::Relay;
use ticketing_testkit::scoped::connect;
use ticketing_testkit::server::{Running, config};
use ticketing_tokio::runtime::Tokio;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt;
use tracing_subscriber::prelude::*;

use super::blocked_workers::{block_during_renewals, client, options};
use super::environment::{IS_CHILD, run_with};

/// Runs `test` on the only thread of a runtime, with a client of that runtime and its ticket for `k`.
fn holding(builder: ClientBuilder<impl Runtime>, test: impl AsyncFnOnce(Client, Ticket)) {
    single_threaded().block_on(async {
        let client = builder.build().unwrap();
        let ticket = client.acquire_with(&["k"], &options()).await.unwrap();
        test(client, ticket).await;
    });
}

fn builder(server: &Running) -> ClientBuilder<Tokio> {
    ClientBuilder::new().address(server.address().to_string())
}

fn only(secret: &str) -> Credentials {
    Credentials::new(vec![Credential::new("team", Secret::new(secret.as_bytes()), ["k"]).unwrap()]).unwrap()
}

#[test]
fn the_client_continues_with_the_renewed_ticket() {
    let server = Running::with(Adapter::Mio, config().with_checkpoints(Default::default(), |_| Ok(())));
    single_threaded().block_on(async {
        let client = client::<Tokio>(server.address());
        let options = options().into();
        let job = client.once("k", 1, &options, async |ticket| {
            // Four renewals outlast the first lease.
            block_during_renewals(ticket)?;
            block_during_renewals(ticket)
        });
        assert_matches!(job.await, Ok(OnceOutcome::Ran { .. }));
        assert!(client.holders("k").await.unwrap().is_free());
    });
}

#[test]
fn the_waiter_of_a_hung_program_leaves_its_queue() {
    let server = Running::start(Adapter::Mio);
    let other = connect(Adapter::Mio, &server);
    let contested = block_on(other.acquire_with(&["contested"], &options())).unwrap();
    holding(builder(&server), async |client, ticket| {
        let waiter = client.acquire_with(&["contested"], &options());
        soon(async { while client.holders("contested").await.unwrap().waiting == 0 {} }).await;
        wait_until("the waiter has left", || server.handle.usage().waiters.used == 0);
        block_on(contested.release()).unwrap();
        assert_eq!(block_during_renewals(&ticket), Ok(()));
        assert!(block_on(other.holders("contested")).unwrap().is_free());
        drop(waiter.await.unwrap());
    });
}

#[test]
fn a_blocked_holder_is_renewed_soon_after_that_is_due() {
    let server = Running::start(Adapter::Mio);
    single_threaded().block_on(async {
        let client = client::<Tokio>(server.address());
        let lease = Duration::from_secs(30);
        let ticket = client.acquire_with(&["k"], &options().lease(lease)).await.unwrap();
        wait_until("a renewal", || ticket.expires_at() > ticket.valid_until());
        let sent_after = ticket.expires_at().saturating_since(ticket.valid_until());
        assert!(sent_after >= lease / 3 + lease / 16 && sent_after < lease / 2, "{sent_after:?}");
    });
}

/// The runtime runs the client's task at once, but does not poll its sockets while the work is runnable.
#[test]
fn a_runtime_that_runs_tasks_but_polls_no_socket_gets_a_standby() {
    let server = Running::start(Adapter::Mio);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().global_queue_interval(1).event_interval(u32::MAX).build().unwrap();
    runtime.block_on(async {
        let client = client::<Tokio>(server.address());
        let ticket = client.acquire_with(&["k"], &options()).await.unwrap();
        let crawl = poll_fn(move |cx| {
            thread::sleep(Duration::from_millis(20));
            cx.waker().wake_by_ref();
            if ticket.expires_at() > ticket.valid_until() + Duration::from_secs(4) || ticket.loss().is_some()
            {
                return Poll::Ready(ticket.loss());
            }
            Poll::Pending
        });
        assert_eq!(tokio::spawn(crawl).await.unwrap(), None);
    });
}

/// Runs in its own process, because the logger is global.
#[test]
fn a_runtime_that_is_blocked_for_a_lease_gets_one_warning() {
    if env::var_os(IS_CHILD).is_none() {
        let log = run_with(&[]);
        assert_eq!(
            log.matches("blocked for a whole lease; its locks are still renewed key=\"k\"").count(),
            1,
            "{log}"
        );
        return;
    }
    log_the_client();
    let server = Running::start(Adapter::Mio);
    holding(builder(&server), async |_, ticket| {
        // The warning is due after three renewals, and must wait for the logger without delaying the fourth.
        let output = io::stderr().lock();
        assert_eq!(block_during_renewals(&ticket), Ok(()));
        assert_eq!(block_during_renewals(&ticket), Ok(()));
        drop(output);
        assert_eq!(block_during_renewals(&ticket), Ok(()));
    });
}

#[test]
fn a_guard_alone_keeps_renewing() {
    let server = Running::start(Adapter::Mio);
    holding(builder(&server), async |client, ticket| {
        let guard = ticket.guard();
        drop(ticket);
        // Four renewals outlast the first lease.
        wait_until("four renewals", || client.stats().renewals >= 4);
        assert_eq!(guard.loss(), None);
        assert!(!client.holders("k").await.unwrap().is_free());
    });
}

#[test]
fn a_stored_guard_stops_renewing_once_it_has_shown_a_loss() {
    let server = Running::start(Adapter::Mio);
    let relay = Relay::to(server.address());
    let other = connect(Adapter::Mio, &server);
    let client = ticketing_mio::ClientBuilder::new().address(relay.address.to_string()).build().unwrap();
    let graceful = options().lease(Duration::from_secs(12)).grace(Duration::from_secs(6));
    let guard = client.with_lock(&["k"], &graceful, |ticket, _| Ok::<_, !>(ticket.guard())).unwrap();
    // The first renewal is sent after 4 s, and confirmed during the grace.
    relay.link().round_trip = Duration::from_millis(2400);
    assert_eq!(block_on(guard.lost()), Loss::Expired);
    relay.link().round_trip = Duration::ZERO;
    drop(block_on(other.acquire_with(&["k"], &options())).unwrap());
}

#[test]
fn a_broken_lock_is_lost() {
    let server = Running::start(Adapter::Mio);
    let operator = connect(Adapter::Mio, &server);
    holding(builder(&server), async |_, ticket| {
        block_on(operator.release("k", ticket.token()).unwrap()).unwrap();
        assert_eq!(block_on(ticket.lost()), Loss::NotHeld);
    });
}

#[test]
fn the_maximum_hold_frees_the_lock_of_a_hung_holder() {
    let server = Running::start(Adapter::Mio);
    let other = connect(Adapter::Mio, &server);
    single_threaded().block_on(async {
        let client = client::<Tokio>(server.address());
        let limited = options().max_hold(Duration::from_secs(9));
        let call = client.with_lock(&["k"], &limited, async |ticket| {
            drop(block_on(other.acquire_with(&["k"], &options())).unwrap());
            Err::<(), _>(ticket.loss())
        });
        assert_matches!(
            call.await,
            Err(LockError::Lost { loss: Loss::MaxHold, work_error: Some(Some(Loss::MaxHold)), .. })
        );
    });
}

#[test]
fn a_resolver_that_needs_the_runtime_is_not_called() {
    let server = Running::start(Adapter::Mio);
    let address = server.address();
    let builder = ClientBuilder::<Tokio>::new().address("name.invalid:1").resolver(move |_| async move {
        tokio::time::sleep(Duration::from_millis(1)).await;
        Ok(vec![address])
    });
    holding(builder, async |_, ticket| assert_eq!(block_during_renewals(&ticket), Ok(())));
}

#[test]
fn a_rotated_secret_is_reloaded() {
    let server = Running::with(Adapter::Mio, config().with_credentials(only("old")));
    let builder = builder(&server).secret(Secret::new(*b"old")).reload_secret(|| Ok(Secret::new(*b"new")));
    holding(builder, async |_, ticket| {
        server.handle.reload_credentials(None, Secret::default(), Some(only("new")));
        assert_eq!(block_during_renewals(&ticket), Ok(()));
    });
}

#[test]
fn an_unanswered_renewal_ends_with_its_ticket() {
    let server = Running::with(Adapter::Mio, config().with_credentials(only("old")));
    let (sender, reloads) = mpsc::sync_channel(0);
    // Delays the standby's renewal until the test has taken two messages.
    let reload = move || {
        _ = sender.send(());
        _ = sender.send(());
        Ok(Secret::new(*b"new"))
    };
    holding(
        builder(&server).secret(Secret::new(*b"old")).reload_secret(reload),
        async move |_client, ticket| {
            server.handle.reload_credentials(None, Secret::default(), Some(only("new")));
            reloads.recv_timeout(TEST_TIMEOUT).unwrap();
            drop(ticket);
            drop(reloads);
            let other = ticketing_mio::ClientBuilder::new().address(server.address().to_string());
            let other = other.secret(Secret::new(*b"new")).build().unwrap();
            // The blocked runtime sends no release.
            wait_until("the lease has expired", || {
                let state = other.holders("k").unwrap();
                assert!(state.holders.iter().all(|holder| !holder.renews));
                state.is_free()
            });
        },
    );
}

/// Application code that rustls runs in a handshake, as it does a certificate verifier. It blocks the standby until the
/// receiver has taken two messages.
#[derive(Debug)]
struct BlockingKeyLog(mpsc::SyncSender<()>);

impl KeyLog for BlockingKeyLog {
    fn log(&self, _: &str, _: &[u8], _: &[u8]) {
        if thread::current().name() == Some("ticketing-standby") {
            _ = self.0.send(());
            _ = self.0.send(());
        }
    }
}

#[test]
fn the_task_does_not_wait_for_the_standbys_handshake() {
    let world = World::new();
    let mut config = config();
    config.tls = Some(world.server_tls());
    let server = Running::with(Adapter::Mio, config);
    let (sender, handshakes) = mpsc::sync_channel(0);
    let mut tls = Arc::unwrap_or_clone(world.client_config());
    tls.key_log = Arc::new(BlockingKeyLog(sender));
    let address = server.address();
    let builder = ClientBuilder::<Tokio>::new().address("server:1").tls(ClientTls::new(Arc::new(tls)));
    holding(builder.resolver(move |_| async move { Ok(vec![address]) }), async move |_, ticket| {
        handshakes.recv_timeout(TEST_TIMEOUT).unwrap();
        soon(ticket.renew()).await.unwrap();
        drop(handshakes);
        assert_eq!(block_during_renewals(&ticket), Ok(()));
    });
}

/// Runs in its own process, because the logger is global.
#[test]
fn warnings_wait_for_the_task() {
    if env::var_os(IS_CHILD).is_none() {
        let log = run_with(&[]);
        assert_eq!(log.matches("cannot renew a lock").count(), 1, "{log}");
        return;
    }
    log_the_client();
    let server = Running::with(Adapter::Mio, config().with_credentials(only("old")));
    holding(builder(&server).secret(Secret::new(*b"old")), async |client, ticket| {
        server.handle.reload_credentials(None, Secret::default(), Some(only("new")));
        let output = io::stderr().lock();
        wait_until("a refusal", || ticket.renewal_error() == Some(CallError::Auth));
        drop(output);
        _ = client.ping().await;
    });
}

/// Runs in its own process, because the logger is global.
#[test]
fn blocking_work_that_blocks_the_logger_keeps_its_lock() {
    if env::var_os(IS_CHILD).is_none() {
        run_with(&[]);
        return;
    }
    log_the_client();
    let server = Running::start(Adapter::Mio);
    let relay = Relay::to(server.address());
    let client = ticketing_mio::ClientBuilder::new().address(relay.address.to_string()).build().unwrap();
    let result = client.with_lock(&["k"], &options(), |ticket, _| {
        let _output = io::stderr().lock();
        // The client's thread logs the closed connection.
        relay.cut();
        block_during_renewals(ticket)
    });
    assert_eq!(result, Ok(()));
}

/// The server is in this process too, and must not block on the log.
pub(crate) fn log_the_client() {
    let client_only = Targets::new().with_target("ticketing_host::client", LevelFilter::DEBUG);
    tracing_subscriber::registry()
        .with(client_only)
        .with(fmt::layer().with_ansi(false).with_writer(io::stderr))
        .init();
}

#[test]
#[cfg(target_os = "linux")]
fn a_thread_that_cannot_start_gives_one_warning() {
    if env::var_os(IS_CHILD).is_none() {
        // The expiry thread starts with the first ticket, and the standby at the first stall.
        for thread in ["ticketing-expiry", "ticketing-standby"] {
            let mut child = Command::new("/proc/self/exe");
            child.args(["--exact", thread::current().name().unwrap()]).env(IS_CHILD, thread);
            // The limit does not apply to root.
            if fs::metadata("/proc/self").unwrap().uid() == 0 {
                child.uid(65_534);
            }
            let output = child.output().unwrap();
            assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
            let log = String::from_utf8(output.stderr).unwrap();
            assert_eq!(log.matches("can stop the renewals").count(), 1, "{log}");
            assert!(log.contains(thread), "{log}");
        }
        return;
    }
    fmt().with_writer(io::stderr).init();
    let server = Running::start(Adapter::Mio);
    let forbid_threads = |name: &str| {
        if env::var(IS_CHILD).unwrap() == name {
            setrlimit(Resource::RLIMIT_NPROC, 0, getrlimit(Resource::RLIMIT_NPROC).unwrap().1).unwrap();
        }
    };
    forbid_threads("ticketing-expiry");
    holding(builder(&server), async |client, ticket| {
        forbid_threads("ticketing-standby");
        assert_eq!(block_during_renewals(&ticket), Err(Loss::Expired));
        let next = client.acquire_with(&["next"], &options()).await.unwrap();
        next.renew().await.unwrap();
    });
}

/// A runtime that has only the required items of the trait.
#[derive(Clone, Copy, Debug)]
struct Custom;

impl Runtime for Custom {
    type Stream = <Tokio as Runtime>::Stream;
    type Listener = <Tokio as Runtime>::Listener;
    type Timer = <Tokio as Runtime>::Timer;

    fn spawn(task: impl Future<Output = ()> + Send + 'static) {
        Tokio::spawn(task);
    }

    fn give_way(cx: &mut Context<'_>) {
        Tokio::give_way(cx);
    }

    fn listen(listener: TcpListener) -> io::Result<Self::Listener> {
        Tokio::listen(listener)
    }

    async fn accept(listener: &Self::Listener) -> io::Result<(Self::Stream, SocketAddr)> {
        Tokio::accept(listener).await
    }

    async fn connect(address: SocketAddr) -> io::Result<Self::Stream> {
        Tokio::connect(address).await
    }
}

#[test]
fn a_custom_runtime_has_a_standby() {
    let server = Running::start(Adapter::Mio);
    let builder = ClientBuilder::<Custom>::new().address(server.address().to_string());
    holding(builder, async |_, ticket| assert_eq!(block_during_renewals(&ticket), Ok(())));
}
