//! Copies the bytes of a forwarded connection to and from the leader (`XP`).

use std::panic::AssertUnwindSafe;
use std::task::{Context, Poll};

use ticketing_proto::limits::READ_BUFFER_LEN;
use ticketing_proto::server::Connection;

use super::clock::Clock;
use super::stream::{Forwarder, LocalStream};

/// The server's end of the stream to the leader.
#[derive(Debug)]
pub(super) struct Upstream(LocalStream);

impl Upstream {
    pub(super) fn open(forwarder: Option<&Forwarder>) -> Self {
        let (near, far) = LocalStream::pair();
        if let Some(AssertUnwindSafe(forwarder)) = forwarder {
            forwarder(far);
        }
        Self(near)
    }

    /// Writes once and reads once. Returns whether the connection changed; otherwise `cx` is woken when it can.
    pub(super) fn exchange(
        &mut self,
        connection: &mut Connection,
        clock: Clock,
        cx: &mut Context<'_>,
    ) -> bool {
        let mut has_changed = false;
        let input = connection.forwarded_input();
        if !input.is_empty()
            && let Poll::Ready(written) = self.0.poll_write(cx, input)
        {
            // After a failed write, the leader's last replies and the close are still to be read.
            connection.handle_forwarded(written.unwrap_or(input.len()));
            has_changed = true;
        }
        if connection.wants_leader_data() {
            let mut buf = [0; READ_BUFFER_LEN];
            match self.0.poll_read(cx, &mut buf) {
                Poll::Pending => return has_changed,
                Poll::Ready(Ok(0) | Err(_)) => connection.handle_leader_closed(clock.now()),
                Poll::Ready(Ok(len)) => connection.handle_leader_data(clock.now(), &buf[..len]),
            }
            has_changed = true;
        }
        has_changed
    }
}
