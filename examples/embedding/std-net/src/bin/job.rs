//! A client on `std::net` that runs a job once per number, with a `Broker` and a `Scope`.
//!
//! ```console
//! $ cargo run --bin std-job -- 127.0.0.1:5225 20250131 SECRET-FILE
//! ```
//!
//! The work and each connection have a thread, so that nothing delays a renewal or the signal to stop.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream, ToSocketAddrs as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;
use std::{env, fs, panic, thread};

use embedding_common::{configure, random};
use rustix::time::{ClockId, clock_gettime};
use ticketing_proto::client::{
    Broker, BrokerConfig, Event, JobOptions, LockOptions, Scope, ScopeAction, ScopeOutcome,
};
use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::limits::READ_BUFFER_LEN;
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;

const USAGE: &str = "usage: std-job ADDRESS NUMBER [SECRET-FILE]";
/// For each resolved address (CC-4).
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Requests are small, so a write blocks only if the server has long stopped reading.
const WRITE_TIMEOUT: Duration = Duration::from_millis(50);

static MUST_STOP: AtomicBool = AtomicBool::new(false);

enum Input {
    Connected(ConnectionId, TcpStream),
    Data(ConnectionId, Vec<u8>),
    Eof(ConnectionId),
    Disconnected(ConnectionId),
    WorkEnded(Result<(), &'static str>),
}

/// The job. A real one passes the fencing token to whatever it changes.
fn work(token: Token) -> Result<(), &'static str> {
    for step in 1..=3 {
        if MUST_STOP.load(Ordering::Relaxed) {
            return Err("stopped");
        }
        println!("step {step} with token {token}");
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let address = arguments.next().ok_or(USAGE)?;
    let number = arguments.next().and_then(|number| number.parse().ok()).ok_or(USAGE)?;
    let mut config = BrokerConfig::new([address], u64::from_ne_bytes(random()));
    if let Some(path) = arguments.next() {
        config.secret = Secret::new(fs::read_to_string(path)?.trim_end().as_bytes());
    }
    let broker = Broker::with_extension(now(), config, random())?;
    let options = LockOptions::renewing().lease(Duration::from_secs(10)).wait(Duration::from_secs(60));
    let scope = Scope::job(now(), "nightly-report", &options, JobOptions::new(number));
    match run(broker, scope) {
        ScopeOutcome::Ran(checkpoint) => println!("ran {}", checkpoint.number),
        ScopeOutcome::AlreadyDone(checkpoint) => println!("already done {}", checkpoint.number),
        outcome => return Err(format!("the job did not complete: {outcome:?}").into()),
    }
    Ok(())
}

/// Drives the scope to its outcome, and then closes the broker, which may still have a release to send.
fn run(broker: Broker, mut scope: Scope) -> ScopeOutcome {
    let (sender, inputs) = mpsc::channel();
    let mut client = Client { broker, streams: BTreeMap::new(), sender, is_closed: false };
    let mut outcome = None;
    loop {
        while let Some(action) = scope.drive(now(), &mut client.broker) {
            match action {
                ScopeAction::Start { token, .. } => {
                    let sender = client.sender.clone();
                    thread::spawn(move || {
                        let result = panic::catch_unwind(|| work(token)).unwrap_or(Err("panic"));
                        _ = sender.send(Input::WorkEnded(result));
                    });
                }
                ScopeAction::Stop(_) => MUST_STOP.store(true, Ordering::Relaxed),
                ScopeAction::Warn(error) => eprintln!("cannot record the result: {error}"),
                ScopeAction::Finish(finished) => {
                    outcome = Some(finished);
                    client.broker.close(now());
                }
                _ => {}
            }
        }
        if client.drain() {
            continue;
        } else if let Some(outcome) = outcome.take_if(|_| client.is_closed) {
            return outcome;
        }
        // Input that has already arrived comes before a timeout (CA-7).
        let due = client.broker.poll_timeout().into_iter().chain(scope.poll_timeout()).min();
        match inputs.recv_timeout(due.map_or(Duration::MAX, |due| due.saturating_since(now()))) {
            Ok(Input::Connected(id, stream)) => client.handle_connected(id, stream),
            Ok(Input::Data(id, bytes)) => client.broker.handle_data(now(), id, &bytes),
            Ok(Input::Eof(id)) => client.broker.handle_eof(now(), id),
            Ok(Input::Disconnected(id)) => client.broker.handle_disconnected(now(), id),
            Ok(Input::WorkEnded(result)) => scope.handle_work_end(now(), result),
            Err(_) => client.broker.handle_timeout(now()),
        }
    }
}

/// Reads a clock that counts suspend (CD-5).
fn now() -> Instant {
    Instant::from_origin(clock_gettime(ClockId::Boottime).try_into().unwrap_or_default())
}

struct Client {
    broker: Broker,
    /// `None` while connecting.
    streams: BTreeMap<ConnectionId, Option<TcpStream>>,
    sender: Sender<Input>,
    is_closed: bool,
}

impl Client {
    fn handle_connected(&mut self, id: ConnectionId, stream: TcpStream) {
        match self.streams.get_mut(&id) {
            Some(slot) => {
                *slot = Some(stream);
                self.broker.handle_connected(now(), id);
            }
            // The broker has abandoned the attempt.
            None => _ = stream.shutdown(Shutdown::Both),
        }
    }

    /// Handles the broker's events and writes its output. Returns whether there was either.
    fn drain(&mut self) -> bool {
        let mut had_any = false;
        while let Some(event) = self.broker.poll_event() {
            had_any = true;
            self.handle_event(event);
        }
        for (&id, stream) in &mut self.streams {
            let mut batch = Vec::new();
            if let Some(stream) = stream
                && self.broker.poll_transmit(now(), id, &mut batch)
            {
                had_any = true;
                let written = stream.write(&batch);
                self.broker.handle_transmitted(now(), id, *written.as_ref().unwrap_or(&0));
                if written.is_err() {
                    self.broker.handle_write_failed(now(), id);
                }
            }
        }
        had_any
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Connect { connection, address } => {
                self.streams.insert(connection, None);
                let address = self.broker.address(address).unwrap_or_default().to_owned();
                let sender = self.sender.clone();
                thread::spawn(move || {
                    let end = connect_and_read(connection, &address, &sender);
                    _ = sender.send(end.map_or(Input::Disconnected(connection), |()| Input::Eof(connection)));
                });
            }
            Event::ShutdownWrite { connection } => {
                if let Some(Some(stream)) = self.streams.get(&connection) {
                    _ = stream.shutdown(Shutdown::Write);
                }
            }
            Event::Disconnect { connection, .. } => {
                if let Some(Some(stream)) = self.streams.remove(&connection) {
                    _ = stream.shutdown(Shutdown::Both);
                }
            }
            Event::Closed => self.is_closed = true,
            _ => {}
        }
    }
}

fn connect_and_read(id: ConnectionId, address: &str, sender: &Sender<Input>) -> io::Result<()> {
    let connect = |address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).ok();
    let mut stream = address.to_socket_addrs()?.find_map(connect).ok_or(io::ErrorKind::NotConnected)?;
    configure(&stream)?;
    stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
    _ = sender.send(Input::Connected(id, stream.try_clone()?));
    let mut buffer = [0; READ_BUFFER_LEN];
    loop {
        match stream.read(&mut buffer)? {
            0 => return Ok(()),
            len => _ = sender.send(Input::Data(id, buffer[..len].to_vec())),
        }
    }
}
