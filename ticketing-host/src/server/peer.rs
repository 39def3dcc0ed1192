//! The task that serves one TCP connection.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use ticketing_proto::limits::READ_BUFFER_LEN;
use ticketing_proto::lock::{Backend, Table};
use ticketing_proto::server::{CloseReason, Connection, Credential};

use super::clock::Clock;
use super::forward::Upstream;
use super::memory::SocketMemory;
use super::shared::Shared;
use crate::runtime::{Alarm, Runtime, Stream as _};
use crate::socket::{READS_OF_OVERDUE, read_now, reset_at_close, set_fast_keepalive, unacknowledged};

/// The maximum number of reads before the task yields.
const ROUNDS_PER_TURN: usize = 4;
/// The most full buffers read before replying. With more, a pipelining client would idle while the server works.
const READS_PER_WRITE: usize = 2;
const _: () = assert!(ROUNDS_PER_TURN.is_multiple_of(READS_PER_WRITE), "a turn must end with a write");

thread_local! {
    /// The write buffer. It is thread-local so that idle connections need none.
    static WRITE_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    /// The read buffer, thread-local for the same reason. It is taken out of the cell while in use.
    static READ_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Serves one connection until it closes. Dropping the task at any point removes the connection from the hub.
#[derive(Debug)]
pub(super) struct Task<R: Runtime, L: Backend = Table> {
    shared: Arc<Shared<L>>,
    /// `None` once the connection has closed.
    peer: Option<Peer<R>>,
}

#[derive(Debug)]
struct Peer<R: Runtime> {
    connection: Connection,
    stream: R::Stream,
    address: SocketAddr,
    /// Present only while the connection has a deadline or the timer is still pending.
    alarm: Option<Alarm<R::Timer>>,
    /// The waker that is registered with the hub.
    waker: Option<Waker>,
    /// The stream to the leader, if the connection is forwarded.
    upstream: Option<Box<Upstream>>,
    /// Marks the client's secret as in use, once it has authenticated.
    credential: Option<Arc<Credential>>,
    _memory: SocketMemory,
}

impl<R: Runtime, L: Backend> Task<R, L> {
    pub(super) fn new(
        shared: Arc<Shared<L>>,
        connection: Connection,
        stream: R::Stream,
        address: SocketAddr,
    ) -> Self {
        Self {
            shared,
            peer: Some(Peer {
                connection,
                stream,
                address,
                alarm: None,
                waker: None,
                upstream: None,
                credential: None,
                _memory: SocketMemory::tcp(),
            }),
        }
    }
}

impl<R: Runtime, L: Backend> Future for Task<R, L> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { shared, peer } = self.get_mut();
        let Some(this) = peer else { return Poll::Ready(()) };
        let result = if shared.is_aborted() { Ok(()) } else { ready!(this.poll(shared, context)) };
        shared.log.ended(this.address, this.connection.close_reason(), result.as_ref().err());
        if let Some(Peer { connection, stream, .. }) = peer.take() {
            if connection.close_reason() == Some(CloseReason::WriteStalled) {
                // If this fails, the connection still closes, but later.
                let _ = reset_at_close(stream.socket());
            }
            // Update the table first, so that the client's waiters are gone by the time it sees the close.
            shared.disconnect(connection);
            drop(stream);
        }
        Poll::Ready(())
    }
}

impl<R: Runtime, L: Backend> Drop for Task<R, L> {
    fn drop(&mut self) {
        if let Some(peer) = self.peer.take() {
            self.shared.disconnect(peer.connection);
        }
    }
}

