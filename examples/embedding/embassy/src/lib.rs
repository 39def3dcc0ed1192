//! Embassy utilities and simulated hardware shared by the client and the server. Embassy's std port has an executor
//! and timers but no sockets, so this crate uses non-blocking host sockets. One thread simulates the network
//! interrupt and only signals that a socket may be ready. Another simulates the console interrupt.

use std::collections::VecDeque;
use std::future::pending;
use std::io;
use std::net::{TcpStream as StdStream, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use embassy_futures::select::select;
use embassy_sync::blocking_mutex::raw::CriticalSectionRawMutex;
use embassy_sync::signal::Signal;
use embassy_time::Timer;
use mio::event::Source;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Registry, Token};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::time::Instant;

/// Connect timeout per resolved address (CC-4).
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the time from Embassy's time driver. A client's clock must advance while the device sleeps (CD-5), so on
/// real hardware the driver needs a timer that stays powered.
#[must_use]
pub fn now() -> Instant {
    Instant::from_origin(Duration::from_micros(embassy_time::Instant::now().as_micros()))
}

/// An event delivered by an interrupt.
#[derive(Debug)]
pub enum Input {
    /// The socket with this ID may be readable, writable or both.
    Ready(u64),
    /// A connection attempt has completed.
    Connected(ConnectionId, io::Result<TcpStream>),
    /// A line of console input, or `None` at EOF.
    Console(Option<String>),
}

/// The host network and a queue of interrupt events, consumed by one task.
#[derive(Clone)]
pub struct Network(Arc<Shared>);

struct Shared {
    registry: Registry,
    inputs: Mutex<VecDeque<Input>>,
    has_inputs: Signal<CriticalSectionRawMutex, ()>,
}

impl Network {
    /// Starts the threads that simulate interrupts.
    ///
    /// # Errors
    /// Fails if the OS poller cannot be created.
    pub fn start() -> io::Result<Self> {
        let mut poll = Poll::new()?;
        let inputs = Mutex::default();
        let has_inputs = Signal::new();
        let network = Self(Arc::new(Shared { registry: poll.registry().try_clone()?, inputs, has_inputs }));
        let interrupt = network.clone();
        thread::spawn(move || {
            let mut events = Events::with_capacity(256);
            loop {
                // Polling fails only when interrupted, which leaves `events` empty.
                let _ = poll.poll(&mut events, None);
                events.iter().for_each(|event| interrupt.raise(Input::Ready(event.token().0 as u64)));
            }
        });
        let interrupt = network.clone();
        thread::spawn(move || {
            let lines = io::stdin().lines().map_while(Result::ok).map(Some);
            lines.chain([None]).for_each(|line| interrupt.raise(Input::Console(line)));
        });
        Ok(network)
    }

    /// Queues an input.
    pub fn raise(&self, input: Input) {
        self.0.inputs.lock().unwrap_or_else(PoisonError::into_inner).push_back(input);
        self.0.has_inputs.signal(());
    }

    /// Waits for an input or `deadline`, then returns all queued inputs.
    pub async fn wait(&self, deadline: Option<Instant>) -> VecDeque<Input> {
        let due = async {
            match deadline {
                // Round up to Embassy's microsecond ticks. Rounding down would make the timer fire early
                // repeatedly.
                Some(deadline) => {
                    let micros = deadline.since_origin().as_nanos().div_ceil(1000) as u64;
                    Timer::at(embassy_time::Instant::from_micros(micros)).await;
                }
                None => pending().await,
            }
        };
        select(self.0.has_inputs.wait(), due).await;
        std::mem::take(&mut self.0.inputs.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Registers a socket to raise an interrupt whenever it becomes readable or writable.
    ///
    /// # Errors
    /// Fails if the socket cannot be registered with the poller.
    pub fn watch(&self, number: u64, socket: &mut impl Source) -> io::Result<()> {
        self.0.registry.register(socket, Token(number as usize), Interest::READABLE | Interest::WRITABLE)
    }

    /// Connects on a separate thread, because name resolution blocks. [`Input::Connected`] carries the result.
    pub fn connect(&self, connection: ConnectionId, address: &str) {
        let network = self.clone();
        let address = address.to_owned();
        thread::spawn(move || network.raise(Input::Connected(connection, connect(&address))));
    }
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let mut result = Err(io::ErrorKind::NotFound.into());
    for address in address.to_socket_addrs()? {
        result = StdStream::connect_timeout(&address, CONNECT_TIMEOUT);
        if let Ok(stream) = &result {
            embedding_common::configure(stream)?;
            stream.set_nonblocking(true)?;
            break;
        }
    }
    result.map(TcpStream::from_std)
}
