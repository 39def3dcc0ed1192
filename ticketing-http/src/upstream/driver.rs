//! The task that moves bytes and time between a broker and the backend.
//!
//! The driver in `ticketing-host` needs TCP sockets, whereas the backend supplies arbitrary streams.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use ticketing_host::clock::{self, LONGEST_SLEEP};
use ticketing_proto::client::{AcquireId, Broker, CallId, Event, ReleaseId};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::time::Instant;
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep};
use tracing::debug;

use crate::backend::{Backend, Connecting, Transport};

/// The number of bytes read from a connection in one turn.
const READ_LEN: usize = 64 * 1024;

/// Identifies a request within its broker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Id {
    Acquire(AcquireId),
    Release(ReleaseId),
    Call(CallId),
}

/// A broker that request handlers share with its driver.
pub(super) struct Shared(Mutex<Inner>);

pub(super) struct Inner {
    pub(super) broker: Broker,
    /// The task to wake when each request completes.
    pub(super) callers: BTreeMap<Id, Waker>,
    /// Set while the driver is idle.
    driver: Option<Waker>,
}

impl Shared {
    pub(super) const fn new(broker: Broker) -> Self {
        Self(Mutex::new(Inner { broker, callers: BTreeMap::new(), driver: None }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("the broker does not panic")
    }

    /// Calls the broker and wakes the driver.
    pub(super) fn call<T>(&self, call: impl FnOnce(&mut Broker, Instant) -> T) -> T {
        let mut inner = self.lock();
        let result = call(&mut inner.broker, clock::now());
        let driver = inner.driver.take();
        drop(inner);
        if let Some(driver) = driver {
            driver.wake();
        }
        result
    }
}

enum Link {
    Connecting(Connecting),
    Open(Box<dyn Transport>, Output),
}

/// The state of a stream's write half.
#[derive(PartialEq, Eq)]
enum Output {
    Open,
    Closing,
    Closed,
}

pub(super) struct Driver {
    shared: Arc<Shared>,
    backend: Arc<dyn Backend>,
    links: Vec<(ConnectionId, Link)>,
    input: Vec<u8>,
    output: Vec<u8>,
    is_closed: bool,
}

impl Driver {
    pub(super) fn new(shared: Arc<Shared>, backend: Arc<dyn Backend>) -> Self {
        let input = vec![0; READ_LEN];
        Self { shared, backend, links: Vec::new(), input, output: Vec::new(), is_closed: false }
    }

    /// Runs until the broker has closed.
    pub(super) async fn run(mut self) {
        let mut timer = pin!(sleep(LONGEST_SLEEP));
        while !self.is_closed {
            poll_fn(|cx| self.poll_turn(cx, timer.as_mut())).await;
            // Let the handlers run, so that one write carries all their requests.
            yield_now().await;
        }
    }

    /// Does a bounded amount of work. Returns `Ready` if there may be more.
    fn poll_turn(&mut self, cx: &mut Context<'_>, mut timer: Pin<&mut Sleep>) -> Poll<()> {
        let shared = Arc::clone(&self.shared);
        let inner = &mut *shared.lock();
        inner.driver = None;
        let started = clock::now();
        let mut has_progressed = self.read(cx, &mut inner.broker);
        if inner.broker.poll_timeout().is_some_and(|at| at <= started) {
            inner.broker.handle_timeout(started);
            has_progressed = true;
        }
        has_progressed |= self.write(cx, &mut inner.broker);
        while let Some(event) = inner.broker.poll_event() {
            has_progressed = true;
            if let Some(caller) = self.handle_event(event).and_then(|id| inner.callers.remove(&id)) {
                caller.wake();
            }
        }
        if has_progressed {
            return Poll::Ready(());
        }
        inner.driver = Some(cx.waker().clone());
        let Some(at) = inner.broker.poll_timeout() else { return Poll::Pending };
        timer.as_mut().reset(tokio::time::Instant::now() + at.saturating_since(started).min(LONGEST_SLEEP));
        timer.poll(cx)
    }

    /// Completes connects and reads once from each stream. Returns whether anything happened.
    fn read(&mut self, cx: &mut Context<'_>, broker: &mut Broker) -> bool {
        let mut has_progressed = false;
        self.links.retain_mut(|(id, link)| {
            let is_open = match link {
                Link::Connecting(connecting) => connecting.as_mut().poll(cx).map_ok(|stream| {
                    *link = Link::Open(stream, Output::Open);
                    broker.handle_connected(clock::now(), *id);
                    true
                }),
                Link::Open(stream, _) => {
                    let mut input = ReadBuf::new(&mut self.input);
                    Pin::new(stream).poll_read(cx, &mut input).map_ok(|()| {
                        broker.handle_data(clock::now(), *id, input.filled());
                        !input.filled().is_empty()
                    })
                }
            };
            has_progressed |= is_open.is_ready();
            match is_open {
                Poll::Pending | Poll::Ready(Ok(true)) => return true,
                Poll::Ready(Ok(false)) => broker.handle_eof(clock::now(), *id),
                Poll::Ready(Err(error)) => {
                    debug!(%error, "the HTTP gateway's connection to the leader failed");
                    broker.handle_disconnected(clock::now(), *id);
                }
            }
            false
        });
        has_progressed
    }

    /// Writes one batch to each stream. Returns whether anything happened.
    fn write(&mut self, cx: &mut Context<'_>, broker: &mut Broker) -> bool {
        let mut has_progressed = false;
        for (id, link) in &mut self.links {
            let Link::Open(stream, output) = link else { continue };
            let mut stream = Pin::new(stream);
            if *output == Output::Closing && stream.as_mut().poll_shutdown(cx).is_ready() {
                *output = Output::Closed;
            }
            if *output != Output::Open {
                continue;
            }
            let now = clock::now();
            let mut written = Poll::Pending;
            self.output.clear();
            if broker.poll_transmit(now, *id, &mut self.output) {
                written = stream.as_mut().poll_write(cx, &self.output);
                broker.handle_transmitted(now, *id, if let Poll::Ready(Ok(len)) = written { len } else { 0 });
                has_progressed |= written.is_ready();
            }
            if matches!(written, Poll::Ready(Ok(0) | Err(_)))
                || matches!(stream.poll_flush(cx), Poll::Ready(Err(_)))
            {
                *output = Output::Closed;
                broker.handle_write_failed(now, *id);
                has_progressed = true;
            }
        }
        has_progressed
    }

    /// Carries out an event. Returns the request that it completes, if any.
    fn handle_event(&mut self, event: Event) -> Option<Id> {
        match event {
            Event::AcquireEnded(id) => return Some(Id::Acquire(id)),
            Event::ReleaseEnded(id) => return Some(Id::Release(id)),
            Event::RenewEnded(id) | Event::CancelEnded(id) => return Some(Id::Call(id)),
            Event::Connect { connection, .. } => {
                self.links.push((connection, Link::Connecting(self.backend.connect())));
            }
            Event::ShutdownWrite { connection } => {
                if let (_, Link::Open(_, output)) = self.links.iter_mut().find(|(id, _)| *id == connection)? {
                    *output = Output::Closing;
                }
            }
            Event::Disconnect { connection, failure, .. } => {
                debug!(%failure, "the HTTP gateway closed a connection to the leader");
                self.links.retain(|(id, _)| *id != connection);
            }
            Event::Closed => self.is_closed = true,
            _ => {}
        }
        None
    }
}