impl<R: Runtime> Peer<R> {
    /// Runs one bounded turn. Returns `Ready` when the connection has closed or the transport has failed.
    fn poll(&mut self, shared: &Shared<impl Backend>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.register(shared, context);
        if shared.is_aborted() {
            // An abort just before the waker was registered did not wake this task.
            return Poll::Ready(Ok(()));
        }
        self.handle_timeout(shared)?;
        // The hub may have woken this task, so the first round must fetch its updates. Passing input to the
        // hub also fetches them.
        let mut needs_update = true;
        for round in 1..=ROUNDS_PER_TURN {
            let wanted_read = self.connection.wants_read();
            let read = if wanted_read { self.poll_receive(shared, context)? } else { Poll::Pending };
            let is_read = read.is_ready();
            if !is_read && (needs_update || self.connection.wants_update()) {
                let now = shared.clock.now();
                shared.call(|hub| hub.update(now, &mut self.connection));
            }
            needs_update = false;
            let has_forwarded = self.connection.is_forwarded() && self.forward(shared, context);
            if read == Poll::Ready(READ_BUFFER_LEN) && !round.is_multiple_of(READS_PER_WRITE) {
                // The buffer was filled, so more input is likely. Read it first to send the replies in fewer
                // writes.
                continue;
            }
            let had_output = self.upstream.is_some() && self.connection.owed() > 0;
            self.flush(shared, context)?;
            if let Some(is_enabled) = self.connection.poll_fast_keepalive() {
                // On failure the previous setting stays, which only detects a dead host later.
                let _ = set_fast_keepalive(self.stream.socket(), is_enabled);
            }
            if self.connection.poll_shutdown_write() {
                self.shut_down_write()?;
            }
            if self.connection.is_closed() {
                return Poll::Ready(Ok(()));
            }
            let reads_again = self.connection.wants_read() && !wanted_read;
            let forwards_again = has_forwarded || had_output && self.connection.wants_leader_data();
            if !is_read && !reads_again && !forwards_again && !self.connection.wants_update() {
                ready!(self.poll_timer(shared.clock, context));
                self.handle_timeout(shared)?;
            }
        }
        R::give_way(context);
        Poll::Pending
    }

    /// Exchanges bytes with the leader, and returns whether that changed the connection.
    fn forward(&mut self, shared: &Shared<impl Backend>, context: &mut Context<'_>) -> bool {
        if self.upstream.is_none() && self.connection.is_open() {
            self.upstream = Some(Box::new(Upstream::open(shared.forwarder.get())));
        }
        let Some(upstream) = &mut self.upstream else { return false };
        upstream.exchange(&mut self.connection, shared.clock, context)
    }

