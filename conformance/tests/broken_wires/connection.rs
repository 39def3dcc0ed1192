//! A connection of the model server: handshake, decoding and encoding.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ticketing_conformance::server::Wire;
use ticketing_conformance::wire::v3::{Frame, Hello, PROOF_LEN};
use ticketing_conformance::wire::{self, Message as _, Reply};

use crate::fault::Fault;
use crate::server::SECRET;
use crate::table::{Acquire, Released};

/// A decoded request.
pub(crate) enum Request {
    Acquire(Acquire),
    Release { id: u64, token: u64, keys: Vec<Vec<u8>> },
}

pub(crate) struct Connection {
    pub(crate) wire: Wire,
    stream: TcpStream,
    fault: Option<Fault>,
    hello: Hello,
    since: Instant,
    input: Vec<u8>,
    is_open: bool,
    /// Whether EOF or a read error has occurred.
    has_eof: bool,
    is_closed: bool,
    latest_id: u64,
}

impl Connection {
    pub(crate) fn new(stream: TcpStream, wire: Wire, fault: Option<Fault>, number: usize) -> Self {
        let number = if fault == Some(Fault::FixedNonce) { 0 } else { number };
        let hello = Hello { mode: 0, slot: 255, nonce: (number as u128).to_be_bytes() };
        stream.set_nonblocking(true).unwrap();
        let since = Instant::now();
        let mut connection = Self {
            wire,
            stream,
            fault,
            hello,
            since,
            input: Vec::new(),
            is_open: false,
            has_eof: false,
            is_closed: false,
            latest_id: 0,
        };
        match wire {
            Wire::V3 => connection.send(&hello.encode()),
            _ => connection.send(format!("sha256 {}\n", connection.nonce()).as_bytes()),
        }
        connection
    }

    fn nonce(&self) -> String {
        format!("{:043}", u128::from_be_bytes(self.hello.nonce))
    }

    /// Writes without buffering. No case produces enough output to fill the socket buffer.
    fn send(&mut self, bytes: &[u8]) {
        self.is_closed |= self.stream.write_all(bytes).is_err();
    }

    fn send_and_close(&mut self, bytes: &[u8]) {
        self.send(bytes);
        self.is_closed = true;
    }

    pub(crate) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(crate) fn read(&mut self, now: Instant) {
        let mut buffer = [0; 4096];
        match self.stream.read(&mut buffer) {
            Ok(0) => self.has_eof = true,
            Ok(len) => self.input.extend(&buffer[..len]),
            Err(error) => self.has_eof |= error.kind() != ErrorKind::WouldBlock,
        }
        if !self.is_open {
            self.handshake(now);
        }
    }

    fn handshake(&mut self, now: Instant) {
        let len = if self.wire == Wire::V3 { PROOF_LEN } else { 44 };
        if self.input.len() < len {
            let is_late =
                now - self.since >= Duration::from_secs(10) && self.fault != Some(Fault::NoHandshakeTimeout);
            if self.has_eof || is_late {
                let sends_rejection =
                    self.wire == Wire::V3 && self.fault == Some(Fault::RejectsIncompleteProof);
                self.send_and_close(if sends_rejection { &[0] } else { &[] });
            }
            return;
        }
        let proof: Vec<u8> = self.input.drain(..len).collect();
        let is_correct = match self.wire {
            Wire::V3 => proof == self.hello.proof(SECRET),
            _ => {
                proof.strip_suffix(b"\n") == Some(wire::response(SECRET, self.nonce().as_bytes()).as_bytes())
            }
        };
        self.is_open = is_correct;
        match (self.wire, is_correct) {
            (Wire::V3, true) => self.send(&[1]),
            (Wire::V3, false) if self.fault != Some(Fault::RejectsSilently) => self.reject(&[0]),
            (Wire::T2, false) if self.fault == Some(Fault::SendsAuthFailed) => {
                self.reject(b"Eauth_failed\n");
            }
            (_, false) => self.reject(&[]),
            _ => {}
        }
    }

