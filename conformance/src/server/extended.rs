//! A test connection that uses the extended protocol of `EXTENSION.md` and its features.

use std::fmt;
use std::time::Duration;

use super::{peer, v3};
use crate::case::{Stop, Verdict, expect_eq};
use crate::wire;
use crate::wire::extended::{Blocker, KeyState, mask, offered, with_length};
use crate::wire::layout::EXTENDED_REPLIES;
use crate::wire::v3::{Frame, set};

/// Why a case is not run if the server cannot store checkpoints.
pub(super) const NO_STATE_DIR: &str = "requires a server with a state directory";

/// One copy of an acquire. The fields are not validated.
#[derive(Clone)]
pub(crate) struct Acquire {
    /// Makes the frame a `G` instead of an `A`.
    pub(crate) limit: Option<u16>,
    pub(crate) request_id: [u8; 16],
    pub(crate) attempt: u16,
    pub(crate) wait: u16,
    pub(crate) lease: u8,
    pub(crate) label: Vec<u8>,
    pub(crate) keys: Vec<Vec<u8>>,
    /// Empty if the copy presents no position.
    pub(crate) position: Vec<u8>,
}

impl Acquire {
    /// Returns the next copy of this request.
    pub(crate) fn resumed(&self) -> Self {
        Self { attempt: self.attempt + 1, ..self.clone() }
    }

    /// Returns the first key.
    pub(crate) fn key(&self) -> &[u8] {
        &self.keys[0]
    }

    fn op(&self) -> u8 {
        if self.limit.is_some() { b'G' } else { b'A' }
    }

    /// Encodes the fields that follow the id.
    pub(crate) fn fields(&self, stamp: u32) -> Vec<u8> {
        [
            &self.limit.iter().flat_map(|limit| limit.to_be_bytes()).collect::<Vec<_>>()[..],
            &stamp.to_be_bytes(),
            &self.request_id,
            &self.attempt.to_be_bytes(),
            &self.wait.to_be_bytes(),
            &[self.lease],
            &with_length(&self.label),
            &set(&self.keys.iter().map(Vec::as_slice).collect::<Vec<_>>()),
            &self.position,
        ]
        .concat()
    }
}

/// A reply frame, with checks that fail the case.
pub(crate) struct Reply(Frame);

impl Reply {
    /// Checks the op and the fields.
    pub(crate) fn is(&self, op: u8, fields: &[u8]) -> Verdict {
        let expected = Frame { op, id: self.0.id, fields: fields.to_vec() };
        if self.0 == expected {
            Ok(())
        } else {
            Err(Stop::failed(self.to_string(), Self(expected).to_string()))
        }
    }

    /// Returns the token and queued time of an `A`.
    pub(crate) fn grant(&self) -> Result<(u64, Duration), Stop> {
        let [token @ .., a, b, c, d] = self.fields::<12>(b'A', "A with a token and the time queued")?;
        Ok((u64::from_be_bytes(token), Duration::from_millis(u32::from_be_bytes([a, b, c, d]).into())))
    }

    /// Returns the token of an `A`.
    pub(crate) fn token(&self) -> Result<u64, Stop> {
        Ok(self.grant()?.0)
    }

    /// Returns the token and slot of an `A` or `G` (`SH-12`).
    pub(crate) fn slotted(&self) -> Result<(u64, u16), Stop> {
        if self.0.op == b'A' {
            return Ok((self.token()?, 0));
        }
        let [token @ .., _, _, _, _, high, low] = self.fields::<14>(b'G', "a grant")?;
        Ok((u64::from_be_bytes(token), u16::from_be_bytes([high, low])))
    }

    /// Returns the token of a grant, and checks its slot.
    pub(crate) fn token_in(&self, slot: u16) -> Result<u64, Stop> {
        let (token, granted) = self.slotted()?;
        expect_eq("the slot", &granted, &slot).map(|()| token)
    }

    /// Returns the fields of a `D`.
    pub(crate) fn blocker(&self) -> Result<Blocker, Stop> {
        let blocker = Blocker::decode(&self.0.fields).filter(|_| self.0.op == b'D');
        blocker.ok_or_else(|| Stop::failed(self.to_string(), "D with the cause of the timeout"))
    }

    /// Returns the explanation of a timeout, or `None` for a plain `T` (`SH-13`).
    pub(crate) fn timeout(&self) -> Result<Option<Blocker>, Stop> {
        if self.0.op == b'D' { self.blocker().map(Some) } else { self.is(b'T', &[]).map(|()| None) }
    }

    /// Returns the fields of an `O`.
    pub(crate) fn state(&self) -> Result<KeyState, Stop> {
        let state = KeyState::decode(&self.0.fields).filter(|_| self.0.op == b'O');
        state.ok_or_else(|| Stop::failed(self.to_string(), "O with the holders"))
    }

