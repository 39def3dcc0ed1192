//! The exit codes and error messages shared by all subcommands.

use std::fmt;
use std::io::{self, Write as _};

use ticketing_program::input::secret_hint;
pub(crate) use ticketing_program::{Failure, INTERNAL, SYSTEM, USAGE, by_signal};
use ticketing_tokio::Secret;

/// `who` found no holder.
pub(crate) const FREE: u8 = 1;
/// No server could be reached.
pub(crate) const NO_SERVER: u8 = 69;
/// The server cannot write its state.
pub(crate) const STORAGE_FAILED: u8 = 74;
/// The lock was definitely not acquired.
pub(crate) const NOT_ACQUIRED: u8 = 75;
/// The outcome is indeterminate.
pub(crate) const UNKNOWN: u8 = 76;
/// The server rejected the secret, or the client rejected the server's certificate.
pub(crate) const AUTH: u8 = 77;
/// The request needs a protocol feature that the server does not offer.
pub(crate) const UNSUPPORTED: u8 = 78;
/// The command was stopped because the lease expired or the lock was lost.
pub(crate) const LEASE_OVER: u8 = 79;
/// The command succeeded, but the lock was lost while it ran.
pub(crate) const LOST: u8 = 80;
/// `bench` saw two valid holds of one key, or a token that did not increase.
pub(crate) const VIOLATION: u8 = 81;
/// The command of a job exited with 0, but its number may not be recorded.
pub(crate) const UNRECORDED: u8 = 82;
/// The command of a job did not start, but its number may be recorded.
pub(crate) const NOT_RUN: u8 = 83;
/// A job's recorded number is in the future.
pub(crate) const CLOCK_AHEAD: u8 = 84;
/// The command succeeded, but its background work had to be stopped.
pub(crate) const LEFTOVERS: u8 = 85;
/// The command was found and could not be executed.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The command was not found.
pub(crate) const NOT_FOUND: u8 = 127;

/// The error message for a missing secret.
pub(crate) const NO_SECRET: &str =
    "the server requires a secret; set --secret-file, TICKETING_SECRET_FILE or TICKETING_SECRET";

/// The error message for a rejected secret.
pub(crate) const WRONG_SECRET: &str =
    "the server rejected the secret; check that both sides use the same one";

/// Returns a suffix for an authentication error that names a likely mistake in the secret, or an empty
/// string.
pub(crate) fn secret_advice(secret: &Secret) -> String {
    secret_hint(secret).map_or_default(|hint| format!("; the secret {hint}, which counts as part of it"))
}

/// Prints a message to stderr, ignoring write errors.
pub(crate) fn say(text: fmt::Arguments<'_>) {
    drop(io::stderr().write_all(format!("ticketing: {text}\n").as_bytes()));
}