    /// Discards the pipelined input, sends `bytes` and closes. The input has been read, so the close is not a
    /// reset.
    fn reject(&mut self, bytes: &[u8]) {
        self.input.clear();
        self.send_and_close(bytes);
    }

    pub(crate) fn next_request(&mut self) -> Option<Request> {
        if !self.is_open || self.is_closed {
            return None;
        }
        let request = if self.wire == Wire::V3 { self.next_v3() } else { self.next_text() };
        self.is_closed |= self.has_eof && request.is_none();
        request
    }

    fn next_v3(&mut self) -> Option<Request> {
        let is_op = |op| b"ARSG".contains(op);
        let is_too_long = |bytes: &[u8]| bytes.len() >= 3 && bytes[1] > 8;
        if self.input.first().is_some_and(|op| !is_op(op)) || is_too_long(&self.input) {
            return self.malformed_frame();
        }
        let Some((frame, len)) = Frame::decode(&self.input) else {
            let is_torn = !self.input.is_empty() && self.fault == Some(Fault::RejectsSplitFrames);
            return if is_torn { self.malformed_frame() } else { None };
        };
        self.input.drain(..len);
        let Some(id) = frame.id.filter(|&id| id != 0) else { return self.malformed_frame() };
        self.latest_id = id;
        let fields = &frame.fields;
        let is_set = b"SG".contains(&frame.op);
        let is_acquire = b"AS".contains(&frame.op);
        let Some((head, names)) = fields.split_at_checked(if is_acquire { 2 } else { 8 }) else {
            return self.malformed_frame();
        };
        let keys = if is_set { set(names) } else { key(names).map(|key| vec![key]).ok_or(1) };
        let code = match (is_acquire, keys) {
            (true, _) if !(1..=250).contains(&head[1]) => 2,
            (false, _) if head == [0; 8] => 7,
            (_, Err(code)) => code,
            (true, Ok(keys)) => {
                let wait = Duration::from_secs(head[0].into());
                let until = Instant::now()
                    + match self.fault {
                        Some(Fault::TimesOutLate) => wait + Duration::from_millis(300),
                        _ => wait.saturating_sub(Duration::from_millis(500)),
                    };
                let lease = Duration::from_secs(head[1].into());
                let until = Some(until);
                return Some(Request::Acquire(Acquire {
                    connection: 0,
                    id,
                    is_idempotent: false,
                    keys,
                    lease,
                    until,
                }));
            }
            (false, Ok(keys)) => return Some(Request::Release { id, token: number(head), keys }),
        };
        self.send(&Frame::new(b'E', id, [code]).encode());
        self.is_closed |= self.fault == Some(Fault::ClosesOnInvalidRequest);
        self.next_v3()
    }

    fn malformed_frame(&mut self) -> Option<Request> {
        self.input.clear();
        self.is_closed = self.fault != Some(Fault::SkipsMalformedFrames);
        None
    }

    fn next_text(&mut self) -> Option<Request> {
        let is_t2 = self.wire == Wire::T2;
        let header_len = match self.input.first()? {
            b'A' if is_t2 => 13,
            b'A' => 11,
            _ => 9,
        };
        let lf = header_len + self.input.get(header_len..)?.iter().position(|&byte| byte == b'\n')?;
        let frame: Vec<u8> = self.input.drain(..=lf).collect();
        let (header, name) = frame[..lf].split_at(header_len);
        let id = number(&header[header_len - 8..]);
        let key = key(name);
        if header[0] == b'R' {
            return match key {
                Some(key) => Some(Request::Release { id, token: id, keys: vec![key] }),
                None => self.refuse(&Reply::NotHeld { token: id, key: name.to_vec() }),
            };
        }
        let is_short = !is_t2 || self.fault == Some(Fault::DurationsOfOneByte);
        let durations = &header[1..header_len - 8];
        let [wait, lease] = match (is_t2, is_short) {
            (true, true) => [durations[1].into(), durations[3].into()],
            (true, false) => [number(&durations[..2]), number(&durations[2..])],
            _ => [durations[0].into(), durations[1].into()],
        };
        let Some(key) = key.filter(|_| lease > 0 && (id > 0 || self.fault != Some(Fault::RejectsOwner0)))
        else {
            return self.refuse(&Reply::TimedOut { owner: id, key: name.to_vec() });
        };
        let early = match self.fault {
            Some(Fault::TimesOutEarly) => Duration::from_millis(1500),
            _ => Duration::ZERO,
        };
        let is_endless = is_t2 && wait == 0 && self.fault != Some(Fault::Wait0IsATry);
        let until = (!is_endless).then(|| Instant::now() + Duration::from_secs(wait).saturating_sub(early));
        let lease = Duration::from_secs(lease);
        Some(Request::Acquire(Acquire {
            connection: 0,
            id,
            is_idempotent: is_t2,
            keys: vec![key],
            lease,
            until,
        }))
    }

