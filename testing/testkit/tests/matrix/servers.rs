//! A common interface to the server libraries and binaries.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use ticketing_host::server::{ServerConfig, fresh_tokens};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::certificates::Identity;
use ticketing_testkit::process::Process;
use ticketing_testkit::programs::Program;
use ticketing_testkit::server::Running;
use ticketing_tokio::Secret;
use ticketing_tokio::tls::{ServerTls, system_time};

use super::eventually;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ServerKind {
    Library(Adapter),
    Program(Program),
}

/// A server's secret and certificate.
#[derive(Clone, Copy)]
pub(crate) struct Settings<'a> {
    pub(crate) secret: &'a str,
    /// Enables TLS with this certificate.
    pub(crate) identity: Option<&'a Identity>,
}

impl Settings<'_> {
    fn secret(self) -> Secret {
        Secret::new(self.secret.as_bytes())
    }

    fn tls(self) -> Option<ServerTls> {
        self.identity.map(|identity| identity.server(system_time()))
    }

    /// Writes the secret and certificate to `dir`, and returns the flags that name those files.
    fn written(self, dir: &Path) -> io::Result<Vec<String>> {
        let mut files = Vec::new();
        if !self.secret.is_empty() {
            files.push(("secret-file", self.secret));
        }
        if let Some(Identity { certificate, key }) = self.identity {
            files.extend([("tls-cert", certificate.as_str()), ("tls-key", key)]);
        }
        let write = |(name, text)| {
            let path = dir.join(name);
            fs::write(&path, text)?;
            Ok(format!("--{name}={}", path.display()))
        };
        files.into_iter().map(write).collect()
    }
}

impl ServerKind {
    pub(crate) fn all() -> Vec<Self> {
        Adapter::ALL.map(Self::Library).into_iter().chain(Program::ALL.map(Self::Program)).collect()
    }

    /// Starts a server on a free port.
    pub(crate) fn start(self, settings: Settings<'_>) -> Server {
        self.start_at(([127, 0, 0, 1], 0).into(), settings).expect("a port is free")
    }

    pub(crate) fn start_at(self, address: SocketAddr, settings: Settings<'_>) -> io::Result<Server> {
        let mut config = ServerConfig::new(settings.secret(), fresh_tokens()?).in_memory();
        config.tls = settings.tls();
        match self {
            Self::Library(adapter) => {
                let server = Running::on(adapter.default_flavour(), &[address], config)?;
                Ok(Server { address: server.address(), body: Body::Thread(server) })
            }
            Self::Program(program) => start(program, address, settings),
        }
    }
}

fn start(program: Program, address: SocketAddr, settings: Settings<'_>) -> io::Result<Server> {
    let files = tempfile::tempdir()?;
    let log = files.path().join("log");
    let mut command = program.command();
    command.env_clear().args(["--in-memory", "--listen", &address.to_string()]);
    command.args(settings.written(files.path())?).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = Process(command.stderr(File::create(&log)?).spawn()?);
    let mut line = String::new();
    BufReader::new(child.0.stdout.take().expect("a pipe")).read_line(&mut line)?;
    let ready =
        line.trim_end().strip_prefix(program.name()).and_then(|rest| rest.strip_prefix(": ready on "));
    let Some(address) = ready else {
        child.0.wait()?;
        panic!("the server failed to start: {}", fs::read_to_string(log)?);
    };
    let address = address.parse().expect("an address");
    Ok(Server { address, body: Body::Process { child, files } })
}

/// A server that stops on drop.
pub(crate) struct Server {
    address: SocketAddr,
    body: Body,
}

enum Body {
    Thread(Running),
    Process { child: Process, files: TempDir },
}

impl Server {
    pub(crate) const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits until a binary's log contains `words`. Does nothing for a library, whose logging
    /// `tests/servers/logs.rs` covers.
    pub(crate) fn logs(&self, words: &str) {
        let Body::Process { files, .. } = &self.body else { return };
        let log = || fs::read_to_string(files.path().join("log")).expect("UTF-8");
        eventually(words, || log().contains(words));
    }

    /// Reloads the secret and certificate, which apply to new connections.
    pub(crate) fn change(&self, settings: Settings<'_>) {
        match &self.body {
            Body::Thread(server) => server.handle.reload(settings.tls(), settings.secret()),
            Body::Process { child, files } => {
                settings.written(files.path()).expect("written");
                signal(child, Signal::SIGHUP);
            }
        }
    }

    /// Shuts the server down gracefully and waits for it to exit.
    pub(crate) fn end(self) {
        match self.body {
            Body::Thread(server) => {
                server.handle.shut_down();
                server.join().expect("the server stops cleanly");
            }
            Body::Process { mut child, .. } => {
                signal(&child, Signal::SIGTERM);
                assert!(child.0.wait().expect("an exit status").success());
            }
        }
    }

    /// Stops the server immediately.
    pub(crate) fn kill(self) {
        drop(self);
    }
}

fn signal(child: &Process, signal: Signal) {
    kill(Pid::from_raw(i32::try_from(child.0.id()).expect("a pid")), signal).expect("the process exists");
}
