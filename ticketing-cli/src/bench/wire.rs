//! The protocols that `bench` supports. Translates between base protocol messages and each protocol's
//! encoding.

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use clap::ValueEnum;
use ticketing_proto::id::{RequestId, Token};
use ticketing_proto::key::Keys;
use ticketing_proto::label::Label;
use ticketing_proto::tls::ClientTls;
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::extended::{self, Features};
use ticketing_proto::wire::v3::{Greeting, Place, WELCOME};
use ticketing_proto::wire::{Acquire, Release, Request};

use crate::connection::transport::StepTimeout;
use crate::connection::{Connection, Failed, Step};
use crate::exit::{NO_SECRET, WRONG_SECRET};

/// The length of the V3 greeting, and of the prefix that is the same for all servers.
const GREETING_LEN: usize = 28;
const MAGIC_LEN: usize = 10;

/// The protocol that the simulated clients use.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, ValueEnum)]
pub(crate) enum Wire {
    /// The base protocol
    #[default]
    Text,
    /// The extended protocol, with resumable acquires
    Extended,
    /// Protocol of the published crate and Python package 0.3.0; set --server to the --listen-t2 address
    T2,
    /// Protocol of the published crate 0.4.0 (standalone servers only); set --server to the --listen-v3
    /// address
    V3,
}

/// A V3 or extended reply, which identifies its operation only by id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Answer {
    Acquired(Token),
    Released,
    NotHeld,
    TimedOut,
    Busy,
    /// The outcome is indeterminate.
    Unknown,
    /// The node is unavailable or is not the leader.
    Redirected,
}

impl Wire {
    /// Connects and completes the handshake.
    pub(super) fn open(
        self,
        address: &str,
        socket: SocketAddr,
        tls: Option<&ClientTls>,
        secret: &Secret,
        timeout: Duration,
    ) -> Result<Connection, Failed> {
        let mut connection = Connection::open(address, socket, tls, timeout)?;
        match self {
            Self::V3 => v3_handshake(&mut connection, secret, &mut StepTimeout::new(timeout))?,
            Self::Extended => {
                connection.negotiate(secret, Features::EXTENDED, timeout).map_err(Failed::in_handshake)?;
                if !connection.offers_extension {
                    let why = "the server does not offer the extended protocol; use --wire text";
                    return Err(Failed(Step::Connect, why.to_owned()));
                }
            }
            Self::Text | Self::T2 => {
                connection.authenticate(secret, timeout).map_err(Failed::in_handshake)?;
            }
        }
        Ok(connection)
    }

    /// Appends an encoded request. V3 and extended replies carry `id`, which must be unique among pending
    /// requests.
    pub(super) fn encode(self, request: &Request<'_>, id: u64, stamp: u32, out: &mut Vec<u8>) {
        match (self, *request) {
            (Self::T2, Request::Acquire(Acquire { wait, lease, owner, key })) => {
                out.extend_from_slice(&[b'A', 0, wait.secs(), 0, lease.secs()]);
                out.extend_from_slice(&owner.value().to_be_bytes());
                out.extend_from_slice(key.as_bytes());
                out.push(b'\n');
            }
            (Self::V3, Request::Acquire(Acquire { wait, lease, key, .. })) => {
                frame(b'A', &[&id.to_be_bytes(), &[wait.secs(), lease.secs()], key.as_bytes()], out);
            }
            (Self::V3, Request::Release(Release { token, key })) => {
                frame(b'R', &[&id.to_be_bytes(), &token.to_be_bytes(), key.as_bytes()], out);
            }
            (Self::Extended, Request::Acquire(Acquire { wait, lease, key, .. })) => {
                // The ID only has to be unique, because the benchmark's keys protect nothing.
                let request = RequestId::from_bytes((fastrand::u128(..) | 1).to_be_bytes()).expect("not 0");
                let wait = wait.secs().into();
                let label = Label::EMPTY;
                let keys = Keys::one(key);
                extended::Acquire {
                    id,
                    stamp,
                    request,
                    attempt: 0,
                    wait,
                    lease,
                    label,
                    keys,
                    position: None,
                }
                .encode(out);
            }
            (Self::Extended, Request::Release(Release { token, key })) => {
                extended::Request::Release { id, token, key }.encode(out);
            }
            (Self::Text, _) | (Self::T2, Request::Release(_)) => request.encode(out),
        }
    }
}

fn frame(op: u8, fields: &[&[u8]], out: &mut Vec<u8>) {
    let len: usize = fields.iter().map(|field| field.len()).sum();
    let len = u16::try_from(len).expect("a key has 128 bytes at most");
    out.push(op);
    out.extend_from_slice(&len.to_be_bytes());
    fields.iter().for_each(|field| out.extend_from_slice(field));
}

