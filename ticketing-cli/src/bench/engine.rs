//! The event loop, which drives all connections on one thread.
//!
//! Each round reads from all ready connections before it sends anything. This batches requests, and exposes a
//! second grant that arrives before the first one's release could have been sent.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::mem;
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ticketing_program::Escaped;
use ticketing_proto::wire::{FromServer, Reply, extended};
use ticketing_tokio::{Instant, now};

use super::checker::Violation;
use super::dial::{DialResult, Dialer};
use super::load::{Load, Stop};
use super::stats::{FailureKind, Second};
use super::wire::{Wire, next_answer};
use crate::connection::{Connection, Failed, Step};
use crate::exit::{self, Failure, NO_SECRET, WRONG_SECRET};
use crate::system::Poller;

/// The size of the read buffer.
const BUFFER: usize = 64 * 1024;
/// The dialer's token in the poller. A connection's token is its number.
const DIALER: u64 = 1 << u32::BITS;

const SECOND: Duration = Duration::from_secs(1);
/// The delay before reconnecting.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// How long a response may be overdue before its connection is closed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed for releasing the held locks at the end of the run.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why the run ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    Ran,
    /// The process received this signal.
    Interrupted(usize),
    Violation(Violation),
}

/// An established connection.
struct Link {
    connection: Connection,
    /// The socket's send buffer is full.
    is_blocked: bool,
    extended: extended::Decoder<FromServer>,
}

pub(super) struct Engine {
    poller: Poller,
    /// The result of the last poll.
    ready: Vec<(u64, bool)>,
    dialer: Dialer,
    links: Vec<Option<Link>>,
    /// The server index of each connection.
    servers: Vec<usize>,
    addresses: Vec<String>,
    /// The scheduled reconnects, earliest first.
    retries: VecDeque<(Instant, u32)>,
    dirty: Vec<u32>,
    buffer: Vec<u8>,
    has_secret: bool,
    /// The most recent connection error.
    last_error: Option<String>,
    pub(super) load: Load,
}

impl Engine {
    /// Registers the connections and starts the first operations.
    pub(super) fn new(
        addresses: Vec<String>,
        has_secret: bool,
        dialer: Dialer,
        connections: Vec<(u32, Connection)>,
        load: Load,
    ) -> Result<Self, Failure> {
        let mut poller = Poller::new().map_err(syscall_failed)?;
        poller.add(dialer.as_fd(), DIALER).map_err(syscall_failed)?;
        let mut engine = Self {
            poller,
            ready: Vec::new(),
            dialer,
            links: connections.iter().map(|_| None).collect(),
            servers: (0..connections.len()).collect(),
            addresses,
            retries: VecDeque::new(),
            dirty: Vec::new(),
            buffer: vec![0; BUFFER],
            has_secret,
            last_error: None,
            load,
        };
        for (number, connection) in connections {
            engine.adopt(number, connection)?;
        }
        Ok(engine)
    }

    pub(super) fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    /// Runs until the deadline, or until `interrupted` holds a signal number. Reports statistics every
    /// second.
    pub(super) fn run(
        &mut self,
        until: Instant,
        interrupted: &AtomicUsize,
        on_second: impl Fn(&Second),
    ) -> Result<End, Failure> {
        let mut last = now();
        let mut tick = last + SECOND;
        loop {
            let now = now();
            if now >= until {
                return Ok(End::Ran);
            }
            match interrupted.load(Ordering::Relaxed) {
                0 => {}
                signal => return Ok(End::Interrupted(signal)),
            }
            if now >= tick {
                on_second(&self.load.stats.end_second(now));
                // Use a time from before the last poll, so that a pause of this process is not blamed on the
                // server.
                self.close_unresponsive(last);
                while tick <= now {
                    tick = tick + SECOND;
                }
            }
            last = now;
            if let Some(violation) = self.round(now, tick.min(until))? {
                return Ok(End::Violation(violation));
            }
        }
    }

    /// Waits for the outstanding releases. A late reply can still reveal a violation.
    pub(super) fn drain(&mut self) -> Result<Option<Violation>, Failure> {
        let until = now() + DRAIN_TIMEOUT;
        while !self.load.is_idle() {
            let now = now();
            if now >= until {
                break;
            }
            if let Some(violation) = self.round(now, until)? {
                return Ok(Some(violation));
            }
        }
        Ok(None)
    }

