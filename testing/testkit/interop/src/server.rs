//! A common interface to the server binaries and libraries.

use std::fs;
use std::io::{self, BufRead as _, BufReader};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tempfile::TempDir;
use ticketing_host::server::{ServerConfig, fresh_tokens};
use ticketing_proto::server::Wire;
use ticketing_proto::tls::rustls::time_provider::DefaultTimeProvider;
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::certificates::Identity;
use ticketing_testkit::port::retry_until_free;
use ticketing_testkit::process::Process;
use ticketing_testkit::programs::Program;
use ticketing_testkit::server::Running;

use crate::SECRET;

const ANY_PORT: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));
/// How many milliseconds before the end of a wait V3 sends `T`. The margin allows for a busy machine.
const EARLY: u64 = 900;

/// A server implementation: a binary, or a library running in this process.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Program(Program),
    Library(Adapter),
}

impl Kind {
    pub const TICKETING: Self = Self::Program(Program::Ticketing);
    pub const TICKETING_MIO: Self = Self::Program(Program::TicketingMio);
    pub const TOKIO: Self = Self::Library(Adapter::Tokio);
    pub const ASYNC_STD: Self = Self::Library(Adapter::AsyncStd);
}

/// Server options.
#[derive(Clone, Copy, Default)]
pub struct Terms<'a> {
    /// Enables TLS with this certificate.
    pub identity: Option<&'a Identity>,
    /// Overrides the limit on waiters per key.
    pub waiters_per_key: Option<u32>,
    /// The V3 and T2 listen addresses. Defaults to free ports.
    pub at: Option<[SocketAddr; 2]>,
}

/// A server that stops on drop.
pub struct Server {
    /// The V3 address.
    pub v3: SocketAddr,
    /// The T2 address.
    pub t2: SocketAddr,
    running: Runs,
    _files: TempDir,
}

enum Runs {
    Program(Process),
    Library(Running),
}

impl Server {
    /// Starts a server that requires [`SECRET`].
    pub fn start(kind: Kind, terms: Terms<'_>) -> Self {
        let files = tempfile::tempdir().expect("a directory");
        let [v3, t2] = terms.at.unwrap_or([ANY_PORT; 2]);
        match kind {
            Kind::Program(program) => {
                let mut command = program.command();
                command.arg("--in-memory");
                command.args([format!("--listen-v3={v3}"), format!("--listen-t2={t2}")]);
                command.arg(format!("--v3-early-timeout={EARLY}"));
                if let Some(most) = terms.waiters_per_key {
                    command.arg(format!("--max-waiters-per-key={most}"));
                }
                let mut with_file = |option: &str, text: &str| {
                    let path = files.path().join(option);
                    fs::write(&path, text).expect("written");
                    command.arg(format!("--{option}={}", path.display()));
                };
                with_file("secret-file", SECRET);
                if let Some(Identity { certificate, key }) = terms.identity {
                    with_file("tls-cert", certificate);
                    with_file("tls-key", key);
                }
                let (process, [v3, t2]) = spawn(command);
                Self { v3, t2, running: Runs::Program(process), _files: files }
            }
            Kind::Library(adapter) => {
                let start = || {
                    let secret = Secret::new(SECRET.as_bytes());
                    let mut config =
                        ServerConfig::new(secret, fresh_tokens().expect("a clock and OS randomness"))
                            .in_memory();
                    config.listen = vec![(Wire::V3, v3), (Wire::T2, t2)];
                    config.wires.v3_early_timeout = Duration::from_millis(EARLY);
                    config.limits.waiters_per_key =
                        terms.waiters_per_key.unwrap_or(config.limits.waiters_per_key);
                    config.tls =
                        terms.identity.map(|identity| identity.server(Arc::new(DefaultTimeProvider)));
                    match Running::on(adapter.flavours()[0], &[ANY_PORT], config) {
                        Err(error) if error.kind() == io::ErrorKind::AddrInUse => None,
                        running => Some(running.expect("the server starts")),
                    }
                };
                // The tokio server creates its own runtime, which cannot be nested in the test's.
                let running = thread::scope(|scope| scope.spawn(|| retry_until_free(start)).join());
                let running = running.expect("the server starts");
                let [v3, t2] = [Wire::V3, Wire::T2].map(|wire| running.address_of(wire));
                Self { v3, t2, running: Runs::Library(running), _files: files }
            }
        }
    }

    /// Shuts the server down gracefully.
    pub fn stop(self) {
        match self.running {
            Runs::Program(mut process) => {
                let kill = Command::new("kill").arg(process.0.id().to_string()).status();
                assert!(kill.is_ok_and(|status| status.success()), "failed to signal the server");
                let status = process.0.wait().expect("the process exits");
                assert!(status.success(), "{status}");
            }
            Runs::Library(running) => {
                running.handle.shut_down();
                running.join().expect("the server stops cleanly");
            }
        }
    }
}

/// Starts a server binary, and returns it with its V3 and T2 addresses.
fn spawn(command: Command) -> (Process, [SocketAddr; 2]) {
    let mut process = Process::start_piped(command);
    let mut line = String::new();
    let stdout = process.0.stdout.take().expect("a pipe");
    BufReader::new(stdout).read_line(&mut line).expect("a line of UTF-8");
    let address_of = |wire: &str| {
        let before = line.split(&format!(" ({wire})")).next().filter(|before| *before != line);
        let address = before.and_then(|before| before.rsplit(' ').next()?.parse().ok());
        address.unwrap_or_else(|| panic!("{wire} is not in {line:?}"))
    };
    let addresses = ["v3", "t2"].map(address_of);
    (process, addresses)
}
