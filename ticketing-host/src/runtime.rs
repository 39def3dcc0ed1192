//! Traits that connect the client and server to an async runtime.
//!
//! A runtime only supplies sockets, timers and task spawning. Notification, task cancellation and blocking
//! work are built on [`std::task::Waker`] in this crate, so they behave the same on every runtime.

mod alarm;
mod blocking;
#[cfg(all(test, loom))]
pub(crate) mod models;
mod polled;
mod signal;
mod task;

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use socket2::SockRef;

pub(crate) use alarm::Alarm;
pub(crate) use blocking::Threads;
pub(crate) use polled::Polled;
pub(crate) use signal::Signal;
pub(crate) use task::Task;

/// A task of any type.
pub type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Spawns detached tasks on one runtime, from any thread.
pub type Spawner = Box<dyn Fn(BoxedTask) + Send + Sync>;

/// An async runtime's sockets, timers and executor.
pub trait Runtime: fmt::Debug + Copy + Send + Sync + 'static {
    /// A TCP connection.
    type Stream: Stream;
    /// A listening socket.
    type Listener: fmt::Debug + Send + Sync;
    /// A resettable one-shot timer.
    type Timer: Timer;

    /// Spawns a detached task. A panic in the task must not affect other tasks.
    fn spawn(task: impl Future<Output = ()> + Send + 'static);

    /// Returns a spawner for the current runtime, if a task that blocks its worker can stall other tasks while other
    /// workers are idle. A client that renews a lock then moves its stalled driver to a new task, so that the calls on
    /// those workers continue. Renewal does not depend on this.
    #[must_use]
    fn spawner() -> Option<Spawner> {
        None
    }

    /// Yields: schedules the current task after all other runnable tasks, including those with pending I/O
    /// events.
    fn give_way(cx: &mut Context<'_>);

    /// Registers a non-blocking listener with the runtime.
    ///
    /// # Errors
    /// Returns the OS error.
    fn listen(listener: TcpListener) -> io::Result<Self::Listener>;

    /// Accepts the next connection.
    ///
    /// # Errors
    /// Returns the OS error.
    fn accept(
        listener: &Self::Listener,
    ) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;

    /// Opens a TCP connection.
    ///
    /// # Errors
    /// Returns the OS error.
    fn connect(address: SocketAddr) -> impl Future<Output = io::Result<Self::Stream>> + Send;
}

/// A non-blocking TCP connection.
pub trait Stream: fmt::Debug + Send + Unpin + 'static {
    /// Reads once and returns the number of bytes read, or 0 at EOF.
    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>>;

    /// Writes once through a [`Writer`](crate::socket::Writer) and returns the number of bytes written.
    /// `is_followed` indicates that another write follows immediately.
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &[u8],
        is_followed: bool,
    ) -> Poll<io::Result<usize>>;

    /// Like [`poll_write`](Self::poll_write), but ignores the runtime's cached readiness.
    ///
    /// # Errors
    /// Returns `WouldBlock` if the send buffer is full, or another OS error.
    fn write_now(&mut self, bytes: &[u8], is_followed: bool) -> io::Result<usize>;

    /// Sends any bytes held back by a write with `is_followed` set.
    ///
    /// # Errors
    /// Returns the OS error.
    fn flush(&mut self) -> io::Result<()>;

    /// Writes once without blocking and returns the number of bytes written.
    ///
    /// # Errors
    /// Returns `WouldBlock` if the send buffer is full, or another OS error.
    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize>;

    /// Polls until the socket is writable or has failed.
    fn poll_write_ready(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Returns the underlying socket.
    fn socket(&self) -> SockRef<'_>;
}

/// A resettable one-shot timer. It must not fire early: its callers would set it again in a busy loop.
pub trait Timer: fmt::Debug + Send + Unpin + 'static {
    /// Creates a timer that fires at `at`.
    fn at(at: Instant) -> Self;

    /// Reschedules the timer to fire at `at`.
    fn reset(&mut self, at: Instant);

    /// Polls for the deadline. The timer only needs to return `Ready` once per deadline.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()>;
}

/// Yields to the runtime once.
pub(crate) async fn yield_now<R: Runtime>() {
    yield_with(R::give_way).await;
}

/// Returns `Pending` once, after `reschedule` has arranged the next poll.
pub(crate) async fn yield_with(reschedule: impl Fn(&mut Context<'_>)) {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if has_yielded {
            return Poll::Ready(());
        }
        has_yielded = true;
        reschedule(cx);
        Poll::Pending
    })
    .await;
}

pub(crate) async fn sleep<R: Runtime>(duration: Duration) {
    let mut timer = R::Timer::at(Instant::now() + duration);
    poll_fn(|cx| timer.poll(cx)).await;
}

/// Awaits a future, or returns `None` if it does not complete within `duration`.
pub(crate) async fn timeout<R: Runtime, T>(duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    let mut future = std::pin::pin!(future);
    let mut timer = R::Timer::at(Instant::now() + duration);
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => timer.poll(cx).map(|()| None),
    })
    .await
}
