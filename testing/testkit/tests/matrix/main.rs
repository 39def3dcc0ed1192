//! Interoperability of every client with every server.
//!
//! Each case runs for all combinations of client, server and connection security.
#![cfg(unix)]

mod cases;
mod clients;
mod openssl;
mod raw;
mod refusals;
mod reload;
mod safe_defaults;
mod servers;
mod startup;
mod wrong_protocol;

use std::io;
use std::iter;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{LazyLock, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use ticketing_tokio::AcquireOptions;
use ticketing_tokio::tls::{ClientTls, system_time};

use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::certificates::{Authority, Identity};
use ticketing_testkit::port::{Port, retry_until_free};
use ticketing_testkit::programs::Program;

use clients::Client;
use servers::{Server, ServerKind, Settings};

/// The timeout for operations that should be quick.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);
const OPTIONS: AcquireOptions = AcquireOptions::new(SECOND).wait(TEST_TIMEOUT);

/// The CA that clients trust.
static AUTHORITY: LazyLock<Authority> = LazyLock::new(|| Authority::new("own"));
/// The servers' certificate and key.
static IDENTITY: LazyLock<Identity> = LazyLock::new(|| AUTHORITY.identity(&["127.0.0.1"]));

/// The security settings of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Security {
    Plain,
    Secret,
    Tls,
    TlsAndSecret,
}

impl Security {
    const ALL: [Self; 4] = [Self::Plain, Self::Secret, Self::Tls, Self::TlsAndSecret];

    const fn has_tls(self) -> bool {
        matches!(self, Self::Tls | Self::TlsAndSecret)
    }

    /// Returns the secret that the client and server share.
    const fn secret(self) -> &'static str {
        match self {
            Self::Plain | Self::Tls => "",
            Self::Secret | Self::TlsAndSecret => "correct-horse-battery",
        }
    }

    fn settings(self) -> Settings<'static> {
        Settings { secret: self.secret(), identity: self.has_tls().then(|| &*IDENTITY) }
    }

    fn trust(self) -> Option<ClientTls> {
        self.has_tls().then(trust)
    }
}

/// Returns a client TLS configuration that trusts `AUTHORITY`.
fn trust() -> ClientTls {
    AUTHORITY.trust(system_time())
}

/// A combination of client, server and security settings.
#[derive(Clone, Copy, Debug)]
struct Pair {
    client: Adapter,
    server: ServerKind,
    security: Security,
}

impl Pair {
    fn all() -> Vec<Self> {
        let of_server = |server| {
            let of_client = move |client| Security::ALL.map(|security| Self { client, server, security });
            Adapter::ALL.into_iter().flat_map(of_client)
        };
        ServerKind::all().into_iter().flat_map(of_server).collect()
    }

    fn with(condition: impl Fn(Security) -> bool) -> Vec<Self> {
        Self::all().into_iter().filter(|pair| condition(pair.security)).collect()
    }

    fn start(self) -> (Server, Client) {
        let server = self.server.start(self.security.settings());
        let client = self.connect(&server);
        (server, client)
    }

    fn start_at(self, port: &Port) -> Server {
        retry_until_free(|| match self.server.start_at(port.address(), self.security.settings()) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => None,
            started => Some(started.expect("the server starts")),
        })
    }

    fn connect(self, server: &Server) -> Client {
        Client::connect(self.client, server.address(), self.security.secret(), self.security.trust())
    }
}

/// Returns every combination of server and security settings.
fn secured_servers() -> Vec<(ServerKind, Security)> {
    let of_server = |server| Security::ALL.map(|security| (server, security));
    ServerKind::all().into_iter().flat_map(of_server).collect()
}

/// Runs `case` for each combination and reports those that fail.
fn with_each<P: std::fmt::Debug + Copy + Send>(of: Vec<P>, case: impl Fn(P) + Sync) {
    // Tests also run in parallel. Hundreds of concurrent servers would miss protocol deadlines.
    const WORKERS: usize = 8;
    // The first call may build the binaries, which must not compete with running cases.
    drop(Program::Ticketing.command());
    let pending = Mutex::new(of.into_iter());
    let work = || {
        let taken = iter::from_fn(|| pending.lock().expect("not poisoned").next());
        taken.filter(|&one| catch_unwind(AssertUnwindSafe(|| case(one))).is_err()).collect::<Vec<_>>()
    };
    let failed: Vec<P> = thread::scope(|scope| {
        let workers = [(); WORKERS].map(|()| scope.spawn(work));
        workers.into_iter().flat_map(|worker| worker.join().expect("workers catch their panics")).collect()
    });
    assert!(failed.is_empty(), "with {failed:?}");
}

/// Polls until the condition holds, and panics after `TEST_TIMEOUT`.
fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TEST_TIMEOUT, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(2));
    }
}
