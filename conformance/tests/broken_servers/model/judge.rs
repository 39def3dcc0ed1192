//! Validation of handshake lines and frames.

use std::str;

use ticketing_conformance::wire::{self, Message as _};

use super::connection::Request;
use super::{Rules, SECRET};
use crate::fault::Fault;

/// Validates a challenge response. The error is the reason to send.
pub(super) fn line(rules: Rules, line: &[u8], nonce: &str) -> Result<(), &'static str> {
    let right = wire::response(SECRET, nonce.as_bytes());
    if line.len() != 43 || !wire::is_base64url(line) {
        return match rules.has(Fault::ComparesLengthOnlyAtTheEnd) && line.starts_with(right.as_bytes()) {
            true => Ok(()),
            false => Err("bad_request"),
        };
    }
    let is_compared = |at: usize| match rules.fault {
        Some(Fault::AcceptsSpareBits) => at < 42,
        Some(Fault::ComparesResponsesWithout(ignored)) => at != ignored,
        Some(Fault::AcceptsAnyResponse) => false,
        _ => true,
    };
    match line.iter().zip(right.bytes()).enumerate().all(|(at, (&is, right))| !is_compared(at) || is == right)
    {
        true => Ok(()),
        false => Err("auth_failed"),
    }
}

/// Parses a complete frame without its LF. The error is the reason to send and whether it is fatal.
pub(super) fn frame(rules: Rules, frame: &[u8]) -> Result<Request, (&'static str, bool)> {
    let parts = frame.split_first().and_then(|(&op, rest)| {
        let (header, body) = rest.split_at_checked(wire::Request::header_len(op)?)?;
        Some(wire::Request::from_parts(op, header, body))
    });
    match parts.ok_or(("bad_request", true))? {
        wire::Request::Acquire { owner: 0, .. } if !rules.has(Fault::AcceptsOwner0) => {
            Err(("bad_request", true))
        }
        wire::Request::Acquire { wait, lease, owner, key: body } => {
            if rules.has(Fault::KeyBeforeLease) {
                key(rules, &body, false)?;
            }
            let lease = if rules.has(Fault::ClampsLeases) { lease.clamp(1, 250) } else { lease };
            if !(1..=250).contains(&lease) {
                return Err(("bad_lease", false));
            }
            Ok(Request::Acquire { wait, lease, owner, key: key(rules, &body, false)? })
        }
        wire::Request::Release { token, key: body } => {
            Ok(Request::Release { token, key: key(rules, &body, true)? })
        }
    }
}

fn key(rules: Rules, body: &[u8], is_release: bool) -> Result<Vec<u8>, (&'static str, bool)> {
    let text = str::from_utf8(body);
    let len = match (rules.has(Fault::CountsCharacters), text) {
        (true, Ok(text)) => text.chars().count(),
        _ => body.len(),
    };
    let is_space_fine = is_release && rules.has(Fault::AcceptsSpaceInRelease);
    let is_good = (1..=128).contains(&len)
        && (text.is_ok() || rules.has(Fault::AcceptsAnyBytes))
        && (is_space_fine || !body.contains(&b' '));
    if !is_good {
        return Err(("bad_key", rules.has(Fault::BadKeyCloses)));
    }
    Ok(match rules.fault {
        Some(Fault::StripsCarriageReturn) => body.strip_suffix(b"\r").unwrap_or(body).to_vec(),
        Some(Fault::FoldsCase) => body.to_ascii_lowercase(),
        Some(Fault::StopsAtNul) => body.split(|&byte| byte == 0).next().unwrap_or(body).to_vec(),
        _ => body.to_vec(),
    })
}
