//! `ticketing reload`, and both ends of the Unix socket that it uses.
//!
//! SIGHUP has no reply, and systemd learns of a failed reload only from the exit code of `ExecReload`. The
//! client sends [`REQUEST`]. The server reloads, replies with [`DONE`] or an error message, and closes.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::net;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat};
use nix::unistd::{AccessFlags, access, geteuid};
use ticketing_program::Escaped;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixSocket, UnixStream};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::exit::{self, Failure};

const REQUEST: &[u8; 7] = b"reload\n";
const DONE: &str = "ok\n";
/// How long the client waits for the result. It is below systemd's default reload timeout of 90 s.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the server waits for a client to write or read.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
const BACKLOG: u32 = 128;

/// Reload a local server's credentials and wait for the result.
///
/// Has the same effect as SIGHUP, but fails if the server rejects a file. The server must run with
/// --reload-socket, and as the same user unless this command runs as root.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct ReloadArgs {
    /// The server's --reload-socket
    #[arg(long, env = "TICKETING_RELOAD_SOCKET", hide_env_values = true, value_name = "PATH")]
    reload_socket: PathBuf,
}

const EXIT_CODES: &str = "\
Exit codes:
  0   the server uses the new credentials
  64  invalid arguments, or the server rejected the reload
  69  cannot connect to the socket
  76  no reply within 60 s; the reload may still happen";

/// Requests a reload and returns the exit code.
pub(crate) fn reload(args: &ReloadArgs) -> Result<u8, Failure> {
    let shown = args.reload_socket.display();
    let mut stream = net::UnixStream::connect(&args.reload_socket).map_err(|error| {
        Failure::new(
            exit::NO_SERVER,
            format_args!("cannot connect to {shown}: {error}; is the server running with --reload-socket?"),
        )
    })?;
    let mut reply = String::new();
    let mut exchange = || {
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        stream.write_all(REQUEST)?;
        match stream.read_to_string(&mut reply)? {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
            _ => Ok(()),
        }
    };
    exchange().map_err(|error| {
        Failure::new(exit::UNKNOWN, format_args!("no reply on {shown}: {error}; check the server's log"))
    })?;
    match reply.as_str() {
        DONE => Ok(0),
        error => Err(Failure::usage(format_args!("the server rejected the reload: {}", Escaped(error)))),
    }
}

/// The server's end of the socket.
pub(crate) struct ReloadListener(UnixListener);

/// A client that waits for the result of a reload.
pub(crate) struct ReloadRequest(UnixStream);

impl ReloadListener {
    /// Checks that the socket could be created, without creating it.
    pub(crate) fn check(path: &Path) -> Result<(), Failure> {
        let check = || {
            net::SocketAddr::from_pathname(path)?;
            if path.symlink_metadata().is_ok() && !is_socket(path) {
                return Err(io::Error::other("the file exists and is not a socket"));
            }
            // The final `.` fails unless the parent is a directory.
            Ok(access(&path.with_file_name("."), AccessFlags::W_OK | AccessFlags::X_OK)?)
        };
        check().map_err(|error| unusable(path, &error))
    }

    /// Creates the socket for the owner only, replacing one that an earlier run left.
    pub(crate) fn bind(path: &Path) -> Result<Self, Failure> {
        let bind = || {
            let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
            if is_socket(path) && net::UnixStream::connect(path).is_err_and(is_refused) {
                fs::remove_file(path)?;
            }
            let socket = UnixSocket::new_stream()?;
            socket.bind(path)?;
            // Nobody can connect before `listen`, whatever the umask.
            make_private(path)?;
            socket.listen(BACKLOG).map(Self)
        };
        bind().map_err(|error| unusable(path, &error))
    }

    /// Waits for a client that requests a reload.
    pub(crate) async fn accept(&self) -> ReloadRequest {
        loop {
            match self.0.accept().await {
                Ok((mut stream, _)) => {
                    let mut request = [0; REQUEST.len()];
                    let read = timeout(CLIENT_TIMEOUT, stream.read_exact(&mut request)).await;
                    if matches!(read, Ok(Ok(_))) && request == *REQUEST {
                        return ReloadRequest(stream);
                    }
                }
                Err(error) => {
                    warn!(%error, "failed to accept a connection on the reload socket");
                    sleep(Duration::from_secs(1)).await;
                }
            }
        }
    }
}

fn make_private(socket: &Path) -> io::Result<()> {
    // The directory's owner could have replaced the socket with a link. Old C libraries can only follow links.
    let is_exposed = geteuid().is_root() && socket.with_file_name(".").metadata()?.uid() != 0;
    let flags = if is_exposed { FchmodatFlags::NoFollowSymlink } else { FchmodatFlags::FollowSymlink };
    Ok(fchmodat(AT_FDCWD, socket, Mode::S_IRUSR | Mode::S_IWUSR, flags)?)
}

fn is_socket(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|metadata| metadata.file_type().is_socket())
}

fn unusable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(exit::SYSTEM, format_args!("--reload-socket {}: {error}", path.display()))
}

impl ReloadRequest {
    /// Sends the result, unless the client has left.
    pub(crate) async fn reply(mut self, result: Result<(), String>) {
        let reply = result.as_ref().err().map_or(DONE, String::as_str);
        drop(timeout(CLIENT_TIMEOUT, self.0.write_all(reply.as_bytes())).await);
    }
}
