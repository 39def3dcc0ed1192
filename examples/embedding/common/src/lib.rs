//! Runtime-independent code for the examples: randomness, console input, socket options and a command-driven
//! [`Application`]. Network I/O and timers are left to each runtime.

mod application;

use std::io;
use std::iter;
use std::os::fd::AsFd as _;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use socket2::{SockRef, TcpKeepalive};
use ticketing_proto::limits::{Limits, MAX_UNSENT};
use ticketing_proto::lock::TokenRange;
use ticketing_proto::server::ServerConfig;
use ticketing_proto::wire::auth::Secret;

pub use application::{Application, NotImplemented};

/// How long a server leaves its listener alone after a failed accept. The connection stays in the backlog if descriptors
/// or memory are short, so an immediate retry would spin.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The descriptors that connections must leave free: for the listener, the runtime, a state file and its directory, and
/// connections that are accepted only to be rejected.
const SPARE_DESCRIPTORS: usize = 32;

/// Returns bytes from the OS's secure random source.
///
/// # Panics
/// Panics if the source is unavailable, because authentication requires it.
#[must_use]
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the OS random source should be available");
    bytes
}

/// Configures a client or server socket to send small frames immediately (TR-1) and detect dead peers (TR-11).
///
/// # Errors
/// Fails if a socket option cannot be set.
pub fn configure<'a>(stream: impl Into<SockRef<'a>>) -> io::Result<()> {
    let socket = stream.into();
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(60));
    socket.set_tcp_keepalive(&keepalive.with_interval(Duration::from_secs(10)).with_retries(3))
}

/// Configures an accepted socket and limits the unsent data that the kernel buffers. Output for a slow reader then
/// stays in the server, which accounts for it (AD-5) and can revoke unsent grants (AD-6, OP-7). The kernel may
/// exceed the limit by one write.
///
/// # Errors
/// Fails if a socket option cannot be set.
pub fn configure_accepted<'a>(stream: impl Into<SockRef<'a>>) -> io::Result<()> {
    let socket = stream.into();
    #[cfg(target_os = "linux")]
    socket.set_tcp_notsent_lowat(MAX_UNSENT as u32 / 4)?;
    configure(socket)
}

/// Makes the socket send a TCP reset on close, so the kernel discards data buffered for a peer that has stopped
/// reading (AD-6).
pub fn reset_at_close<'a>(stream: impl Into<SockRef<'a>>) {
    // If this fails, the connection still closes, but later.
    let _ = stream.into().set_linger(Some(Duration::ZERO));
}

/// Lowers the connection limit to what the free file descriptors allow, so that idle clients cannot keep a server from
/// saving its state.
///
/// # Errors
/// Fails if no descriptor is left for a connection.
pub fn fit_to_descriptors(limits: Limits) -> io::Result<Limits> {
    // Unlike `ulimit -n`, this count allows for the descriptors that the process has inherited or opened.
    let copies = iter::from_fn(|| io::stderr().as_fd().try_clone_to_owned().ok());
    let free: Vec<_> = copies.take(limits.connections as usize + SPARE_DESCRIPTORS).collect();
    let connections = free.len().saturating_sub(SPARE_DESCRIPTORS) as u32;
    if connections == 0 {
        return Err(io::Error::other("no file descriptors are left for connections; raise `ulimit -n`"));
    }
    if connections < limits.connections {
        eprintln!("admitting only {connections} connections; raise `ulimit -n` for {}", limits.connections);
    }
    Ok(Limits { connections, ..limits })
}

/// Returns a server's configuration. The first fencing token is derived from the time and a random value (FI-8). A
/// durable server raises it above the tokens of its earlier runs.
#[must_use]
pub fn server_config(secret: Secret, limits: Limits) -> ServerConfig {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let tokens = TokenRange::fresh(since_1970, u64::from_ne_bytes(random()));
    let hash_seed = [u64::from_ne_bytes(random()), u64::from_ne_bytes(random())];
    ServerConfig { limits, ..ServerConfig::new(secret, tokens, hash_seed) }
}

/// Parses the server arguments: the listen address and an optional secret file.
///
/// # Errors
/// Fails if the secret file cannot be read.
pub fn server_arguments() -> io::Result<(String, Secret)> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:0".to_owned());
    let secret = match arguments.next() {
        Some(path) => Secret::new(std::fs::read_to_string(path)?.trim_end().as_bytes()),
        None => Secret::default(),
    };
    Ok((address, secret))
}

/// Calls `on_line` for each line of stdin, on a dedicated thread because reads block. Drops `on_line` at EOF.
pub fn read_console(mut on_line: impl FnMut(String) + Send + 'static) {
    thread::spawn(move || io::stdin().lines().map_while(Result::ok).for_each(&mut on_line));
}
