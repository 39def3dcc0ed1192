//! Validation of handshake lines and frames.

use std::str;

use ticketing_conformance::wire::{self, Message as _};

use super::connection::Request;
use super::{Config, SECRET};
use crate::fault::Fault;

/// Validates a challenge response. The error is the reason to send.
pub(super) fn line(config: Config, line: &[u8], nonce: &str) -> Result<(), &'static str> {
    let expected = wire::response(SECRET, nonce.as_bytes());
    if line.len() != 43 || !wire::is_base64url(line) {
        return match config.has(Fault::AcceptsTrailingBytes) && line.starts_with(expected.as_bytes()) {
            true => Ok(()),
            false => Err("bad_request"),
        };
    }
    let is_compared = |at: usize| match config.fault {
        Some(Fault::AcceptsSpareBits) => at < 42,
        Some(Fault::ComparesResponsesWithout(ignored)) => at != ignored,
        Some(Fault::AcceptsAnyResponse) => false,
        _ => true,
    };
    match line
        .iter()
        .zip(expected.bytes())
        .enumerate()
        .all(|(at, (&is, expected))| !is_compared(at) || is == expected)
    {
        true => Ok(()),
        false => Err("auth_failed"),
    }
}

/// Parses a complete frame without its LF. The error is the reason to send and whether it is fatal.
pub(super) fn frame(config: Config, frame: &[u8]) -> Result<Request, (&'static str, bool)> {
    let parts = frame.split_first().and_then(|(&op, rest)| {
        let (header, body) = rest.split_at_checked(wire::Request::header_len(op)?)?;
        Some(wire::Request::from_parts(op, header, body))
    });
    match parts.ok_or(("bad_request", true))? {
        wire::Request::Acquire { owner: 0, .. } if !config.has(Fault::AcceptsOwner0) => {
            Err(("bad_request", true))
        }
        wire::Request::Acquire { wait, lease, owner, key: body } => {
            if config.has(Fault::KeyBeforeLease) {
                key(config, &body, false)?;
            }
            let lease = if config.has(Fault::ClampsLeases) { lease.clamp(1, 250) } else { lease };
            if !(1..=250).contains(&lease) {
                return Err(("bad_lease", false));
            }
            Ok(Request::Acquire { wait, lease, owner, key: key(config, &body, false)? })
        }
        wire::Request::Release { token, key: body } => {
            Ok(Request::Release { token, key: key(config, &body, true)? })
        }
    }
}

fn key(config: Config, body: &[u8], is_release: bool) -> Result<Vec<u8>, (&'static str, bool)> {
    let text = str::from_utf8(body);
    let len = match (config.has(Fault::CountsCharacters), text) {
        (true, Ok(text)) => text.chars().count(),
        _ => body.len(),
    };
    let is_space_fine = is_release && config.has(Fault::AcceptsSpaceInRelease);
    let is_good = (1..=128).contains(&len)
        && (text.is_ok() || config.has(Fault::AcceptsAnyBytes))
        && (is_space_fine || !body.contains(&b' '));
    if !is_good {
        return Err(("bad_key", config.has(Fault::BadKeyCloses)));
    }
    Ok(match config.fault {
        Some(Fault::StripsCarriageReturn) => body.trim_suffix(b"\r").to_vec(),
        Some(Fault::FoldsCase) => body.to_ascii_lowercase(),
        Some(Fault::StopsAtNul) => body.split(|&byte| byte == 0).next().unwrap_or(body).to_vec(),
        _ => body.to_vec(),
    })
}