    fn refuse(&mut self, reply: &Reply) -> Option<Request> {
        let error = Reply::error("bad_key");
        let sends_error = self.fault == Some(Fault::SendsErrorReplies);
        self.send(&if sends_error { error } else { reply.clone() }.encode());
        self.next_text()
    }

    pub(crate) fn released(&mut self, id: u64, token: u64, keys: &[Vec<u8>], released: Released) {
        let reply = match (self.wire, released) {
            (Wire::V3, Released::OtherKeys) => {
                self.is_closed |= self.fault == Some(Fault::ClosesOnInvalidRequest);
                Frame::new(b'E', id, [6]).encode()
            }
            (Wire::V3, Released::NotHeld) => Frame::new(b'N', id, []).encode(),
            (Wire::V3, Released::Yes) => {
                Frame::new(if keys.len() > 1 { b'G' } else { b'R' }, id, []).encode()
            }
            (_, Released::Yes) => Reply::Released { token, key: keys[0].clone() }.encode(),
            _ => Reply::NotHeld { token, key: keys[0].clone() }.encode(),
        };
        self.send(&reply);
    }

    /// Sends `B`. Only T2 uses this reply.
    pub(crate) fn send_busy(&mut self, acquire: &Acquire) {
        self.send(&Reply::Busy { owner: acquire.id, key: acquire.keys[0].clone() }.encode());
    }

    pub(crate) fn send_acquire_reply(&mut self, acquire: &Acquire, token: Option<u64>) {
        let key = acquire.keys[0].clone();
        let id = match self.fault {
            Some(Fault::AnswersWithTheLatestId) if self.wire == Wire::V3 => self.latest_id,
            _ => acquire.id,
        };
        let op = if acquire.keys.len() > 1 { b'S' } else { b'A' };
        let reply = match (self.wire, token) {
            (Wire::V3, Some(token)) => Frame::new(op, id, token.to_be_bytes()).encode(),
            (Wire::V3, None) => Frame::new(b'T', id, []).encode(),
            (_, Some(token)) => Reply::Acquired { token, owner: id, key }.encode(),
            (_, None) => Reply::TimedOut { owner: id, key }.encode(),
        };
        self.send(&reply);
    }
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, &byte| number << 8 | u64::from(byte))
}

fn key(name: &[u8]) -> Option<Vec<u8>> {
    let is_good = (1..=128).contains(&name.len())
        && !name.iter().any(|byte| b" \n".contains(byte))
        && std::str::from_utf8(name).is_ok();
    is_good.then(|| name.to_vec())
}

/// Decodes a key set, or returns the V3 error code.
fn set(names: &[u8]) -> Result<Vec<Vec<u8>>, u8> {
    let (&count, mut rest) = names.split_first().ok_or(5)?;
    let mut keys = Vec::new();
    for _ in 0..count {
        let (&len, after) = rest.split_first().ok_or(5)?;
        let (name, after) = after.split_at_checked(len.into()).ok_or(5)?;
        keys.push(key(name).ok_or(1)?);
        rest = after;
    }
    let is_set = rest.is_empty() && (1..=16).contains(&count) && keys.is_sorted_by(|one, next| one < next);
    if is_set { Ok(keys) } else { Err(5) }
}
