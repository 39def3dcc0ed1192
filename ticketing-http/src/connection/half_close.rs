//! Lets a request finish although its caller has closed its sending side, as BusyBox's `nc` does.
//!
//! hyper abandons a request at the end of the input, which is right for an acquire: its caller may have left.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::backend::Transport;

/// What one connection does about the end of its input.
#[derive(Default)]
pub(super) struct HalfClose {
    is_allowed: AtomicBool,
    has_happened: AtomicBool,
}

impl HalfClose {
    pub(super) fn begin_request(&self, is_allowed: bool) {
        self.is_allowed.store(is_allowed, Relaxed);
    }

    /// Returns whether the input has ended during the request, so that the response must close the connection.
    pub(super) fn finish_request(&self) -> bool {
        self.is_allowed.store(false, Relaxed);
        self.has_happened.load(Relaxed)
    }

    /// Returns whether the current request outlasts the end of the input.
    pub(super) fn is_allowed(&self) -> bool {
        self.is_allowed.load(Relaxed)
    }
}

/// A transport whose input does not end while a half-close is allowed.
pub(super) struct Tolerant<'a>(pub(super) &'a mut dyn Transport, pub(super) &'a HalfClose);

impl AsyncRead for Tolerant<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        let result = ready!(Pin::new(&mut *self.0).poll_read(cx, buffer));
        let has_ended = match &result {
            Ok(()) => buffer.filled().len() == filled,
            // TLS reports a half-close without `close_notify` this way.
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        };
        if has_ended && self.1.is_allowed() {
            // The request's own completion or timeout wakes the task.
            self.1.has_happened.store(true, Relaxed);
            return Poll::Pending;
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for Tolerant<'_> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_shutdown(cx)
    }
}
