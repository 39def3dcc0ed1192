//! Measures every server under the same load: its throughput with and without TLS 1.3, or its latency.
//!
//! ```console
//! $ cargo bench -p ticketing-testkit --bench servers -- [ROUNDS [SECONDS]] [CxW...]
//! $ cargo bench -p ticketing-testkit --bench servers -- latency
//! ```
//!
//! With `--features smol`, the async-std row measures smol. Each server runs in its own process; for library
//! servers, this program re-executes itself. The servers alternate within each round so that background load
//! affects them equally. Compare the ratios of the medians, because absolute rates vary between machines and
//! runs.

mod latency;
mod load;

use std::env;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use ticketing_async_std::runtime::AsyncIo;
use ticketing_host::runtime::Runtime;
use ticketing_host::server::{Server, ServerConfig, fresh_tokens};
use ticketing_mio::Secret;
use ticketing_mio::tls::ServerFiles;
use ticketing_mio::tls::rustls::RootCertStore;
use ticketing_mio::tls::rustls::client::{ClientConfig, ClientConnection};
use ticketing_mio::tls::rustls::pki_types::pem::PemObject as _;
use ticketing_mio::tls::rustls::pki_types::{CertificateDer, ServerName};
use ticketing_mio::tls::rustls::version::TLS13;
use ticketing_proto::tls::crypto_provider;
use ticketing_testkit::certificates::Authority;
use ticketing_testkit::echo;
use ticketing_testkit::process::Process;
use ticketing_testkit::programs::Program;
use ticketing_tokio::runtime::Tokio;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;

use self::load::Link;

/// The load shapes, as (connections, operations in flight per connection).
const SHAPES: [(usize, usize); 3] = [(1, 64), (64, 1), (64, 64)];
/// The library servers.
const LIBRARIES: [&str; 3] = ["tokio", "mio", "async-std"];
/// The flag that makes this program run the server of the library named in the next argument.
const SERVE: &str = "--serve";
/// The text that precedes the address in a server's ready line.
const READY: &str = ": ready on ";

fn main() -> io::Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [SERVE, library] => serve(library, None),
        [SERVE, library, certificate, key] => serve(library, Some(ServerFiles::new(certificate, key))),
        ["latency", ..] => LIBRARIES.into_iter().try_for_each(|library| {
            let server = start_library(library, None)?;
            latency::compare(library, server.address)
        }),
        _ => compare(),
    }
}

/// Runs a library's server until the process is killed.
fn serve(library: &str, files: Option<ServerFiles>) -> io::Result<()> {
    let mut config = ServerConfig::new(Secret::default(), fresh_tokens()?);
    config.tls = files.map(|files| files.read()).transpose().map_err(io::Error::other)?;
    config.limits.unauthenticated = config.limits.unauthenticated.max(latency::BURST);
    match library {
        "echo" => Builder::new_current_thread().enable_all().build()?.block_on(async {
            let listener = TcpListener::bind(ANY_PORT).await?;
            println!("{library}{READY}{}", listener.local_addr()?);
            loop {
                tokio::spawn(echo::serve(listener.accept().await?.0));
            }
        }),
        "mio" => {
            let server = ticketing_mio::Server::bind(ANY_PORT, config)?;
            println!("{library}{READY}{}", server.local_addrs()[0]);
            server.run()
        }
        "tokio" => serve_async::<Tokio>(library, config),
        "async-std" => serve_async::<AsyncIo>(library, config),
        other => Err(io::Error::other(format!("unknown library: {other}"))),
    }
}

const ANY_PORT: &str = "127.0.0.1:0";

fn serve_async<R: Runtime>(library: &str, config: ServerConfig) -> io::Result<()> {
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let server = Server::<R>::bind(ANY_PORT, config).await?;
        println!("{library}{READY}{}", server.local_addrs()[0]);
        server.serve().await
    })
}

fn compare() -> io::Result<()> {
    let (rounds, span) = load::rounds();
    let dir = tempfile::tempdir()?;
    let authority = Authority::new("authority");
    let identity = authority.identity(&["127.0.0.1"]);
    let files = [dir.path().join("certificate"), dir.path().join("key")];
    fs::write(&files[0], identity.certificate)?;
    fs::write(&files[1], identity.key)?;
    let trust = trust(&authority)?;
    let servers = start_all(&files)?;

    for (connections, depth) in load::shapes(&SHAPES) {
        let mut measured = vec![Vec::new(); servers.len()];
        for _ in 0..rounds {
            for (server, measured) in servers.iter().zip(&mut measured) {
                measured.push(measure(server, &trust, connections, depth, span)?);
            }
        }
        let (rates, cpu): (Vec<_>, Vec<_>) = measured.into_iter().map(medians).unzip();
        println!(
            "\n{:20} | requests/s | CPU us each | to echo | TLS to plain",
            format!("{connections} x {depth}")
        );
        for (at, server) in servers.iter().enumerate() {
            let (rate, cpu) = (rates[at], cpu[at]);
            let name = format!("{}{}", server.name, if server.has_tls { ", TLS" } else { "" });
            let to_plain =
                if server.has_tls { format!(" {:.2}", rate / rates[at - 1]) } else { String::new() };
            println!("{name:20} | {rate:10.0} | {cpu:11.2} | {:7.2} |{to_plain}", rate / rates[0]);
        }
    }
    Ok(())
}

