//! The crate's error type.

use std::fmt;

use ticketing_program::{Failure, INTERNAL, SYSTEM, USAGE};

/// The reason why a server failed to start, reload or keep running.
///
/// Messages name an option by its flag in `ticketing serve`, such as `--state-dir`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An option, a credential or the choice of state directory is wrong. Trying again does not help.
    Config,
    /// An OS resource failed, for example because an address or the state directory is in use.
    System,
    /// The server has been shut down.
    Stopped,
    /// The server panicked, or could not start a thread.
    Internal,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Self { kind, message: message.to_string() }
    }

    pub(crate) fn stopped() -> Self {
        Self::new(ErrorKind::Stopped, "the server has been shut down")
    }

    /// Returns the error's category.
    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

#[doc(hidden)]
impl From<Failure> for Error {
    fn from(Failure { code, message }: Failure) -> Self {
        let kind = match code {
            USAGE => ErrorKind::Config,
            SYSTEM => ErrorKind::System,
            _ => ErrorKind::Internal,
        };
        Self { kind, message }
    }
}

#[doc(hidden)]
impl From<Error> for Failure {
    fn from(Error { kind, message }: Error) -> Self {
        let code = match kind {
            ErrorKind::Config => USAGE,
            ErrorKind::System => SYSTEM,
            ErrorKind::Stopped | ErrorKind::Internal => INTERNAL,
        };
        Self { code, message }
    }
}
