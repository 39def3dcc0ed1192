//! A connection of the model server: framing, buffering and timeouts.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use ticketing_conformance::wire::{self, Message as _, Reply};

use super::cluster::Member;
use super::table::Acquire;
use super::{Config, error, validate, would_block};
use crate::fault::{Fault, Unserved};

const MAX_PENDING_OUTPUT: usize = 64 * 1024;

/// A request to the lock table.
pub(super) enum Request {
    Acquire {
        wait: u8,
        lease: u8,
        owner: u64,
        key: Vec<u8>,
    },
    Release {
        token: u64,
        key: Vec<u8>,
    },
    /// The connection is closing, so its waiters must be dequeued.
    Leave,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Handshake,
    Open,
    /// Pending output is flushed, then the stream is shut down.
    Closing,
}

pub(super) struct Connection {
    config: Config,
    stream: TcpStream,
    nonce: String,
    unserved: Option<Unserved>,
    phase: Phase,
    accepted: Instant,
    last_input: Instant,
    input: Vec<u8>,
    output: Vec<u8>,
    /// The total numbers of bytes queued and written.
    queued: usize,
    written: usize,
    /// Each grant's end offset in the output, its lock and its token.
    grants: Vec<(usize, Vec<u8>, u64)>,
    pub(super) in_flight: usize,
    frame_since: Option<Instant>,
    stalled_since: Instant,
    is_paused: bool,
    has_left: bool,
    /// Whether frames are executed despite a wrong response.
    executes_anyway: bool,
    has_eof: bool,
    has_failed: bool,
    lingers_since: Option<Instant>,
    /// The leader most recently announced on this connection.
    announced_leader: Option<String>,
}