/// Performs the V3 handshake with a standalone server (`W3-1` to `W3-3`). Only a rejected secret is reported
/// as [`Step::Authenticate`].
fn v3_handshake(
    connection: &mut Connection,
    secret: &Secret,
    deadline: &mut StepTimeout,
) -> Result<(), Failed> {
    let broken = |why| Failed(Step::Connect, why);
    let mut greeting = [0; GREETING_LEN];
    let mut read = 0;
    while read < GREETING_LEN {
        read += connection.read(&mut greeting[read..], deadline).map_err(broken)?;
    }
    let nonce = *greeting.last_chunk().expect("the greeting is longer than its nonce");
    let expected = Greeting::new(Place::Single, nonce);
    let mut standalone = Vec::new();
    expected.encode(&mut standalone);
    if greeting[..MAGIC_LEN] != standalone[..MAGIC_LEN] {
        return Err(broken("not a V3 listener; use the server's --listen-v3 address".to_owned()));
    }
    if greeting != standalone[..] {
        return Err(broken("--wire v3 does not support cluster nodes; use --wire text".to_owned()));
    }
    let proof = expected.proof(secret);
    connection.stream.write_all(&proof).map_err(|error| broken(error.to_string()))?;
    let mut verdict = [0];
    connection.read(&mut verdict, deadline).map_err(broken)?;
    match verdict {
        [WELCOME] => Ok(()),
        _ if secret.is_empty() => Err(Failed(Step::Authenticate, NO_SECRET.to_owned())),
        _ => Err(Failed(Step::Authenticate, WRONG_SECRET.to_owned())),
    }
}

/// Decodes and consumes the next V3 reply and its request id. Returns `None` if no complete reply is
/// buffered.
pub(super) fn next_answer(bytes: &mut &[u8]) -> Result<Option<(u64, Answer)>, String> {
    loop {
        let Some((&[op, high, low], rest)) = bytes.split_first_chunk() else { return Ok(None) };
        let len = usize::from(u16::from_be_bytes([high, low]));
        let Some((body, rest)) = rest.split_at_checked(len) else { return Ok(None) };
        *bytes = rest;
        let (id, more) = match (op, body.split_first_chunk()) {
            // Ignore leader changes: a follower redirects the next request anyway.
            (b'L', _) => continue,
            (_, Some((&id, more))) => (u64::from_be_bytes(id), more),
            (_, None) => return Err(format!("response of {len} bytes has no request ID")),
        };
        let answer = match (op, more) {
            (b'A', _) => more
                .try_into()
                .ok()
                .and_then(|token| Token::new(u64::from_be_bytes(token)))
                .map(Answer::Acquired),
            (b'R', []) => Some(Answer::Released),
            (b'N', []) => Some(Answer::NotHeld),
            (b'T', []) => Some(Answer::TimedOut),
            (b'B', []) => Some(Answer::Busy),
            (b'I', []) => Some(Answer::Unknown),
            (b'M', [_]) | (b'E', [3 | 4]) => Some(Answer::Redirected),
            _ => None,
        };
        let answer = answer.ok_or_else(|| format!("invalid response: opcode {op:#04x} with {len} bytes"))?;
        return Ok(Some((id, answer)));
    }
}

#[cfg(test)]
mod tests {
    use ticketing_proto::wire::v3::{ErrorCode, Reply};

    use super::*;

    /// `W3-4`, `W3-5`
    #[test]
    fn v3_replies_are_decoded_at_any_split() {
        let mut sent = Vec::new();
        let token = Token::new(9).expect("not 0");
        for reply in [
            Reply::Acquired { id: 1, token },
            Reply::LeaderChanged { slot: 2 },
            Reply::Released { id: 2 },
            Reply::NotHeld { id: 3 },
            Reply::TimedOut { id: 4 },
            Reply::Busy { id: 5 },
            Reply::Unknown { id: 6 },
            Reply::Moved { id: 7, slot: 1 },
            Reply::Error { id: 8, code: ErrorCode::NotActive },
        ] {
            reply.encode(&mut sent);
        }
        let expected = [
            Answer::Acquired(token),
            Answer::Released,
            Answer::NotHeld,
            Answer::TimedOut,
            Answer::Busy,
            Answer::Unknown,
            Answer::Redirected,
            Answer::Redirected,
        ];
        let (mut received, mut understood) = (Vec::new(), Vec::new());
        for byte in sent {
            received.push(byte);
            let mut rest = &received[..];
            while let Some(answer) = next_answer(&mut rest).expect("answers") {
                understood.push(answer);
            }
            received = rest.to_vec();
        }
        assert!(understood.into_iter().eq((1..).zip(expected)) && received.is_empty());

        let mut bad_key = Vec::new();
        Reply::Error { id: 1, code: ErrorCode::BadKey }.encode(&mut bad_key);
        assert!(next_answer(&mut &bad_key[..]).is_err(), "bench sends only valid keys");
    }
}
