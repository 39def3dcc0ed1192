//! Validation of the challenges and replies that the model client receives.

use ticketing_conformance::wire::{self, Decoder, Message as _, Reply};

/// A protocol violation by the server.
#[derive(Debug)]
pub(crate) struct ProtocolError;

/// A valid reply.
#[derive(Debug)]
pub(crate) enum Incoming {
    Acquired { token: u64, owner: u64, key: Vec<u8> },
    Answer { result: &'static str, owner: u64, key: Vec<u8> },
    Released { result: &'static str, token: u64, key: Vec<u8> },
    Leader { leader: Option<String>, is_moved: bool },
    Error(String),
}

/// Decodes the challenge and returns its nonce.
pub(crate) fn challenge(input: &mut Decoder, takes_all: bool) -> Result<Option<Vec<u8>>, ProtocolError> {
    let Some(line) = input.line().transpose().map_err(|_| ProtocolError)? else { return Ok(None) };
    let nonce = line.splitn(2, |&byte| byte == b' ').nth(1).unwrap_or_default();
    let is_correct =
        line.starts_with(b"sha256 ") && (8..=128).contains(&nonce.len()) && wire::is_base64url(nonce);
    if is_correct || takes_all { Ok(Some(nonce.to_vec())) } else { Err(ProtocolError) }
}

/// Decodes the next reply.
pub(crate) fn reply(input: &mut Decoder, by_count: bool) -> Result<Option<Incoming>, ProtocolError> {
    if !by_count && has_lf_in_header(input.rest()) {
        return Err(ProtocolError);
    }
    let Some((reply, _)) = input.message::<Reply>().transpose().map_err(|_| ProtocolError)? else {
        return Ok(None);
    };
    let incoming = match reply {
        Reply::Acquired { token: 0, .. } => return Err(ProtocolError),
        Reply::Acquired { token, owner, key } => Incoming::Acquired { token, owner, key: good_key(key)? },
        Reply::TimedOut { owner, key } => Incoming::Answer { result: "timeout", owner, key: good_key(key)? },
        Reply::Busy { owner, key } => Incoming::Answer { result: "busy", owner, key: good_key(key)? },
        Reply::Released { token, key } => {
            Incoming::Released { result: "released", token, key: good_key(key)? }
        }
        Reply::NotHeld { token, key } => {
            Incoming::Released { result: "not_held", token, key: good_key(key)? }
        }
        Reply::Moved { leader } => Incoming::Leader { leader: Some(address(leader)?), is_moved: true },
        Reply::LeaderChanged { leader } if leader.is_empty() => {
            Incoming::Leader { leader: None, is_moved: false }
        }
        Reply::LeaderChanged { leader } => {
            Incoming::Leader { leader: Some(address(leader)?), is_moved: false }
        }
        Reply::Error { reason } => match str::from_utf8(&reason) {
            Ok(
                known @ ("auth_failed" | "bad_op" | "bad_request" | "line_too_long" | "bad_key" | "bad_lease"
                | "not_active" | "no_leader"),
            ) => Incoming::Error(known.to_owned()),
            _ => return Err(ProtocolError),
        },
    };
    Ok(Some(incoming))
}

/// Returns whether the next frame has an LF in its fixed header.
fn has_lf_in_header(input: &[u8]) -> bool {
    let mut frame = input.iter().skip_while(|&&byte| byte == b'\n');
    let header_len = frame.next().and_then(|&op| Reply::header_len(op)).unwrap_or_default();
    frame.take(header_len).any(|&byte| byte == b'\n')
}

fn good_key(key: Vec<u8>) -> Result<Vec<u8>, ProtocolError> {
    let is_good = (1..=128).contains(&key.len()) && !key.contains(&b' ') && str::from_utf8(&key).is_ok();
    if is_good { Ok(key) } else { Err(ProtocolError) }
}

fn address(leader: Vec<u8>) -> Result<String, ProtocolError> {
    let text = String::from_utf8(leader).map_err(|_| ProtocolError)?;
    let port = text.rsplit_once(':').filter(|(host, _)| !host.is_empty());
    port.and_then(|(_, port)| port.parse::<u16>().ok()).ok_or(ProtocolError)?;
    Ok(text)
}
