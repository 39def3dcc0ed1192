//! compio utilities shared by the client and the server. compio is completion-based: an operation owns its buffer
//! and proceeds while other tasks run. Dropping an operation cancels it and leaves its result unknown.

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use compio::BufResult;
use compio::driver::{DriverType, ProactorBuilder};
use compio::io::AsyncWrite as _;
use compio::net::{TcpListener, TcpStream, ToSocketAddrsAsync as _};
use compio::runtime::{CancelToken, FutureExt as _, Runtime};
use compio::time::{sleep, timeout};
use futures_channel::mpsc::{UnboundedReceiver, unbounded};
use futures_util::future::{Either, select};
use futures_util::task::AtomicWaker;
use rustix::time::{ClockId, clock_gettime};
use ticketing_proto::time::Instant;

/// Connect timeout per resolved address (CC-4).
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of reads, of up to 4096 bytes each, before a peer's timeout is handled.
const READS_OF_OVERDUE: u32 = 16;
/// Scheduler turns that a read needs when data is available: one for submission, one for completion, and one for
/// each of the two tasks that may run in between.
const TURNS_OF_A_READ: u32 = 4;

/// Creates a runtime on io_uring, falling back to polling. `EMBEDDING_DRIVER=poll` forces polling.
///
/// # Errors
/// Fails if the I/O driver cannot be initialized.
pub fn runtime() -> io::Result<Runtime> {
    let mut driver = ProactorBuilder::new();
    if std::env::var_os("EMBEDDING_DRIVER").is_some_and(|driver| driver == "poll") {
        driver.driver_type(DriverType::Poll);
    }
    Runtime::builder().with_proactor(driver).build()
}

/// Returns the time since boot, including suspend. A client's clock must advance during suspend (CD-5); a server's
/// clock may (OP-11).
#[must_use]
pub fn now() -> Instant {
    Instant::from_origin(clock_gettime(ClockId::Boottime).try_into().unwrap_or_default())
}

/// Returns a channel that receives the lines of stdin.
pub fn console() -> UnboundedReceiver<String> {
    let (sender, lines) = unbounded();
    embedding_common::read_console(move |line| _ = sender.unbounded_send(line));
    lines
}

/// Resolves `address` and tries each result with a separate timeout (CC-4).
///
/// # Errors
/// Returns the last error if no address accepts the connection.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let mut result = Err(io::ErrorKind::NotFound.into());
    for address in address.to_socket_addrs_async().await? {
        let connecting = timeout(CONNECT_TIMEOUT, TcpStream::connect(address));
        result = connecting.await.unwrap_or(Err(io::ErrorKind::TimedOut.into()));
        if let Ok(stream) = &result {
            embedding_common::configure(stream)?;
            break;
        }
    }
    result
}

/// Accepts the next connection, retrying on errors such as file descriptor exhaustion.
pub async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) if embedding_common::configure_accepted(&stream).is_ok() => return stream,
            Ok(_) => {}
            Err(error) => {
                eprintln!("cannot accept a connection: {error}");
                sleep(embedding_common::ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Performs one write, and cancels it if `over` resolves first. In both cases the result reports how many bytes
/// were written.
pub async fn write(mut stream: &TcpStream, batch: Vec<u8>, over: impl Future) -> BufResult<usize, Vec<u8>> {
    let cancel = CancelToken::new();
    match select(pin!(stream.write(batch).with_cancel(cancel.clone())), pin!(over)).await {
        Either::Left((written, _)) => written,
        Either::Right((_, writing)) => {
            cancel.cancel();
            writing.await
        }
    }
}

/// Yields so that pending input is read, up to a limit; `reads` counts the reads. The caller can then handle
/// timeouts using a timestamp taken before this call (CA-7, FR-6, TR-8).
pub async fn yield_for_input(reads: &Cell<u32>) {
    let start = reads.get();
    let mut quiet_turns = 0;
    while quiet_turns < TURNS_OF_A_READ && reads.get().wrapping_sub(start) < READS_OF_OVERDUE {
        let before = reads.get();
        Runtime::with_current(|runtime| runtime.poll_with(Some(Duration::ZERO)));
        give_way().await;
        quiet_turns = if reads.get() == before { quiet_turns + 1 } else { 0 };
    }
}

/// Yields to other tasks.
pub async fn give_way() {
    let mut has_given_way = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_given_way, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Wakes one task. A signal set before the task waits is not lost.
#[derive(Default, Debug)]
pub struct Signal {
    is_set: AtomicBool,
    waker: AtomicWaker,
}

impl Signal {
    /// Completes the current wait, or the next one if no task is waiting.
    pub fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Waits until the signal is set, then clears it.
    pub async fn wait(&self) {
        poll_fn(|context| {
            self.waker.register(context.waker());
            if self.is_set.swap(false, Ordering::AcqRel) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Waits for the signal or `deadline`. Returns whether the deadline was reached.
    pub async fn wait_until(&self, deadline: Option<Instant>) -> bool {
        let due = async {
            match deadline {
                Some(deadline) => sleep(deadline.saturating_since(now())).await,
                None => pending().await,
            }
            // Process completed I/O before reporting a timeout (CA-7, AD-6): poll the driver, then yield to the
            // tasks that it wakes.
            Runtime::with_current(|runtime| runtime.poll_with(Some(Duration::ZERO)));
            give_way().await;
        };
        matches!(select(pin!(self.wait()), pin!(due)).await, Either::Right(_))
    }
}