    /// Checks that the reply is an `A` for an existing hold with `token`, rather than a new grant.
    pub(crate) fn finds(&self, token: u64) -> Verdict {
        self.is(b'A', &[&token.to_be_bytes()[..], &[0; 4]].concat())
    }

    /// Returns the id and position of a `Q`.
    pub(crate) fn queued(&self) -> Result<(u64, Vec<u8>), Stop> {
        Ok((self.0.id.unwrap_or(0), self.fields::<16>(b'Q', "Q with a position")?.to_vec()))
    }

    /// Returns the stamp of an `S`.
    pub(crate) fn stamp(&self) -> Result<u32, Stop> {
        self.fields(b'S', "S with a stamp").map(u32::from_be_bytes)
    }

    fn fields<const N: usize>(&self, op: u8, expected: &str) -> Result<[u8; N], Stop> {
        let fields = self.0.fields[..].try_into().ok().filter(|_| self.0.op == op);
        fields.ok_or_else(|| Stop::failed(self.to_string(), expected))
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&EXTENDED_REPLIES.describe(&self.0))
    }
}

/// A connection that has selected the extension.
pub(crate) struct Peer {
    /// The framing is the same as in V3.
    pub(crate) frames: v3::Peer,
    stamp: u32,
    /// Replies that arrived while the case waited for another id (`TR-6`).
    early: Vec<Frame>,
}

impl Peer {
    /// Reads the challenge and selects `features`, authenticating with `secret`.
    pub(crate) fn select(stream: peer::Peer, secret: &[u8], features: u16) -> Result<Self, Stop> {
        Self::select_with(stream, secret, features, &[])
    }

    /// Like [`select`](Self::select), and sends `frames` in the same write as the response.
    pub(crate) fn select_with(
        mut stream: peer::Peer,
        secret: &[u8],
        features: u16,
        frames: &[Frame],
    ) -> Result<Self, Stop> {
        let nonce = stream.challenge()?;
        if offered(&nonce) & features != features {
            return Err(Stop::failed("a nonce without the offer", "the offer on every connection"));
        }
        let mask = mask(features);
        let response = format!("{} {mask}\n", wire::response(secret, &nonce));
        let bytes: Vec<u8> = response.bytes().chain(frames.iter().flat_map(Frame::encode)).collect();
        let more = if frames.is_empty() { "" } else { ", followed by frames" };
        stream.send_redacted(&bytes, &format!("the response and the mask {mask}{more}"))?;
        stream.authenticated();
        Ok(Self { frames: v3::Peer::extended(stream), stamp: 0, early: Vec::new() })
    }

    /// Waits for the next reply with this id.
    pub(crate) fn reply(&mut self, id: u64) -> Result<Reply, Stop> {
        const MAX_EARLY: usize = 64;
        let expected = format!("a reply with id {id}");
        while self.early.len() < MAX_EARLY {
            if let Some(index) = self.early.iter().position(|frame| frame.id == Some(id)) {
                return Ok(Reply(self.early.remove(index)));
            }
            self.early.push(self.frames.recv(&expected)?);
        }
        Err(Stop::failed(format!("{MAX_EARLY} other replies"), expected))
    }

    /// Returns a reply with this id that arrived before the last awaited one.
    pub(crate) fn earlier_reply(&mut self, id: u64) -> Result<Reply, Stop> {
        match self.early.iter().any(|frame| frame.id == Some(id)) {
            true => self.reply(id),
            false => Err(Stop::failed(format!("no reply with id {id} so far"), "that reply first")),
        }
    }

    /// Sends a request and returns its first reply.
    pub(crate) fn call(&mut self, op: u8, fields: &[&[u8]]) -> Result<Reply, Stop> {
        let id = self.frames.send_request(op, fields.concat())?;
        self.reply(id)
    }

    /// Sends an acquire, and resends it a few times if its stamp is stale (`XA-4`).
    pub(crate) fn acquire(&mut self, acquire: &Acquire) -> Result<Reply, Stop> {
        const MAX_RESENDS: usize = 4;
        let mut reply = self.call(acquire.op(), &[&acquire.fields(self.stamp)])?;
        for _ in 0..MAX_RESENDS {
            let Ok(stamp) = reply.stamp() else { break };
            self.stamp = stamp;
            reply = self.call(acquire.op(), &[&acquire.fields(stamp)])?;
        }
        Ok(reply)
    }

    /// Like [`acquire`](Self::acquire), but returns the final reply.
    pub(crate) fn acquire_waiting(&mut self, acquire: &Acquire) -> Result<Reply, Stop> {
        let first = self.acquire(acquire)?;
        self.final_reply(first)
    }