impl Connection {
    pub(super) fn new(
        config: Config,
        stream: TcpStream,
        id: usize,
        unserved: Option<Unserved>,
    ) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        // A small send buffer makes back-pressure build quickly.
        socket2::SockRef::from(&stream).set_send_buffer_size(32 * 1024)?;
        let now = Instant::now();
        let mut connection = Self {
            config,
            stream,
            nonce: nonce(config, id),
            unserved,
            phase: Phase::Handshake,
            accepted: now,
            last_input: now,
            input: Vec::new(),
            output: Vec::new(),
            queued: 0,
            written: 0,
            grants: Vec::new(),
            in_flight: 0,
            frame_since: None,
            stalled_since: now,
            is_paused: false,
            has_left: false,
            executes_anyway: false,
            has_eof: false,
            has_failed: false,
            lingers_since: None,
            announced_leader: None,
        };
        connection.send(format!("sha256 {}\n", connection.nonce).as_bytes());
        Ok(connection)
    }

    pub(super) fn is_authenticated(&self) -> bool {
        self.phase != Phase::Handshake
    }

    pub(super) fn is_answering(&self) -> bool {
        let is_open = self.phase == Phase::Open && !self.has_left;
        !self.has_failed && (is_open || self.executes_anyway)
    }

    pub(super) fn reply(&mut self, reply: &Reply) {
        self.send(&reply.encode());
    }

    /// Announces the leader if it has changed (`RD-3`).
    pub(super) fn announce_leader(&mut self, leader: &str) {
        if self.phase != Phase::Open || self.announced_leader.as_deref() == Some(leader) {
            return;
        }
        let is_known = self.announced_leader.replace(leader.to_owned()).is_some();
        let is_suppressed = match self.config.fault {
            Some(Fault::NeverAnnouncesLeader) => true,
            Some(Fault::AnnouncesOnlyFirstLeader) => is_known,
            _ => !is_known && leader.is_empty(),
        };
        if !is_suppressed {
            self.reply(&Reply::LeaderChanged { leader: leader.into() });
        }
    }

    /// Redirects the client without executing its request (`RD-1`).
    pub(super) fn redirect(&mut self, member: &Member, request: Request) {
        if matches!(request, Request::Leave) {
            return;
        }
        let leader = member.leader();
        let mut next = self.config.has(Fault::FollowersForward).then_some(request);
        while let Some(request) = next {
            if let Request::Acquire { lease, owner, key, .. } = request {
                let (lock, lease) = (key.clone(), Duration::from_secs(lease.into()));
                member.forward(Acquire { connection: 0, owner, key, lock, wait: Duration::ZERO, lease });
            }
            next = self.frame(Instant::now());
        }
        if leader.is_empty() && self.config.has(Fault::SilentWithoutLeader) {
            return;
        }
        self.send(&match leader.is_empty() {
            true => error("no_leader"),
            false => Reply::Moved { leader: leader.into() }.encode(),
        });
        if !self.config.has(Fault::RedirectsEachRequest) || self.input.is_empty() {
            self.input.clear();
            self.phase = Phase::Closing;
            self.has_left = true;
        }
    }

    pub(super) fn grant(&mut self, token: u64, owner: u64, key: Vec<u8>, lock: Vec<u8>) {
        self.reply(&Reply::Acquired { token, owner, key });
        self.grants.push((self.queued, lock, token));
    }

    /// Returns the grants that have not been written completely.
    pub(super) fn undelivered(&self) -> Vec<(Vec<u8>, u64)> {
        let late = self.grants.iter().filter(|(end, ..)| *end > self.written);
        late.map(|(_, lock, token)| (lock.clone(), *token)).collect()
    }

    /// Reads from the socket and returns whether it made progress.
    pub(super) fn read(&mut self, now: Instant) -> bool {
        self.pause_or_resume(now);
        let ignores_input = self.phase == Phase::Closing && self.config.has(Fault::ClosesWithUnreadInput);
        if self.is_paused || self.has_eof || self.has_failed || ignores_input {
            return false;
        }
        let mut buffer = [0; 4096];
        match self.stream.read(&mut buffer) {
            Ok(0) => self.has_eof = true,
            Ok(len) if self.phase == Phase::Closing && !self.executes_anyway => return len > 0,
            Ok(len) => {
                self.input.extend(&buffer[..len]);
                self.last_input = now;
                if self.config.has(Fault::FrameTimeoutPerByte) {
                    self.frame_since = None;
                }
                if self.config.has(Fault::HandshakeTimeoutPerByte) {
                    self.accepted = now;
                }
            }
            Err(error) if would_block(&error) => return false,
            Err(_) => self.has_failed = true,
        }
        true
    }

    fn pause_or_resume(&mut self, now: Instant) {
        // Trigger below the pause threshold, because the amount that the kernel buffers varies.
        self.has_failed |=
            self.config.has(Fault::DisconnectsSlowReaders) && self.output.len() >= MAX_PENDING_OUTPUT / 4;
        if self.output.len() >= MAX_PENDING_OUTPUT {
            self.is_paused = true;
        } else if self.output.len() < MAX_PENDING_OUTPUT / 2 {
            self.is_paused = false;
        }
        if self.is_paused && self.frame_since.is_some() {
            self.frame_since = Some(now);
        }
    }

    /// Returns the next request for the lock table.
    pub(super) fn next_request(&mut self, now: Instant) -> Option<Request> {
        if self.phase == Phase::Handshake {
            self.handshake(now);
        }
        if self.has_failed || self.output.len() >= MAX_PENDING_OUTPUT {
            return None;
        }
        match self.phase {
            Phase::Handshake => None,
            Phase::Open if self.unserved == Some(Unserved::NoReplies) => None,
            Phase::Closing if !self.has_left && !self.executes_anyway => {
                self.has_left = true;
                Some(Request::Leave)
            }
            Phase::Closing if !self.executes_anyway => None,
            _ if self.config.has(Fault::AnswersInOrderOnly) && self.in_flight > 0 && !self.has_eof => None,
            _ => self.frame(now),
        }
    }

    fn handshake(&mut self, now: Instant) {
        let timeout = if self.config.has(Fault::ShortHandshakeTimeout) { 7 } else { 10 };
        let lf = self.input.iter().take(193).position(|&byte| byte == b'\n');
        if let Some(lf) = lf {
            let line: Vec<u8> = self.input.drain(..=lf).collect();
            match self.check_response(&line[..lf]) {
                Ok(()) => {
                    self.phase = Phase::Open;
                    if self.config.has(Fault::PushesLeader) {
                        self.send(&Reply::LeaderChanged { leader: Vec::new() }.encode());
                    }
                }
                Err(reason) => {
                    self.executes_anyway =
                        reason == "auth_failed" && self.config.has(Fault::ExecutesAfterWrongResponse);
                    self.reject(reason);
                }
            }
        } else if self.input.len() > 192 && !self.config.has(Fault::UnboundedHandshakeLine) {
            self.reject("line_too_long");
        } else if self.has_eof {
            self.phase = Phase::Closing;
        } else if now - self.accepted >= Duration::from_secs(timeout)
            && !self.config.has(Fault::NoHandshakeTimeout)
        {
            if self.config.has(Fault::HandshakeTimeoutSendsError) {
                self.send(&error("bad_request"));
            }
            self.phase = Phase::Closing;
        }
    }

    fn check_response(&self, line: &[u8]) -> Result<(), &'static str> {
        match self.unserved {
            Some(Unserved::Rejection(reason)) => Err(reason),
            _ => validate::line(self.config, line, &self.nonce),
        }
    }

    fn reject(&mut self, reason: &str) {
        if !self.config.has(Fault::RejectsSilently) {
            self.send(&error(reason));
        }
        self.phase = Phase::Closing;
    }

    fn frame(&mut self, now: Instant) -> Option<Request> {
        while self.input.first() == Some(&b'\n') {
            if self.config.has(Fault::KeepAliveIsUnknownOp) {
                return self.fatal("bad_op");
            }
            self.input.remove(0);
            self.skip_line_feeds();
        }
        let Some(&op) = self.input.first() else {
            if self.has_eof && self.phase == Phase::Open {
                self.phase = Phase::Closing;
                return self.next_request(now);
            }
            return self.timed_out(now);
        };
        let body_at = match wire::Request::header_len(op) {
            Some(header_len) => 1 + header_len,
            None if self.config.has(Fault::SkipsUnknownOps) => {
                let end = self.input.iter().position(|&byte| byte == b'\n');
                self.input.drain(..end.unwrap_or(self.input.len() - 1).saturating_add(1));
                self.send(&error("bad_op"));
                return self.frame(now);
            }
            None => return self.fatal("bad_op"),
        };
        let from = if self.config.has(Fault::LineFeedInHeader) { 0 } else { body_at };
        let body = self.input.get(from..).unwrap_or_default();
        let lf = body.iter().position(|&byte| byte == b'\n').map(|at| from + at);
        let max = match self.config.fault {
            Some(Fault::FramesOf192TooLong) => 191,
            Some(Fault::FramesOf193Fit) => 193,
            _ => 192,
        };
        let len = match lf {
            None if self.config.has(Fault::TooLongOnlyAtLineFeed) => 0,
            lf => lf.unwrap_or(self.input.len()),
        };
        if len > max {
            return self.fatal("line_too_long");
        }
        let Some(lf) = lf else { return self.incomplete(now) };
        let frame: Vec<u8> = self.input.drain(..=lf).collect();
        if !self.config.has(Fault::FrameTimerOutlivesFrame) {
            self.frame_since = None;
        }
        self.parse_frame(&frame[..lf], now)
    }

    fn skip_line_feeds(&mut self) {
        let count = self.input.iter().take_while(|&&byte| byte == b'\n').count();
        self.input.drain(..count);
    }

    fn parse_frame(&mut self, frame: &[u8], now: Instant) -> Option<Request> {
        match validate::frame(self.config, frame) {
            Ok(request) => Some(request),
            Err((reason, true)) => self.fatal(reason),
            Err((reason, false)) => {
                self.send(&error(reason));
                self.frame(now)
            }
        }
    }

    fn incomplete(&mut self, now: Instant) -> Option<Request> {
        if self.has_eof && self.config.has(Fault::ExecutesPartialFrameAtEof) {
            let frame = std::mem::take(&mut self.input);
            return self.parse_frame(&frame, now);
        }
        if self.has_eof {
            return self.fatal("bad_request");
        }
        self.frame_since.get_or_insert(now);
        self.timed_out(now)
    }

    fn timed_out(&mut self, now: Instant) -> Option<Request> {
        let is_stalled = self.frame_since.is_some_and(|since| now - since >= Duration::from_secs(5));
        if is_stalled && !self.config.has(Fault::NoFrameTimeout) {
            return self.fatal("bad_request");
        }
        if let Some(Fault::IdleTimeout(limit)) = self.config.fault
            && now - self.last_input >= Duration::from_secs(limit)
        {
            self.phase = Phase::Closing;
        }
        None
    }

    fn fatal(&mut self, reason: &str) -> Option<Request> {
        self.input.clear();
        self.frame_since = None;
        if !self.config.has(Fault::ClosesWithoutError) {
            self.send(&error(reason));
        }
        if self.config.has(Fault::ErrorWithoutClose) {
            return None;
        }
        self.phase = Phase::Closing;
        self.has_left = true;
        Some(Request::Leave)
    }

    fn send(&mut self, bytes: &[u8]) {
        if self.output.is_empty() {
            self.stalled_since = Instant::now();
        }
        self.output.extend(bytes);
        self.queued += bytes.len();
    }

    /// Writes pending output and returns whether it made progress.
    pub(super) fn write(&mut self, now: Instant) -> bool {
        if self.has_failed {
            return false;
        }
        if self.output.is_empty() {
            self.half_close(now);
            return false;
        }
        match self.stream.write(&self.output) {
            Ok(len) => {
                self.output.drain(..len);
                self.written += len;
                self.stalled_since = now;
                return true;
            }
            Err(error) if would_block(&error) => {
                let is_stalled = now - self.stalled_since >= Duration::from_secs(10);
                self.has_failed |= is_stalled && !self.config.has(Fault::NoWriteTimeout);
            }
            Err(_) => self.has_failed = true,
        }
        false
    }

    /// Shuts down writing on a closing connection and starts the linger period (`TR-9`).
    fn half_close(&mut self, now: Instant) {
        if self.phase != Phase::Closing || self.lingers_since.is_some() {
            return;
        }
        self.lingers_since = Some(now);
        let fault = self.config.fault;
        self.has_failed |= fault == Some(Fault::ClosesWithUnreadInput)
            || (fault != Some(Fault::WaitsForPeerEof) && self.stream.shutdown(Shutdown::Write).is_err());
    }

    pub(super) fn is_closed(&self) -> bool {
        let lingered = |since: Instant| {
            let limit = if self.config.has(Fault::WaitsForPeerEof) { 60 } else { 1 };
            self.has_eof || since.elapsed() >= Duration::from_secs(limit)
        };
        self.has_failed || self.lingers_since.is_some_and(lingered)
    }
}

/// Returns 43 base64url characters that are unique to the connection.
fn nonce(config: Config, id: usize) -> String {
    let id = if config.has(Fault::FixedNonce) { 0 } else { id };
    let nonce = format!("{id:_>30}{:_>13}", fastrand::u32(1000..));
    match config.has(Fault::ShortNonce) {
        true => nonce[21..].to_owned(),
        false if config.has(Fault::FixedNonce) => format!("{id:_>43}"),
        false => nonce,
    }
}