    /// Sends the requests that are due, polls until `until` at the latest, and handles the events.
    fn round(&mut self, now: Instant, until: Instant) -> Result<Option<Violation>, Failure> {
        while let Some((_, number)) = self.retries.pop_front_if(|(due, _)| *due <= now) {
            self.dialer.dial(number, self.servers[number as usize]);
        }
        self.load.act(now);
        self.load.take_dirty(&mut self.dirty);
        while let Some(number) = self.dirty.pop() {
            self.send(number)?;
        }
        self.load.end_round();

        let retry = self.retries.front().map(|(due, _)| *due);
        let next = [self.load.next(), retry].into_iter().flatten().fold(until, Instant::min);
        self.ready.clear();
        self.poller.wait(now, next, &mut self.ready).map_err(syscall_failed)?;
        for index in 0..self.ready.len() {
            let (token, is_writable) = self.ready[index];
            match token {
                DIALER => {
                    self.dialer.clear_wakeup();
                    while let Some(made) = self.dialer.try_next() {
                        self.on_dialed(made)?;
                    }
                }
                number => {
                    let number = number as u32;
                    if is_writable {
                        self.send(number)?;
                    }
                    match self.read(number) {
                        Ok(()) => {}
                        Err(Stop::Violation(violation)) => return Ok(Some(violation)),
                        Err(stop) => self.stop(number, stop)?,
                    }
                }
            }
        }
        Ok(None)
    }

    fn on_dialed(&mut self, (number, made): DialResult) -> Result<(), Failure> {
        match made {
            Ok(connection) => self.adopt(number, connection),
            // A rejected secret is fatal (`W3-3`). The other protocols report it after the handshake.
            Err(Failed(Step::Authenticate, why)) if self.load.wire() == Wire::V3 => {
                Err(Failure::new(exit::AUTH, why))
            }
            Err(Failed(step, why)) => {
                self.record_error(number, &format!("{step} failed: {why}"));
                self.load.stats.error(FailureKind::Unreached);
                self.retry(number);
                Ok(())
            }
        }
    }

    fn adopt(&mut self, number: u32, connection: Connection) -> Result<(), Failure> {
        connection.stream.set_nonblocking().map_err(syscall_failed)?;
        self.poller.add(connection.stream.socket().as_fd(), number.into()).map_err(syscall_failed)?;
        self.links[number as usize] =
            Some(Link { connection, is_blocked: false, extended: extended::Decoder::new() });
        self.load.connected(number, now());
        Ok(())
    }

    fn retry(&mut self, number: u32) {
        self.servers[number as usize] += 1;
        self.retries.push_back((now() + RECONNECT_DELAY, number));
    }

    fn record_error(&mut self, number: u32, why: &str) {
        let address = &self.addresses[self.servers[number as usize] % self.addresses.len()];
        self.last_error = Some(format!("{}: {}", Escaped(address), Escaped(why)));
    }

    fn send(&mut self, number: u32) -> Result<(), Failure> {
        let Some(link) = &mut self.links[number as usize] else { return Ok(()) };
        // After a write error, keep reading until EOF: the server may have sent the reason.
        let is_sent = link.connection.stream.send(self.load.bytes(number)).unwrap_or(true);
        if link.is_blocked == is_sent {
            link.is_blocked = !is_sent;
            let socket = link.connection.stream.socket().as_fd();
            self.poller.watch_output(socket, number.into(), link.is_blocked).map_err(syscall_failed)?;
        }
        Ok(())
    }

    fn read(&mut self, number: u32) -> Result<(), Stop> {
        let Some(link) = &mut self.links[number as usize] else { return Ok(()) };
        // Bytes that arrived together with the challenge can explain why the connection is about to close.
        let early = mem::take(&mut link.connection.pending);
        if !early.is_empty() {
            decode(&mut self.load, number, link, &early)?;
        }
        loop {
            let len = match link.connection.stream.receive(&mut self.buffer) {
                Ok(0) => return Err(Stop::Lost("the server closed the connection".to_owned())),
                Ok(len) => len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(Stop::Lost(error.to_string())),
            };
            decode(&mut self.load, number, link, &self.buffer[..len])?;
            if len < self.buffer.len() {
                return Ok(());
            }
        }
    }

