//! Reads a connection's requests as memory allows.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use ticketing_host::server::memory::budget;
use ticketing_program::connection_slots::Slot;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::tcp::ReadHalf;

use crate::limits::HEAD_LEN;

/// Reports to the slot what arrives. A request that is too large for the free memory stays in the kernel's buffer
/// until its turn, and the read fails if that takes too long.
pub(super) struct ReportingReader<'a, 's> {
    socket: &'a mut ReadHalf<'s>,
    slot: &'a Slot,
    turn: Option<Pin<Box<dyn Future<Output = bool> + Send + 'a>>>,
}

impl<'a, 's> ReportingReader<'a, 's> {
    pub(super) fn new(socket: &'a mut ReadHalf<'s>, slot: &'a Slot) -> Self {
        Self { socket, slot, turn: None }
    }

    /// On a server with little memory, waits until there is input, and memory for it.
    pub(super) fn poll_memory(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if budget().is_none() {
            return Poll::Ready(Ok(()));
        }
        let mut ahead = [MaybeUninit::uninit(); HEAD_LEN];
        let len = ready!(self.socket.poll_peek(cx, &mut ReadBuf::uninit(&mut ahead)))?;
        self.slot.set_receiving();
        while !self.slot.try_reserve(len) {
            let turn = self.turn.get_or_insert_with(|| Box::pin(self.slot.wait_for_turn()));
            let has_turn = ready!(turn.as_mut().poll(cx));
            self.turn = None;
            if !has_turn {
                return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
            }
        }
        self.turn = None;
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for ReportingReader<'_, '_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_memory(cx))?;
        let filled = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(cx, buffer))?;
        self.slot.count_received(buffer.filled().len() - filled);
        self.slot.set_receiving();
        Poll::Ready(Ok(()))
    }
}
