//! The optional TLS layer between a connection and its transport.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{ClientTls, Opening, ServerTls, Stage, TlsError};

/// Passes frames to and from the transport, and hides from clients and servers whether TLS is in use.
///
/// A plaintext channel is a null pointer and buffers nothing: the sender keeps its frames until they are
/// transmitted. A TLS channel commits to frames as soon as it encrypts them (see
/// [`Self::buffered_plaintext`]).
#[derive(Default, Debug)]
pub(crate) struct Channel(Option<Box<Stage>>);

impl Channel {
    pub(crate) const PLAIN: Self = Self(None);

    pub(crate) fn server(tls: &ServerTls) -> Self {
        Self(Some(Stage::server(tls)))
    }

    /// Creates a client's channel to the server at `address`.
    pub(crate) fn client(tls: Option<&ClientTls>, address: &str) -> Result<Self, TlsError> {
        tls.map(|tls| Stage::client(tls, address)).transpose().map(Self)
    }

    /// Decrypts received bytes. Takes linear time, except during the TLS handshake.
    pub(crate) fn open<'a>(&mut self, data: &'a [u8]) -> Opening<'a> {
        match &mut self.0 {
            None => Opening { plain: Cow::Borrowed(data), end: None },
            Some(stage) => stage.open(data),
        }
    }

    /// Returns whether there is output for the transport. `has_frames` means that the sender has pending
    /// frames.
    pub(crate) fn wants_transmit(&self, has_frames: bool) -> bool {
        self.has_output() || (has_frames && self.accepts_frames())
    }

    /// Returns whether [`send`](Self::send) may be called.
    pub(crate) fn accepts_frames(&self) -> bool {
        self.0.as_ref().is_none_or(|stage| stage.accepts_plaintext())
    }

    /// Encrypts `frames`, or appends them to `out` without TLS. [`Self::buffered_plaintext`] is accurate even
    /// after an error.
    pub(crate) fn send(&mut self, frames: &[u8], out: &mut Vec<u8>) -> Result<(), TlsError> {
        match &mut self.0 {
            None => {
                out.extend_from_slice(frames);
                Ok(())
            }
            Some(stage) => stage.seal(frames),
        }
    }

    /// Returns the number of plaintext bytes that are encrypted but not fully transmitted, or `None` without
    /// TLS.
    pub(crate) fn buffered_plaintext(&self) -> Option<usize> {
        self.0.as_ref().map(|stage| stage.plain())
    }

    /// Appends pending ciphertext. The same bytes are repeated until [`Self::handle_transmitted`].
    pub(crate) fn poll_transmit(&mut self, out: &mut Vec<u8>) {
        if let Some(stage) = &mut self.0 {
            stage.poll_transmit(out);
        }
    }

    /// Marks `len` polled bytes as transmitted, and returns the number of plaintext bytes that this delivers.
    pub(crate) fn handle_transmitted(&mut self, len: usize) -> usize {
        match &mut self.0 {
            None => len,
            Some(stage) => stage.handle_transmitted(len),
        }
    }

    /// Returns the number of bytes left to transmit, given `frames` bytes of undelivered plaintext.
    pub(crate) fn pending_bytes(&self, frames: usize) -> usize {
        match &self.0 {
            None => frames,
            // The remaining plaintext will never be encrypted.
            Some(stage) if stage.has_failed() => stage.pending_bytes(),
            Some(stage) => frames - stage.plain() + stage.pending_bytes(),
        }
    }

    /// Returns whether ciphertext is pending.
    pub(crate) fn has_output(&self) -> bool {
        self.0.as_ref().is_some_and(|stage| stage.pending_bytes() > 0)
    }

    /// Queues `close_notify`. No frames may follow.
    pub(crate) fn close(&mut self) {
        if let Some(stage) = &mut self.0 {
            stage.close();
        }
    }

    /// Discards pending and future ciphertext.
    pub(crate) fn abandon_output(&mut self) {
        if let Some(stage) = &mut self.0 {
            stage.abandon_output();
        }
    }

    /// Like [`abandon_output`](Self::abandon_output), unless a write is outstanding. Returns whether output
    /// was discarded.
    pub(crate) fn abandon_unpolled(&mut self) -> bool {
        let unpolled = self.0.as_mut().filter(|stage| !stage.is_polled());
        unpolled.map(|stage| stage.abandon_output()).is_some()
    }
}
