//! Bytes and messages: how what a server sends is cut and understood, the handshake, and how requests are written.
//!
//! Nothing else of the client knows bytes, so another wire with its own handshake would stand beside this one. What
//! they share are the messages, [`Request`] and [`Reply`].

use alloc::vec::Vec;

use super::error::ProtocolError;
use crate::id::{Owner, Token};
use crate::wire::auth::{BadChallenge, LineDecoder, Secret, parse_challenge, respond};
use crate::wire::{Decoder, FromServer, Reply, Request};

/// A release with token 0. It matches no hold, so a leader replies `N` and changes nothing (`OP-5`).
pub(super) const PROBE: &[u8] = b"R\0\0\0\0\0\0\0\0probe\n";

/// What a server sent.
#[derive(Debug)]
pub(super) enum Incoming<'a> {
    /// The first thing that comes, and only that. This is what goes out before any request.
    Greeting {
        response: Vec<u8>,
    },
    Reply(Reply<'a>),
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
}

impl Reader {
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
            let mut response = respond(secret, parse_challenge(line)?).to_vec();
            response.push(b'\n');
            return Ok(Some(Incoming::Greeting { response }));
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
