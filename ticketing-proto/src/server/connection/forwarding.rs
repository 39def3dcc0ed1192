//! Connections that a follower forwards to the leader (`XP`).
//!
//! The connection still handles TLS, back-pressure, write stalls and shutdown, but it does not decode or
//! answer requests. The adapter copies the plaintext between it and a stream to the leader.

use alloc::vec::Vec;

use super::Connection;
use crate::limits::{READ_BUFFER_LEN, SMALL_MAX_OWED};
use crate::server::close::CloseReason;
use crate::time::Instant;
use crate::wire::{Reason, Reply};

/// The state of a forwarded connection. It outlives the open phase, because input can arrive together with
/// the close.
#[derive(Default)]
pub(super) struct Forwarding {
    pub(super) input: Vec<u8>,
    has_leader_output: bool,
}

const _: () =
    assert!(READ_BUFFER_LEN < SMALL_MAX_OWED, "one read from the leader must not pause the client's input");

impl Connection {
    const fn forwarding(&self) -> Option<&Forwarding> {
        if let Some(extras) = &self.extras { extras.forwarding.as_ref() } else { None }
    }

    fn forwarding_mut(&mut self) -> Option<&mut Forwarding> {
        self.extras.as_mut()?.forwarding.as_mut()
    }

    /// Returns whether the client has authenticated and selected
    /// [forwarding](crate::server::Hub::offer_forwarding).
    ///
    /// If the connection [is open](Self::is_open), connect to the leader. Send it
    /// [`forwarded_input`](Self::forwarded_input), and pass its output to
    /// [`handle_leader_data`](Self::handle_leader_data).
    #[must_use]
    pub const fn is_forwarded(&self) -> bool {
        self.forwarding().is_some()
    }

    /// Returns the bytes to send to the leader. [`wants_read`](Self::wants_read) is false while there are
    /// any.
    #[must_use]
    pub const fn forwarded_input(&self) -> &[u8] {
        match self.forwarding() {
            Some(forwarding) => forwarding.input.as_slice(),
            None => &[],
        }
    }

    /// Reports that the first `len` bytes of [`forwarded_input`](Self::forwarded_input) were sent to the
    /// leader.
    pub fn handle_forwarded(&mut self, len: usize) {
        if let Some(Forwarding { input, .. }) = self.forwarding_mut() {
            input.drain(..len.min(input.len()));
        }
    }

    /// Returns whether to read up to [`READ_BUFFER_LEN`] bytes from the leader. It is false until earlier
    /// output is transmitted, so the leader notices a client that does not read (`AD-6`).
    #[must_use]
    pub fn wants_leader_data(&self) -> bool {
        self.is_forwarded() && self.is_open() && self.delivery.pending_bytes() == 0
    }

    /// Queues the leader's output for the client. Does nothing unless the connection is forwarded and open.
    pub fn handle_leader_data(&mut self, now: Instant, data: &[u8]) {
        let now = self.advance_clock(now);
        let is_open = self.is_open();
        let Some(forwarding) = self.forwarding_mut().filter(|_| is_open) else { return };
        forwarding.has_leader_output |= !data.is_empty();
        // The outbox stores lengths in one byte.
        for chunk in data.chunks(u8::MAX.into()) {
            self.delivery.push_frame(|out| out.extend_from_slice(chunk));
        }
        self.refresh(now);
    }

    /// Reports that the stream to the leader has closed or could not be opened. The connection flushes and
    /// closes.
    ///
    /// The client only gets `Eno_leader` if the leader has sent nothing. Later, its requests may have been
    /// executed.
    pub fn handle_leader_closed(&mut self, now: Instant) {
        let now = self.advance_clock(now);
        let is_open = self.is_open();
        let Some(forwarding) = self.forwarding_mut().filter(|_| is_open) else { return };
        forwarding.input.clear();
        let cause = if forwarding.has_leader_output {
            CloseReason::ForwardingEnded
        } else {
            self.delivery.push_frame(|out| Reply::Error(Reason::NoLeader).encode(out));
            CloseReason::ForwardingFailed
        };
        self.flush(now, cause, false);
        self.refresh(now);
    }
}
