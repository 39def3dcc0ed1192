//! A test connection that uses the V3 binary protocol.

use std::time::Instant;

use super::peer;
use crate::case::{Stop, Verdict};
use crate::transcript::{hex, readable};
use crate::wire::layout::{EXTENDED_REPLIES, EXTENDED_REQUESTS, Layouts, V3_REPLIES, V3_REQUESTS};
use crate::wire::v3::{self, Frame, HELLO_LEN, Hello};

/// The length of a frame header: the op and the body length.
const HEAD_LEN: usize = 3;

/// A V3 connection. Request ids count up from 1.
pub(crate) struct Peer {
    pub(crate) stream: peer::Peer,
    last_id: u64,
    requests: &'static Layouts,
    replies: &'static Layouts,
}

impl Peer {
    pub(crate) const fn new(stream: peer::Peer) -> Self {
        Self { stream, last_id: 0, requests: &V3_REQUESTS, replies: &V3_REPLIES }
    }

    /// Like [`new`](Self::new), for the extended protocol, which has the same framing.
    pub(crate) const fn extended(stream: peer::Peer) -> Self {
        Self { stream, last_id: 0, requests: &EXTENDED_REQUESTS, replies: &EXTENDED_REPLIES }
    }

    /// Reads the server greeting.
    pub(crate) fn hello(&mut self) -> Result<Hello, Stop> {
        const EXPECTED: &str = "`TCKCLI3`, 00, version 3, mode, slot and nonce";
        let Some(bytes) = self.stream.read_exact(HELLO_LEN, EXPECTED)? else {
            self.stream.note_missing_greeting();
            return Err(Stop::failed(self.ending(), EXPECTED));
        };
        self.stream.note_greeting(&bytes);
        self.stream.record_received(&bytes, "the greeting");
        Hello::decode(&bytes).ok_or_else(|| Stop::failed(readable(&bytes), EXPECTED))
    }

    /// Performs the handshake. The transcript omits the proof, which would allow offline guessing of the
    /// secret.
    pub(crate) fn authenticate(&mut self) -> Verdict {
        let hello = self.hello()?;
        if hello.mode != 0 {
            return Err(Stop::not_run(
                "requires a standalone server: the suite cannot be given a V3 cluster fingerprint",
            ));
        }
        let proof = hello.proof(self.stream.secret());
        self.stream.send_redacted(&proof, "the proof")?;
        self.expect_byte(1, "01, accepted")?;
        self.stream.authenticated();
        Ok(())
    }

    /// Checks that the next byte equals `byte`.
    pub(crate) fn expect_byte(&mut self, byte: u8, expected: &str) -> Verdict {
        let got = match self.stream.read_exact(1, expected)? {
            Some(bytes) if bytes == [byte] => {
                self.stream.record_received(&bytes, expected);
                return Ok(());
            }
            Some(bytes) => hex(&bytes),
            None => self.ending(),
        };
        Err(Stop::failed(got, expected))
    }

    /// Sends a request and returns its id.
    pub(crate) fn send_request(&mut self, op: u8, fields: Vec<u8>) -> Result<u64, Stop> {
        self.last_id += 1;
        self.send_frames(&[Frame::new(op, self.last_id, fields)])?;
        Ok(self.last_id)
    }

    /// Sends requests in one write. Their ids must not be those of other unanswered requests.
    pub(crate) fn send_frames(&mut self, frames: &[Frame]) -> Verdict {
        const MAX_DESCRIBED: usize = 4;
        let mut parts: Vec<_> =
            frames.iter().take(MAX_DESCRIBED).map(|frame| self.requests.describe(frame)).collect();
        if frames.len() > MAX_DESCRIBED {
            parts.push(format!("{} more", frames.len() - MAX_DESCRIBED));
        }
        let bytes: Vec<u8> = frames.iter().flat_map(Frame::encode).collect();
        self.stream.send_described(&bytes, &parts.join("; "))
    }

    /// Receives the next frame, skipping any `L`.
    pub(crate) fn recv(&mut self, expected: &str) -> Result<Frame, Stop> {
        loop {
            let Some(mut bytes) = self.stream.read_exact(HEAD_LEN, expected)? else {
                return Err(Stop::failed(self.ending(), expected));
            };
            let len = usize::from(u16::from_be_bytes([bytes[1], bytes[2]]));
            let Some(body) = self.stream.read_exact(len, expected)? else {
                return Err(Stop::failed("EOF inside a frame", expected));
            };
            bytes.extend(body);
            let (frame, _) = Frame::decode(&bytes).expect("the frame is complete");
            self.stream.record_received(&bytes, self.replies.describe(&frame));
            if frame.op != b'L' {
                return Ok(frame);
            }
        }
    }

    /// Checks that the next frame has this op, id and fields.
    pub(crate) fn expect(&mut self, op: u8, id: u64, fields: &[u8]) -> Verdict {
        let reply = Frame::new(op, id, fields);
        let expected = self.replies.describe(&reply);
        let received = self.recv(&expected)?;
        if received == reply { Ok(()) } else { Err(Stop::failed(self.replies.describe(&received), expected)) }
    }

    /// Expects the grant for the request with this op and id, and returns its token.
    pub(crate) fn expect_grant(&mut self, op: u8, id: u64) -> Result<u64, Stop> {
        let expected = format!("{}, id {id}, a token", op.escape_ascii());
        let received = self.recv(&expected)?;
        match <[u8; 8]>::try_from(&received.fields[..]) {
            Ok(token) if received.op == op && received.id == Some(id) && token != [0; 8] => {
                Ok(u64::from_be_bytes(token))
            }
            _ => Err(Stop::failed(self.replies.describe(&received), expected)),
        }
    }

    /// Acquires a free key and returns the token.
    pub(crate) fn lock(&mut self, lease: u8, key: &[u8]) -> Result<u64, Stop> {
        let id = self.send_request(b'A', v3::acquire(0, lease, key))?;
        self.expect_grant(b'A', id)
    }

    /// Checks that an acquire of `key` with wait 0 gets `T`.
    pub(crate) fn expect_held(&mut self, key: &[u8]) -> Verdict {
        let id = self.send_request(b'A', v3::acquire(0, 5, key))?;
        self.expect(b'T', id, &[])
    }

    /// Releases a hold and checks for `R`.
    pub(crate) fn unlock(&mut self, token: u64, key: &[u8]) -> Verdict {
        let id = self.send_request(b'R', v3::release(token, key))?;
        self.expect(b'R', id, &[])
    }

    /// Sends a no-op release and expects its `N` as the next reply. This proves that the connection is open
    /// and that no other reply came first.
    pub(crate) fn sentinel(&mut self, key: &[u8]) -> Verdict {
        let id = self.send_request(b'R', v3::release(1, key))?;
        self.expect(b'N', id, &[])
    }

    /// Checks that the server closes the connection without sending anything.
    pub(crate) fn expect_silent_close(&mut self) -> Verdict {
        const EXPECTED: &str = "a silent close";
        match self.stream.read_exact(1, EXPECTED)? {
            None => Ok(()),
            Some(byte) => Err(Stop::failed(hex(&byte), EXPECTED)),
        }
    }

    /// Describes how the stream has ended.
    fn ending(&self) -> String {
        self.stream.ending().unwrap_or(&peer::Received::Eof).to_string()
    }

    /// Returns the arrival time of the most recently read bytes.
    pub(crate) const fn received_at(&self) -> Instant {
        self.stream.received_at()
    }
}