/// Starts the echo server on tokio, which is the ceiling, and then every server without and with TLS.
fn start_all(files: &[PathBuf; 2]) -> io::Result<Vec<Running>> {
    let mut servers = vec![start_library("echo", None)?];
    for library in LIBRARIES {
        for tls in [None, Some(files)] {
            servers.push(start_library(library, tls)?);
        }
    }
    for program in Program::ALL {
        for tls in [None, Some(files)] {
            let mut command = program.command();
            command.env_clear().args(["--in-memory", "--listen", ANY_PORT]);
            if let Some([certificate, key]) = tls {
                command.arg("--tls-cert").arg(certificate).arg("--tls-key").arg(key);
            }
            servers.push(Running::start(program.name(), tls.is_some(), command)?);
        }
    }
    Ok(servers)
}

fn start_library(library: &'static str, tls: Option<&[PathBuf; 2]>) -> io::Result<Running> {
    let mut command = Command::new(env::current_exe()?);
    command.args([SERVE, library]).args(tls.into_iter().flatten());
    Running::start(library, tls.is_some(), command)
}

/// A server process that is killed on drop.
struct Running {
    name: &'static str,
    has_tls: bool,
    address: SocketAddr,
    process: Process,
}

impl Running {
    fn start(name: &'static str, has_tls: bool, command: Command) -> io::Result<Self> {
        let mut process = Process::start_piped(command);
        let line = process.lines().next().transpose()?.unwrap_or_default();
        let address = line.split_once(READY).and_then(|(_, address)| address.parse().ok());
        let address = address.ok_or_else(|| io::Error::other(format!("{name} is not ready: {line}")))?;
        Ok(Self { name, has_tls, address, process })
    }

    /// Returns the CPU time of all threads in microseconds, or 0 if the OS does not report it.
    fn cpu_micros(&self) -> f64 {
        let threads =
            fs::read_dir(format!("/proc/{}/task", self.process.0.id())).into_iter().flatten().flatten();
        let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("schedstat")).ok());
        stats.filter_map(|stat| stat.split(' ').next()?.parse::<f64>().ok()).sum::<f64>() / 1000.0
    }
}

fn trust(authority: &Authority) -> io::Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    let certificate = CertificateDer::from_pem_slice(authority.pem().as_bytes()).map_err(io::Error::other)?;
    roots.add(certificate).map_err(io::Error::other)?;
    let builder = ClientConfig::builder_with_provider(crypto_provider());
    let builder = builder.with_protocol_versions(&[&TLS13]).map_err(io::Error::other)?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

/// Returns the requests per second, and the server's CPU time per request in microseconds.
fn measure(
    server: &Running,
    trust: &Arc<ClientConfig>,
    connections: usize,
    depth: usize,
    span: Duration,
) -> io::Result<(f64, f64)> {
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let (mut plain, mut inside) = (Vec::new(), Vec::new());
        for _ in 0..connections {
            let stream = TcpStream::connect(server.address).await?;
            stream.set_nodelay(true)?;
            if server.has_tls {
                inside.push(load::authenticated(Tls::new(stream, trust)?).await?);
            } else {
                plain.push(load::authenticated(stream).await?);
            }
        }
        let cpu = server.cpu_micros();
        let (operations, elapsed) = if server.has_tls {
            load::drive(inside, depth, span).await
        } else {
            load::drive(plain, depth, span).await
        };
        let requests = 2.0 * operations as f64;
        Ok((requests / elapsed.as_secs_f64(), (server.cpu_micros() - cpu) / requests))
    })
}

/// Returns the median of each component.
fn medians(measured: Vec<(f64, f64)>) -> (f64, f64) {
    let median = |mut values: Vec<f64>| {
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    let (rates, cpu) = measured.into_iter().unzip();
    (median(rates), median(cpu))
}

/// A TLS client connection.
struct Tls {
    stream: TcpStream,
    connection: ClientConnection,
    /// The read buffer for ciphertext.
    space: Vec<u8>,
}

impl Tls {
    fn new(stream: TcpStream, trust: &Arc<ClientConfig>) -> io::Result<Self> {
        let name = ServerName::from(stream.peer_addr()?.ip());
        let connection = ClientConnection::new(Arc::clone(trust), name).map_err(io::Error::other)?;
        Ok(Self { stream, connection, space: vec![0; 64 * 1024] })
    }

    async fn flush(&mut self) -> io::Result<()> {
        let mut sealed = Vec::new();
        while self.connection.wants_write() {
            self.connection.write_tls(&mut sealed)?;
        }
        self.stream.write_all(&sealed).await
    }
}

impl Link for Tls {
    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.connection.set_buffer_limit(None);
        self.connection.writer().write_all(bytes)?;
        self.flush().await
    }

    async fn receive(&mut self, space: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.connection.reader().read(space) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                done => return done,
            }
            self.flush().await?;
            let len = self.stream.read(&mut self.space).await?;
            if len == 0 {
                return Ok(0);
            }
            let mut sealed = &self.space[..len];
            while !sealed.is_empty() {
                self.connection.read_tls(&mut sealed)?;
                self.connection.process_new_packets().map_err(io::Error::other)?;
            }
        }
    }
}
