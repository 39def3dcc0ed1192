//! Raw byte access, for V3 and for input that is not framed.

use std::time::{Duration, Instant};

use super::{Heard, Peer};
use crate::case::Stop;

impl Peer {
    /// Reads exactly `len` bytes, or returns `None` if the stream ends first. `right` describes the expected
    /// bytes for the failure message.
    pub(in crate::server) fn take_bytes(&mut self, len: usize, right: &str) -> Result<Option<Vec<u8>>, Stop> {
        let deadline = Instant::now() + self.patience;
        loop {
            if let Some(bytes) = self.decoder.take(len) {
                return Ok(Some(bytes));
            }
            if self.over.is_some() {
                return Ok(None);
            }
            self.read(deadline, right)?;
        }
    }

    /// Records bytes from [`take_bytes`](Self::take_bytes) in the transcript.
    pub(in crate::server) fn understood(&self, bytes: &[u8], meaning: impl Into<String>) {
        self.transcript.received(self.last_at, &self.name, bytes, meaning);
    }

    /// Extends the timeout by `more`.
    pub(in crate::server) fn be_patient(&mut self, more: Duration) {
        self.patience += more;
    }

    /// Returns the configured secret.
    pub(in crate::server) fn secret(&self) -> &[u8] {
        &self.secret
    }

    /// Marks this connection's transcript lines so far as a successful handshake.
    pub(in crate::server) fn authenticated(&self) {
        self.transcript.authenticated(&self.name);
    }

    /// Reads until the connection closes. Returns the bytes and how the connection ended.
    pub(crate) fn hear_raw(&mut self, patience: Duration, right: &str) -> Result<(Vec<u8>, Heard), Stop> {
        let deadline = Instant::now() + patience;
        loop {
            if let Some(over) = &self.over {
                return Ok((self.decoder.rest().to_vec(), over.clone()));
            }
            self.read(deadline, right)?;
        }
    }
}