    fn register(&mut self, shared: &Shared<impl Backend>, context: &Context<'_>) {
        let waker = context.waker();
        if !self.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            shared.register(self.connection.id(), waker.clone());
            self.waker = Some(waker.clone());
        }
    }

    /// Reads once, passes the input to the hub, and returns the number of bytes read.
    fn poll_receive(
        &mut self,
        shared: &Shared<impl Backend>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let mut buf = READ_BUFFER.take();
        buf.resize(READ_BUFFER_LEN, 0);
        let read = self.stream.poll_read(context, &mut buf);
        if let Poll::Ready(Ok(len)) = read {
            self.receive(shared, &buf[..len]);
        }
        READ_BUFFER.set(buf);
        read
    }

    /// Passes `bytes` to the hub. An empty slice means EOF.
    fn receive(&mut self, shared: &Shared<impl Backend>, bytes: &[u8]) {
        // Decrypt before taking the lock.
        let opened = (!bytes.is_empty()).then(|| self.connection.open(bytes));
        let now = shared.clock.now();
        shared.call(|hub| match opened {
            None => hub.receive_eof(now, &mut self.connection),
            Some(opened) => hub.receive_opened(now, &mut self.connection, opened),
        });
        if self.credential.is_none() {
            self.credential =
                self.connection.credential().map(|credential| shared.in_use.enter(now, credential));
        }
        if self.connection.poll_forbidden() {
            shared.log.forbidden(self.address, self.connection.credential());
        }
        if self.connection.poll_throttled() {
            shared.log.throttled(self.connection.credential());
        }
        if let Some(lease) = self.connection.poll_long_lease() {
            shared.log.long_lease(self.address, lease);
        }
    }

    /// Handles the connection's timeout if it is due.
    ///
    /// After a pause of this process, the runtime may report the timer before the socket's readiness. This
    /// method therefore writes and reads directly first, so that only a peer that really made no progress
    /// times out.
    fn handle_timeout(&mut self, shared: &Shared<impl Backend>) -> io::Result<()> {
        let Some(deadline) = self.connection.poll_timeout() else { return Ok(()) };
        let now = shared.clock.now();
        if now < deadline {
            return Ok(());
        }
        self.write(shared, |stream, batch, is_followed| match stream.write_now(batch, is_followed) {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                Poll::Pending
            }
            result => Poll::Ready(result),
        })?;
        self.read_pending(shared, Connection::wants_read)?;
        shared.call(|hub| hub.handle_connection_timeout(now, &mut self.connection));
        Ok(())
    }

    /// Reads pending input while `is_wanted` holds, up to a limit. Ignores the runtime's cached readiness.
    fn read_pending(
        &mut self,
        shared: &Shared<impl Backend>,
        is_wanted: impl Fn(&Connection) -> bool,
    ) -> io::Result<()> {
        let mut buf = READ_BUFFER.take();
        buf.resize(READ_BUFFER_LEN, 0);
        for _ in 0..READS_OF_OVERDUE {
            if !is_wanted(&self.connection) {
                break;
            }
            let Some(len) = read_now(self.stream.socket(), &mut buf)? else { break };
            self.receive(shared, &buf[..len]);
        }
        READ_BUFFER.set(buf);
        Ok(())
    }

    /// Writes pending output until none is left or the socket is full.
    fn flush(&mut self, shared: &Shared<impl Backend>, context: &mut Context<'_>) -> io::Result<()> {
        self.write(shared, |stream, batch, is_followed| stream.poll_write(context, batch, is_followed))
    }

    fn write(
        &mut self,
        shared: &Shared<impl Backend>,
        mut write: impl FnMut(&mut R::Stream, &[u8], bool) -> Poll<io::Result<usize>>,
    ) -> io::Result<()> {
        let now = shared.clock.now();
        if self.connection.wants_unacknowledged(now)
            && let Some(len) = unacknowledged(self.stream.socket())
        {
            self.connection.handle_unacknowledged(now, len);
        }
        let written = WRITE_BUFFER.with_borrow_mut(|batch| {
            loop {
                batch.clear();
                if !self.connection.poll_transmit(batch) {
                    return self.stream.flush();
                }
                let is_followed = self.connection.owed() > batch.len();
                let written = match write(&mut self.stream, batch, is_followed) {
                    Poll::Ready(written) => written,
                    Poll::Pending => Ok(0),
                };
                // Report a failed write too, so that its grants are revoked (OP-7).
                self.connection.handle_transmitted(shared.clock.now(), *written.as_ref().unwrap_or(&0));
                if written? == 0 {
                    return Ok(());
                }
            }
        });
        if written.is_err() {
            // Execute the requests that the peer sent before it disconnected, if they can still be read
            // (TR-10).
            let _ = self.read_pending(shared, |connection| connection.close_reason().is_none());
        }
        written
    }

    fn shut_down_write(&self) -> io::Result<()> {
        match self.stream.socket().shutdown(Shutdown::Write) {
            // The next read reports how the connection closed.
            Err(error) if error.kind() == ErrorKind::NotConnected => Ok(()),
            other => other,
        }
    }

    /// Returns `Ready` when the connection's deadline has passed.
    fn poll_timer(&mut self, clock: Clock, context: &mut Context<'_>) -> Poll<()> {
        let Some(deadline) = self.connection.poll_timeout() else {
            self.alarm.take_if(|alarm| alarm.is_spent(clock.now()));
            return Poll::Pending;
        };
        self.alarm.get_or_insert_with(Alarm::new).poll(context, || clock.now(), deadline)
    }
}
