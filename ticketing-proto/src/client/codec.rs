//! Bytes and messages: how what a server sends is cut and understood, the handshake, and how requests are written.

use alloc::vec::Vec;

use super::error::ProtocolError;
use super::frame_id::FrameId;
use crate::id::{Owner, Token};
use crate::wire::auth::{BadChallenge, LineDecoder, Secret, parse_challenge, respond};
use crate::wire::extended::{self, Features};
use crate::wire::{Decoder, FromServer, Reply, Request};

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

/// What a server sent.
#[derive(Debug)]
pub(super) enum Incoming<'a> {
    /// The first thing that comes, and only that. This is what goes out before any request.
    Greeting {
        response: Vec<u8>,
        is_extended: bool,
    },
    Reply(Reply<'a>),
    Extended(extended::Reply<'a>),
    /// An `A` whose key is none, with what is known of it nevertheless (`CA-13`).
    MalformedGrant {
        token: Token,
        owner: Owner,
        error: ProtocolError,
    },
}

/// Cuts what a server sends, however it was split on its way.
#[derive(Debug, Default)]
pub(super) struct Reader {
    is_greeted: bool,
    challenge: LineDecoder,
    frames: Decoder<FromServer>,
    allows_extension: bool,
    /// Replaces `frames` once the extension is selected.
    extended: Option<extended::Decoder<FromServer>>,
}

impl Reader {
    pub(super) fn new(allows_extension: bool) -> Self {
        Self { allows_extension, ..Self::default() }
    }

    /// Takes bytes from the front of `input`; `None` when all are taken.
    pub(super) fn next<'a, 'input: 'a>(
        &'a mut self,
        secret: &Secret,
        input: &mut &'input [u8],
    ) -> Result<Option<Incoming<'a>>, ProtocolError> {
        if !self.is_greeted {
            let Some(line) = self.challenge.next(input).map_err(|_| BadChallenge::TooLong)? else {
                return Ok(None);
            };
            self.is_greeted = true;
            let nonce = parse_challenge(line)?;
            let mut response = respond(secret, nonce).to_vec();
            let is_extended = self.allows_extension && extended::offered(nonce).contains(Features::EXTENDED);
            if is_extended {
                extended::encode_selection(Features::EXTENDED, &mut response);
                self.extended = Some(extended::Decoder::new());
            }
            response.push(b'\n');
            return Ok(Some(Incoming::Greeting { response, is_extended }));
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

/// Appends a request as it travels.
pub(super) fn encode(request: &Request<'_>, out: &mut Vec<u8>) {
    request.encode(out);
}
