//! The inputs and outputs of a [`Connection`] that do not need the hub.

use alloc::vec::Vec;

use super::phase::Phase;
use super::{Connection, Opened};
use crate::time::Instant;
use crate::tls::Opening;

impl Connection {
    /// Decrypts input for [`Hub::receive_opened`](crate::server::Hub::receive_opened). This can take a millisecond,
    /// so call it outside any shared mutex. Without TLS it passes the input through.
    pub fn open<'a>(&mut self, data: &'a [u8]) -> Opened<'a> {
        let is_read = matches!(self.phase, Phase::Handshake(_) | Phase::Open(_)) && !self.peer_ended;
        // Input that will be discarded is not decrypted.
        let opening = if is_read { self.channel.open(data) } else { Opening::default() };
        Opened { opening, len: data.len() }
    }

    /// Reports that the transport accepted the first `len` bytes of the last non-empty
    /// [`poll_transmit`](Self::poll_transmit). `len` is clamped to the number of bytes polled.
    pub fn handle_transmitted(&mut self, now: Instant, len: usize) {
        let now = self.advance_clock(now);
        if len > 0 {
            self.stalled_since = None;
            self.silence.record_transmitted(len);
        }
        self.delivery.handle_transmitted(self.channel.handle_transmitted(len));
        if let Some(held) = self.channel.buffered_plaintext() {
            self.delivery.hold(held);
        }
        if self.is_closed() {
            self.withdraw_unfinished();
        }
        self.refresh(now);
    }

    /// Reports the number of written bytes that are unsent or unacknowledged.
    ///
    /// After 2 s without an acknowledgement, output pauses until one arrives. Grants made meanwhile can still
    /// be revoked if the connection closes (`AD-6`).
    pub fn handle_unacknowledged(&mut self, now: Instant, len: usize) {
        let now = self.advance_clock(now);
        if self.silence.check(now, len) {
            self.stalled_since = None;
        }
        self.refresh(now);
    }

    /// Returns whether to read from the transport.
    ///
    /// Reading pauses at 64 KiB of pending output and resumes below 32 KiB (`AD-5`). It stops at end of
    /// stream, and no requests are read after the first 5 s of a shutdown (`TR-8`). Every request read is
    /// executed, so limit reads to [`READ_BUFFER_LEN`](crate::limits::READ_BUFFER_LEN) to bound the output.
    #[must_use]
    pub const fn wants_read(&self) -> bool {
        !self.peer_ended
            && match &self.phase {
                Phase::Handshake(_) => !self.is_paused,
                Phase::Open(open) => {
                    !self.is_paused && !open.has_shut_down(self.now) && self.forwarded_input().is_empty()
                }
                Phase::Flushing { .. } | Phase::Lingering { .. } => true,
                Phase::Closed => false,
            }
    }

    /// Returns whether [`poll_transmit`](Self::poll_transmit) has output. Buffered output is withheld during
    /// the TLS handshake, while the client acknowledges nothing (see
    /// [`handle_unacknowledged`](Self::handle_unacknowledged)), and while the server awaits a ping (`XF-5`).
    #[must_use]
    pub fn wants_transmit(&self) -> bool {
        !self.silence.is_silent() && self.has_output()
    }

    /// Returns whether to call [`handle_unacknowledged`](Self::handle_unacknowledged) before the next write.
    /// Under load this is true twice a second. Transports that cannot count unacknowledged bytes may ignore
    /// it.
    #[must_use]
    pub fn wants_unacknowledged(&self, now: Instant) -> bool {
        self.silence.wants_check(self.now.max(now)) && self.has_output()
    }

    /// Appends up to 64 frames to `out` (`FR-11`), and returns whether it appended anything.
    ///
    /// The same bytes are returned until [`handle_transmitted`](Self::handle_transmitted) is called. If the
    /// connection is dropped first, they count as delivered (`OP-7`). So report every write, and a failed one as
    /// zero bytes. After a partial write, discard the rest and poll again.
    #[must_use]
    pub fn poll_transmit(&mut self, out: &mut Vec<u8>) -> bool {
        let may_send = matches!(self.phase, Phase::Handshake(_) | Phase::Open(_) | Phase::Flushing { .. });
        if !may_send || self.silence.is_silent() || self.liveness.is_withholding() {
            return false;
        }
        let before = out.len();
        if self.delivery.pending_bytes() > 0 && self.channel.accepts_frames() {
            let sent = self.channel.send(self.delivery.offer(), out);
            if let Some(held) = self.channel.buffered_plaintext() {
                self.delivery.hold(held);
            }
            if let Err(error) = sent {
                self.fail_tls(self.now, error);
            }
        }
        self.channel.poll_transmit(out);
        out.len() > before
    }

    /// Returns `true` once when all output is delivered and the write half should be shut down (`TR-9`).
    #[must_use]
    pub fn poll_shutdown_write(&mut self) -> bool {
        core::mem::take(&mut self.write_shutdown)
    }

    /// Returns when to call [`Hub::handle_connection_timeout`](crate::server::Hub::handle_connection_timeout), or
    /// `None` if no timer is set. Input and output alone never time out a client.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.next_timeout().map(|(deadline, _)| deadline)
    }

    /// Returns whether the transport can be closed.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }
}
