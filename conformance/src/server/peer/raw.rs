//! Raw byte access, for V3 and for input that is not framed.

use std::time::{Duration, Instant};

use super::{Peer, Received};
use crate::case::Stop;

impl Peer {
    /// Reads exactly `len` bytes, or returns `None` if the stream ends first. `expected` describes them
    /// for the failure message.
    pub(in crate::server) fn read_exact(
        &mut self,
        len: usize,
        expected: &str,
    ) -> Result<Option<Vec<u8>>, Stop> {
        let deadline = Instant::now() + self.timeout;
        loop {
            if let Some(bytes) = self.decoder.take(len) {
                return Ok(Some(bytes));
            }
            if self.closed.is_some() {
                return Ok(None);
            }
            self.read(deadline, expected)?;
        }
    }

    /// Returns the next bytes that arrive within `timeout`, or none.
    pub(in crate::server) fn read_available(&mut self, timeout: Duration) -> Vec<u8> {
        if self.decoder.rest().is_empty() && self.closed.is_none() {
            // The only error is the timeout.
            _ = self.read(Instant::now() + timeout, "");
        }
        self.decoder.take(self.decoder.rest().len()).unwrap_or_default()
    }

    /// Records bytes from [`read_exact`](Self::read_exact) in the transcript.
    pub(in crate::server) fn record_received(&self, bytes: &[u8], description: impl Into<String>) {
        self.transcript.received(self.last_at, &self.name, bytes, description);
    }

    /// Extends the timeout by `more`.
    pub(in crate::server) fn extend_timeout(&mut self, more: Duration) {
        self.timeout += more;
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
    pub(crate) fn recv_raw(
        &mut self,
        timeout: Duration,
        expected: &str,
    ) -> Result<(Vec<u8>, Received), Stop> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(closed) = &self.closed {
                return Ok((self.decoder.rest().to_vec(), closed.clone()));
            }
            self.read(deadline, expected)?;
        }
    }
}
