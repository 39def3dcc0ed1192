//! In-process connections, for gateways and for clients that a follower forwards.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::mem;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use ticketing_proto::limits::READ_BUFFER_LEN;
use ticketing_proto::lock::Backend;
use ticketing_proto::server::Connection;

use super::addresses::Via;
use super::fresh_nonce;
use super::shared::Shared;
use super::stream::{CAPACITY, LocalStream, lock};
use crate::runtime::{Alarm, Runtime, Signal};

/// The maximum number of connections that wait to be accepted.
const BACKLOG: usize = 1024;

/// The connections that wait to be accepted.
pub(super) struct Backlog {
    /// `None` once the listener is dropped.
    streams: Mutex<Option<Vec<(LocalStream, Via)>>>,
    added: Signal,
}

impl Backlog {
    pub(super) fn connect(&self, via: Via) -> io::Result<LocalStream> {
        let (client, server) = LocalStream::pair();
        match &mut *lock(&self.streams) {
            Some(streams) if streams.len() < BACKLOG => streams.push((server, via)),
            _ => return Err(ErrorKind::ConnectionRefused.into()),
        }
        self.added.notify();
        Ok(client)
    }
}

/// Keeps a [`Backlog`] open.
pub(super) struct LocalListener(Arc<Backlog>);

impl LocalListener {
    pub(super) fn backlog(&self) -> Arc<Backlog> {
        Arc::clone(&self.0)
    }
}

impl Default for LocalListener {
    fn default() -> Self {
        Self(Arc::new(Backlog { streams: Mutex::new(Some(Vec::new())), added: Signal::default() }))
    }
}

impl Drop for LocalListener {
    fn drop(&mut self) {
        *lock(&self.0.streams) = None;
    }
}

/// Accepts connections until it is dropped.
pub(super) async fn accept<R: Runtime, L: Backend + Send + 'static>(
    listener: LocalListener,
    shared: Arc<Shared<L>>,
) {
    loop {
        let streams = lock(&listener.0.streams).as_mut().map_or_default(mem::take);
        for (stream, via) in streams {
            if let Ok(nonce) = fresh_nonce()
                && let Ok(connection) = shared
                    .call(|hub| match via {
                        Via::Gateway => hub.accept_local(shared.clock.now(), nonce),
                        Via::Follower => hub.accept_forwarded(shared.clock.now(), nonce),
                    })
                    .inspect_err(|&reason| shared.log.refused_from(&"in-process", reason))
            {
                if connection.is_restricted() {
                    shared.log.restricted(&"forwarded");
                }
                shared.addresses.note_via(connection.id(), via);
                let shared = Arc::clone(&shared);
                let connection = Some(connection);
                let mut peer = Peer::<R, L> {
                    shared,
                    connection,
                    stream,
                    via,
                    alarm: Alarm::new(),
                    batch: Vec::new(),
                    waker: None,
                };
                R::spawn(poll_fn(move |cx| peer.poll(cx).map(drop)));
            }
        }
        listener.0.added.notified().await;
    }
}

/// The server side of a local connection.
struct Peer<R: Runtime, L: Backend> {
    shared: Arc<Shared<L>>,
    /// Taken on drop.
    connection: Option<Connection>,
    stream: LocalStream,
    via: Via,
    alarm: Alarm<R::Timer>,
    batch: Vec<u8>,
    /// The waker that is registered with the hub.
    waker: Option<Waker>,
}

impl<R: Runtime, L: Backend> Peer<R, L> {
    /// Runs one bounded turn: input, output, then timeouts.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { shared, connection: Some(connection), stream, via, alarm, batch, waker } = self else {
            return Poll::Ready(Ok(()));
        };
        if !waker.as_ref().is_some_and(|known| known.will_wake(cx.waker())) {
            shared.register(connection.id(), waker.insert(cx.waker().clone()).clone());
        }
        if shared.is_aborted() {
            return Poll::Ready(Ok(()));
        }
        let clock = shared.clock;
        let start = shared.clock.now();
        let is_due = connection.poll_timeout().is_some_and(|deadline| deadline <= start);
        let mut buf = [0; READ_BUFFER_LEN];
        let mut is_drained = false;
        // One more read than the capacity needs, because the ring buffer may wrap.
        for _ in 0..=CAPACITY / READ_BUFFER_LEN {
            if is_drained || !connection.wants_read() {
                break;
            }
            match stream.poll_read(cx, &mut buf)? {
                Poll::Pending => is_drained = true,
                Poll::Ready(0) => shared.call(|hub| hub.receive_eof(clock.now(), connection)),
                Poll::Ready(len) => shared.call(|hub| hub.receive(clock.now(), connection, &buf[..len])),
            }
        }
        // A follower does not decode the requests that it forwards, so only the leader can log this.
        if *via == Via::Follower && connection.poll_forbidden() {
            shared.log.forbidden_from(&"forwarded", connection.credential());
        }
        if connection.poll_throttled() {
            shared.log.throttled(connection.credential());
        }
        shared.call(|hub| hub.update(clock.now(), connection));
        while connection.poll_transmit(batch) {
            let written =
                if let Poll::Ready(written) = stream.poll_write(cx, batch) { written } else { Ok(0) };
            batch.clear();
            // Report a failed write too, so that its grants are revoked (OP-7).
            connection.handle_transmitted(clock.now(), *written.as_ref().unwrap_or(&0));
            if written? == 0 {
                break;
            }
        }
        if is_due {
            shared.call(|hub| hub.handle_connection_timeout(start, connection));
        }
        if connection.poll_shutdown_write() {
            stream.shut_down_write();
        }
        if connection.is_closed() {
            return Poll::Ready(Ok(()));
        }
        if !is_due && !connection.wants_update() && (is_drained || !connection.wants_read()) {
            let Some(deadline) = connection.poll_timeout() else { return Poll::Pending };
            ready!(alarm.poll(cx, || clock.now(), deadline));
        }
        R::give_way(cx);
        Poll::Pending
    }
}

impl<R: Runtime, L: Backend> Drop for Peer<R, L> {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.shared.disconnect(connection);
        }
    }
}