    /// Returns the final reply to an acquire, given its `first`. With a wait, even a free key may get `Q` (`XA-7`).
    pub(crate) fn final_reply(&mut self, first: Reply) -> Result<Reply, Stop> {
        match first.queued() {
            Ok((id, _)) => self.reply(id),
            Err(_) => Ok(first),
        }
    }

    /// Checks that a copy gets `F`, or `S` if the server has forgotten the request id (`XA-4`). The connection
    /// must have received its latest stamp before that id was finished.
    pub(crate) fn expect_finished(&mut self, acquire: &Acquire) -> Verdict {
        let reply = self.call(acquire.op(), &[&acquire.fields(self.stamp)])?;
        reply.stamp().map(drop).or_else(|_| reply.is(b'F', &[]))
    }

    /// Releases a hold and checks for `R`.
    pub(crate) fn release(&mut self, token: u64, key: &[u8]) -> Verdict {
        self.call(b'R', &[&token.to_be_bytes(), &with_length(key)])?.is(b'R', &[])
    }

    pub(crate) fn renew(&mut self, acquire: &Acquire, token: u64, lease: u8) -> Result<Reply, Stop> {
        self.call(b'K', &[&acquire.request_id, &token.to_be_bytes(), &[lease], &with_length(acquire.key())])
    }

    pub(crate) fn cancel(&mut self, acquire: &Acquire) -> Result<Reply, Stop> {
        self.call(b'C', &[&acquire.request_id])
    }

    pub(crate) fn withdraw(&mut self, acquire: &Acquire, id: u64, token: u64) -> Result<Reply, Stop> {
        self.call(b'W', &[&acquire.request_id, &id.to_be_bytes(), &token.to_be_bytes()])
    }

    /// Sends an advance, and returns its id.
    pub(crate) fn send_advance(
        &mut self,
        acquire: &Acquire,
        token: u64,
        number: u64,
        time: u64,
    ) -> Result<u64, Stop> {
        let numbers = [token, number, time].map(u64::to_be_bytes);
        let fields = [&acquire.request_id, numbers.as_flattened(), &with_length(acquire.key())];
        self.frames.send_request(b'V', fields.concat())
    }

    /// Returns the reply to an advance. If the server cannot store checkpoints, releases the hold and ends the case.
    pub(crate) fn advance(
        &mut self,
        acquire: &Acquire,
        token: u64,
        number: u64,
        time: u64,
    ) -> Result<Reply, Stop> {
        let id = self.send_advance(acquire, token, number, time)?;
        self.stored_reply(id, acquire, token)
    }

    /// Sends a report with these fields after the token and this reason, and returns its id.
    pub(crate) fn send_report(
        &mut self,
        acquire: &Acquire,
        token: u64,
        fields: &[u8],
        reason: &[u8],
    ) -> Result<u64, Stop> {
        let texts = [with_length(acquire.key()), with_length(reason)].concat();
        self.frames
            .send_request(b'J', [&acquire.request_id[..], &token.to_be_bytes(), fields, &texts].concat())
    }

    /// Like [`advance`](Self::advance), for a request that has been sent.
    pub(crate) fn stored_reply(&mut self, id: u64, acquire: &Acquire, token: u64) -> Result<Reply, Stop> {
        let reply = self.reply(id)?;
        if reply.is(b'E', b"no_state_dir").is_ok() {
            self.release(token, acquire.key())?;
            return Err(Stop::not_run(NO_STATE_DIR));
        }
        Ok(reply)
    }

    /// Returns the current state of a key.
    pub(crate) fn query(&mut self, key: &[u8]) -> Result<KeyState, Stop> {
        self.call(b'O', &[&[0; 2], &with_length(key)])?.state()
    }

    /// Sends a query that waits for a change from `version`, and returns its id.
    pub(crate) fn watch(&mut self, key: &[u8], version: [u8; 16], wait: u16) -> Result<u64, Stop> {
        self.frames.send_request(b'O', [&wait.to_be_bytes()[..], &with_length(key), &version].concat())
    }

    /// Checks that the connection is open and that no unexpected reply has arrived.
    pub(crate) fn ping(&mut self) -> Verdict {
        self.call(b'P', &[])?.is(b'P', &[])?;
        self.early
            .first()
            .map_or(Ok(()), |frame| Err(Stop::failed(EXTENDED_REPLIES.describe(frame), "no other reply")))
    }

    /// Checks for a connection error, followed by a close (`XF-3`).
    pub(crate) fn expect_fatal(&mut self, reason: &str) -> Verdict {
        self.reply(0)?.is(b'E', reason.as_bytes())?;
        self.frames.expect_silent_close()
    }
}
