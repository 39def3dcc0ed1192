//! Support for loom models: a runtime with scripted streams, timers that never fire, and no executor.
//!
//! A model runs the real tasks on loom threads, once for each interleaving of their accesses to shared state.
//! A lost wakeup blocks a thread forever, which loom reports as a deadlock. The clocks of the client and the
//! server stand still, so no deadline passes if the process is paused.

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;

use loom::future::block_on;
use loom::model::Builder;
use loom::thread::{self, JoinHandle};
use socket2::SockRef;

use super::{Runtime, Stream, Timer};

/// The stack size in words. The tasks overflow loom's default stack.
const STACK: usize = 1 << 15;

/// Runs `model` in every interleaving with at most `preemptions` preemptions.
pub(crate) fn check(preemptions: usize, model: impl Fn() + Send + Sync + 'static) {
    let mut builder = Builder::new();
    builder.preemption_bound = Some(preemptions);
    let model = Arc::new(model);
    builder.check(move || {
        let model = Arc::clone(&model);
        // The model's main thread also needs the larger stack.
        spawn(move || model()).join().expect("the thread does not panic");
    });
}

/// Spawns a loom thread with a stack of [`STACK`] words.
pub(crate) fn spawn<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    thread::Builder::new().stack_size(STACK).spawn(run).expect("loom's thread limit is not reached")
}

/// Runs `task` to completion on the current loom thread.
///
/// # Panics
/// Panics if the task is pending and is never woken.
pub(crate) fn run(task: impl Future<Output = ()>) {
    let mut task = pin!(task);
    block_on(poll_fn(|context| {
        let poll = task.as_mut().poll(context);
        DEFERRED_WAKEUPS.take().into_iter().for_each(Waker::wake);
        poll
    }));
}

/// Polls once concurrently with the thread `others`. If the result is `Pending`, polls again after that
/// thread has exited.
///
/// # Panics
/// Panics if the task was not woken before the second poll, or is still pending after it.
pub(crate) fn poll_concurrently(others: JoinHandle<()>, mut poll: impl FnMut(&mut Context<'_>) -> Poll<()>) {
    struct Flag(AtomicBool);
    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let flag = Arc::new(Flag(AtomicBool::new(false)));
    let waker = Arc::clone(&flag).into();
    let mut context = Context::from_waker(&waker);
    let is_ready = poll(&mut context).is_ready();
    others.join().expect("the thread does not panic");
    if !is_ready {
        assert!(flag.0.load(Ordering::Relaxed), "lost wakeup");
        assert!(poll(&mut context).is_ready(), "still pending after the wakeup");
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Model;

impl Runtime for Model {
    type Stream = Script;
    type Listener = ();
    type Timer = Never;

    fn spawn(_: impl Future<Output = ()> + Send + 'static) {
        panic!("models use threads instead of spawned tasks");
    }

    fn give_way(cx: &mut Context<'_>) {
        cx.waker().wake_by_ref();
    }

    fn listen(_: TcpListener) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn accept((): &()) -> io::Result<(Script, SocketAddr)> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect(_: SocketAddr) -> io::Result<Script> {
        match CONNECTS_TO.take() {
            Some(script) => Ok(script),
            None => pending().await,
        }
    }
}

thread_local! {
    /// Wakeups deferred until the current poll returns. Loom may switch threads at a wakeup, and all loom
    /// threads share one OS thread, so a switch during a poll would expose thread-local buffers that are in
    /// use.
    static DEFERRED_WAKEUPS: Cell<Vec<Waker>> = const { Cell::new(Vec::new()) };
    static CONNECTS_TO: Cell<Option<Script>> = const { Cell::new(None) };
    static ARMED: Cell<Option<Instant>> = const { Cell::new(None) };
    static SOCKETS: (TcpStream, TcpStream) = {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bound to loopback");
        let address = listener.local_addr().expect("a local address");
        let ours = TcpStream::connect(address).expect("connected");
        (ours, listener.accept().expect("a connected socket").0)
    };
}

/// Sets the stream for the client's first connection. All other connection attempts stay pending.
pub(crate) fn set_server_script(script: Script) {
    CONNECTS_TO.set(Some(script));
}

/// Returns the deadline of the last timer reset, or `None` if a timer was created since.
pub(crate) fn armed() -> Option<Instant> {
    ARMED.get()
}

/// A stream with a scripted peer.
#[derive(Debug)]
pub(crate) struct Script {
    /// The results of future reads. An empty chunk is EOF.
    input: VecDeque<Vec<u8>>,
    /// Maps the bytes of each write to the chunks that the peer sends in response.
    respond: fn(&[u8]) -> Vec<Vec<u8>>,
    reader: Option<Waker>,
    /// A real socket for socket options and other system calls. It carries no data.
    socket: TcpStream,
}

impl Script {
    pub(crate) fn new(input: impl IntoIterator<Item = Vec<u8>>, respond: fn(&[u8]) -> Vec<Vec<u8>>) -> Self {
        let socket = SOCKETS.with(|(ours, _)| ours.try_clone()).expect("a descriptor is free");
        Self { input: input.into_iter().collect(), respond, reader: None, socket }
    }
}

impl Stream for Script {
    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        let Some(bytes) = self.input.pop_front() else {
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        buf[..bytes.len()].copy_from_slice(&bytes);
        if bytes.is_empty() {
            self.input.push_front(Vec::new());
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_write(&mut self, _: &mut Context<'_>, bytes: &[u8], _: bool) -> Poll<io::Result<usize>> {
        Poll::Ready(self.try_write(bytes))
    }

    fn write_now(&mut self, bytes: &[u8], _: bool) -> io::Result<usize> {
        self.try_write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let responses = (self.respond)(bytes);
        if !responses.is_empty() {
            DEFERRED_WAKEUPS.set(DEFERRED_WAKEUPS.take().into_iter().chain(self.reader.take()).collect());
        }
        self.input.extend(responses);
        Ok(bytes.len())
    }

    fn poll_write_ready(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    fn socket(&self) -> SockRef<'_> {
        SockRef::from(&self.socket)
    }
}

#[derive(Debug)]
pub(crate) struct Never;

impl Timer for Never {
    fn at(_: Instant) -> Self {
        ARMED.set(None);
        Self
    }

    fn reset(&mut self, at: Instant) {
        ARMED.set(Some(at));
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}