    fn stop(&mut self, number: u32, stop: Stop) -> Result<(), Failure> {
        match stop {
            Stop::Auth if self.has_secret => {
                return Err(Failure::new(exit::AUTH, WRONG_SECRET));
            }
            Stop::Auth => return Err(Failure::new(exit::AUTH, NO_SECRET)),
            Stop::Lost(why) => self.record_error(number, &why),
            Stop::Protocol(why) => {
                self.load.stats.error(FailureKind::Protocol);
                self.record_error(number, &format!("protocol violation by the server: {why}"));
            }
            Stop::Redirected(leader) => {
                self.load.stats.error(FailureKind::SentAway);
                self.record_error(number, "the server is unavailable or is not the leader");
                // Subtract one, because `retry` advances to the next server.
                let known = leader.and_then(|leader| {
                    self.addresses.iter().position(|address| address.eq_ignore_ascii_case(&leader))
                });
                if let Some(known) = known {
                    self.servers[number as usize] = known + self.addresses.len() - 1;
                }
            }
            Stop::Violation(_) => unreachable!("`round` handles violations"),
        }
        self.lose(number);
        Ok(())
    }

    fn lose(&mut self, number: u32) {
        if let Some(link) = self.links[number as usize].take() {
            self.poller.remove(link.connection.stream.socket().as_fd());
        }
        self.load.lost(number);
        self.retry(number);
    }

    fn close_unresponsive(&mut self, now: Instant) {
        for number in self.load.unresponsive(now, RESPONSE_TIMEOUT) {
            self.load.stats.error(FailureKind::Silent);
            self.record_error(number, "timed out waiting for a response");
            self.lose(number);
        }
    }
}

/// Decodes the replies in bytes that were just read from `link`, and passes them to `load`.
fn decode(load: &mut Load, number: u32, link: &mut Link, received: &[u8]) -> Result<(), Stop> {
    // Read the clock after the socket, so that every reply was sent before `now`.
    let now = now();
    match load.wire() {
        Wire::Text | Wire::T2 => read_base(load, number, &mut link.connection, received, now),
        Wire::Extended => read_extended(load, number, &mut link.extended, received, now),
        Wire::V3 => read_v3(load, number, &mut link.connection.pending, received, now),
    }
}

/// Decodes base protocol or T2 replies and passes them to `load`.
fn read_base(
    load: &mut Load,
    number: u32,
    Connection { decoder, .. }: &mut Connection,
    mut input: &[u8],
    now: Instant,
) -> Result<(), Stop> {
    while let Some(frame) = decoder.next(&mut input).map_err(|error| Stop::Protocol(error.to_string()))? {
        let reply = Reply::parse(frame).map_err(|error| Stop::Protocol(error.to_string()))?;
        load.reply(number, reply, now)?;
    }
    Ok(())
}

/// Decodes V3 replies and passes them to `load`. An incomplete frame stays in `pending`.
fn read_v3(
    load: &mut Load,
    number: u32,
    pending: &mut Vec<u8>,
    received: &[u8],
    now: Instant,
) -> Result<(), Stop> {
    pending.extend_from_slice(received);
    let mut rest = &pending[..];
    while let Some((id, answer)) = next_answer(&mut rest).map_err(Stop::Protocol)? {
        load.answer(number, id, answer, now)?;
    }
    let taken = pending.len() - rest.len();
    pending.drain(..taken);
    Ok(())
}

fn read_extended(
    load: &mut Load,
    number: u32,
    decoder: &mut extended::Decoder<FromServer>,
    mut input: &[u8],
    now: Instant,
) -> Result<(), Stop> {
    let malformed = |error| match error {
        extended::Malformed::HandshakeRefused => Stop::Lost(error.to_string()),
        _ => Stop::Protocol(error.to_string()),
    };
    while let Some(frame) = decoder.next(&mut input).map_err(malformed)? {
        load.extended_reply(number, extended::Reply::parse(frame).map_err(malformed)?, now)?;
    }
    Ok(())
}

/// Converts a failed system call into a fatal error.
fn syscall_failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(exit::SYSTEM, format_args!("system call failed in the event loop: {error}"))
}
