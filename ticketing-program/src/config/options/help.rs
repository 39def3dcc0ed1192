//! Help text that all server binaries share.

/// Help text that describes the server's startup output.
pub const READY: &str =
    "When ready, the server prints its listen addresses on one line to stdout. Logs go to stderr.";

/// Help text that describes signal handling, as unwrapped paragraphs.
pub const ENDING: &str = "\
SIGTERM or SIGINT starts a clean shutdown: the server stops accepting connections, notifies its clients and \
exits with code 0 within 6 s. A second signal exits immediately. The next start restores the held locks, \
except with --in-memory.

SIGHUP reloads the certificate, key, secret, credentials file and admin tokens. Existing client connections \
stay open, except that with --credentials-file, removing a secret closes its connections. If a file is \
invalid or clients would reject the certificate, the server logs the error and keeps all current credentials.

SIGUSR1 makes the log one level more verbose; debug and trace include individual lock events. SIGUSR2 \
restores the initial level. Under systemd (Type=notify), the server reports readiness, reloads, shutdown and \
status.";

/// Help text on the secret and the exit codes, wrapped to 80 columns.
pub const NOTES: &str = "\
The secret cannot be passed as an argument. Name a file with --secret-file or
TICKETING_SECRET_FILE, or put the secret itself in TICKETING_SECRET. It must be
at least 16 bytes long. One trailing newline (LF or CRLF) is stripped from the
file; the variable is used as is. Without a secret or --credentials-file, the
server only listens on loopback addresses unless --allow-no-secret is set.

Exit codes:
  0      clean shutdown, or --check-config passed
  64     invalid options, configuration, secret, certificate or key, or a state
         directory that does not belong to this cluster node
  70     internal error
  71     OS error: address in use, state directory locked or unusable, holds not
         saved at shutdown, open file limit too low, or stdout not writable
  128+n  shutdown interrupted by a second signal n";
