//! Decodes the server's challenge and replies, and encodes requests.

use alloc::vec::Vec;

use super::error::ProtocolError;
use super::frame_id::FrameId;
use crate::id::{Owner, Token};
use crate::wire::auth::{BadChallenge, LineDecoder, Secret, parse_challenge, respond};
use crate::wire::extended::{self, Features};
use crate::wire::{Decoder, FromServer, Reason, Reply, Request};

/// A release with token 0. It matches no hold, so a leader replies `N` and changes nothing (`OP-5`).
const PROBE: &[u8] = b"R\0\0\0\0\0\0\0\0probe\n";

/// Returns the request that checks whether a connection is alive.
pub(super) fn probe(is_extended: bool) -> Vec<u8> {
    if !is_extended {
        return PROBE.to_vec();
    }
    let mut frame = Vec::new();
    extended::Request::Ping { id: FrameId::Probe.encode() }.encode(&mut frame);
    frame
}

/// A decoded server message. It has no `Debug`, because a response allows guessing the secret offline.
pub(super) enum Incoming<'a> {
    /// A follower's challenge, with the response that selects forwarding. The leader's challenge follows
    /// (`XP-2`).
    Forwarding {
        response: Vec<u8>,
    },
    /// The challenge of the node that executes requests, with the response that must precede them.
    Greeting {
        response: Vec<u8>,
        offered: Features,
        selected: Features,
    },
    Reply(Reply<'a>),
    Extended(extended::Reply<'a>),
    /// An `A` reply with an invalid key. Its token and owner are still usable (`CA-13`).
    MalformedGrant {
        token: Token,
        owner: Owner,
        error: ProtocolError,
    },
}

/// An incremental decoder for the input of one connection.
#[derive(Debug, Default)]
pub(super) struct Reader {
    is_greeted: bool,
    challenge: LineDecoder,
    frames: Decoder<FromServer>,
    /// The features to select if they are offered.
    wanted: Features,
    is_forwarded: bool,
    /// Replaces `frames` once the extension is selected.
    extended: Option<extended::Decoder<FromServer>>,
}

impl Reader {
    pub(super) fn new(wanted: Features) -> Self {
        Self { wanted, ..Self::default() }
    }

    /// Decodes the next message from the front of `input`. Returns `None` once `input` is consumed.
    pub(super) fn next<'a, 'input: 'a>(
        &'a mut self,
        secret: &Secret,
        input: &mut &'input [u8],
    ) -> Result<Option<Incoming<'a>>, ProtocolError> {
        if !self.is_greeted {
            let Some(line) = self.challenge.next(input).map_err(|_| BadChallenge::TooLong)? else {
                return Ok(None);
            };
            if self.is_forwarded
                && let Some(reason) = forwarding_error(line)
            {
                return Ok(Some(Incoming::Reply(Reply::Error(reason))));
            }
            if self.is_forwarded && matches!(line, b"Ebad_request" | b"Eline_too_long") {
                return Err(extended::Malformed::HandshakeRefused.into());
            }
            let nonce = parse_challenge(line)?;
            let mut response = respond(secret, nonce).to_vec();
            let offered = extended::offered(nonce);
            let selects = |features| self.wanted.contains(features) && offered.contains(features);
            if !self.is_forwarded && selects(Features::FORWARDED) {
                self.is_forwarded = true;
                extended::encode_selection(Features::FORWARDED, &mut response);
                response.push(b'\n');
                return Ok(Some(Incoming::Forwarding { response }));
            }
            self.is_greeted = true;
            let selected = [Features::EXTENDED, Features::SHARING, Features::CHECKPOINTS, Features::JOBS]
                .into_iter()
                .filter(|&mask| selects(mask))
                .reduce(Features::union);
            if let Some(selected) = selected {
                let is_restricted = offered.contains(Features::RESTRICTED);
                let mask = if is_restricted { selected.union(Features::RESTRICTED) } else { selected };
                extended::encode_selection(mask, &mut response);
                self.extended = Some(extended::Decoder::with_features(selected));
            }
            response.push(b'\n');
            let selected = selected.unwrap_or_default();
            return Ok(Some(Incoming::Greeting { response, offered, selected }));
        }
        if let Some(frames) = &mut self.extended {
            return Ok(frames.next(input)?.map(extended::Reply::parse).transpose()?.map(Incoming::Extended));
        }
        let Some(frame) = self.frames.next(input)? else { return Ok(None) };
        match Reply::parse(frame) {
            Ok(reply) => Ok(Some(Incoming::Reply(reply))),
            Err(error) => match Reply::grant_of(frame) {
                Some((token, owner)) => {
                    Ok(Some(Incoming::MalformedGrant { token, owner, error: error.into() }))
                }
                None => Err(error.into()),
            },
        }
    }
}

/// Parses the error that a follower sends in place of the leader's challenge (`XP-2`).
fn forwarding_error(line: &[u8]) -> Option<Reason> {
    match line {
        b"Eauth_failed" => Some(Reason::AuthFailed),
        b"Eno_leader" => Some(Reason::NoLeader),
        _ => None,
    }
}

/// Appends the encoding of `request` to `out`.
pub(super) fn encode(request: &Request<'_>, out: &mut Vec<u8>) {
    request.encode(out);
}
