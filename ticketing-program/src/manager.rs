//! Service manager notifications (`sd_notify(3)`).

use std::env;
use std::ffi::OsStr;
use std::fmt;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::thread;
use std::time::Duration;

use sd_notify::{NotifyState, watchdog_enabled};
use ticketing_proto::lock::Usage;
use ticketing_proto::server::NotReady;
use tracing::warn;

use crate::failure::Failure;
use crate::thread::start_thread;

/// The maximum interval between status updates.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// Sends `sd_notify(3)` messages to the service manager, if there is one.
#[derive(Clone, Copy, Debug)]
pub struct Manager {
    is_present: bool,
}

/// A status snapshot of a server.
#[derive(Clone, Copy, Debug)]
pub struct Look {
    /// Whether the server is granting locks.
    pub readiness: Result<(), NotReady>,
    /// Current usage of the admission limits.
    pub usage: Usage,
    /// The number of open connections.
    pub connections: usize,
}

impl Manager {
    /// Detects the service manager from `NOTIFY_SOCKET`: a path or, on Linux, an abstract `@name`.
    #[must_use]
    pub fn find() -> Self {
        Self { is_present: env::var_os(NOTIFY_SOCKET).is_some() }
    }

    /// Sends `READY=1` and starts a thread that sends status updates and watchdog pings.
    ///
    /// Call this once the server is running, even if it is not granting locks yet. Otherwise the manager's
    /// start timeout could restart the server, which would also restart its quarantine.
    ///
    /// The thread calls `look` every 5 s, or at half the watchdog timeout if that is shorter, until it
    /// returns `None`. `look` should block while the server is unresponsive, so that the watchdog fires.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn ready(self, look: impl Fn() -> Option<Look> + Send + 'static) -> Result<(), Failure> {
        self.send(&[NotifyState::Ready]);
        if !self.is_present {
            return Ok(());
        }
        // A timeout of 0 turns the watchdog off.
        let timeout = watchdog_enabled().filter(|timeout| !timeout.is_zero());
        // `sd_watchdog_enabled(3)` recommends pinging at half the timeout.
        let interval = timeout.map_or(STATUS_INTERVAL, |timeout| STATUS_INTERVAL.min(timeout / 2));
        let watch = move || {
            while let Some(look) = look() {
                self.send(&[NotifyState::Watchdog, NotifyState::Status(&look.to_string())]);
                thread::sleep(interval);
            }
        };
        start_thread("manager", watch)
    }

    /// Sends `RELOADING=1`, calls `read`, then sends `READY=1`.
    pub fn reloading(self, read: impl FnOnce()) {
        match NotifyState::monotonic_usec_now() {
            Ok(now) => self.send(&[NotifyState::Reloading, now]),
            Err(error) => warn!(%error, "failed to notify the service manager of the reload"),
        }
        read();
        self.send(&[NotifyState::Ready]);
    }

    /// Sends `STOPPING=1`.
    pub fn stopping(self) {
        self.send(&[NotifyState::Stopping]);
    }

    fn send(self, states: &[NotifyState<'_>]) {
        if self.is_present
            && let Some(socket) = env::var_os(NOTIFY_SOCKET)
            && let Err(error) = notify(&socket, states)
        {
            warn!(%error, socket = %socket.display(), "failed to notify the service manager");
        }
    }
}

/// Sends one notification. `sd_notify::notify` would treat an abstract socket name as a path.
fn notify(socket: &OsStr, states: &[NotifyState<'_>]) -> io::Result<()> {
    let message: String = states.iter().map(|state| format!("{state}\n")).collect();
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &socket_address(socket)?).map(drop)
}

fn socket_address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

impl fmt::Display for Look {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.readiness {
            Ok(()) => f.write_str("Ready")?,
            Err(why) => write!(f, "Not ready: {why}")?,
        }
        let Usage { keys, waiters, .. } = self.usage;
        write!(f, "; {} held, {} waiting, {} connections", keys.used, waiters.used, self.connections)
    }
}
