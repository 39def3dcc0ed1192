//! The requests of `ping`. The extended protocol is preferred, because its errors name their cause.

use std::error::Error;
use std::io::Write as _;
use std::time::Duration;

use ticketing_proto::id::{Owner, RequestId};
use ticketing_proto::key::{KeyRef, Keys};
use ticketing_proto::label::Label;
use ticketing_proto::limits::{Lease, READ_BUFFER_LEN, Wait};
use ticketing_proto::wire::{self as base, FromServer, extended};

use super::response::Response;
use crate::connection::Connection;
use crate::connection::transport::StepTimeout;

/// The lease of the test lock, which limits how long it stays held if the release is lost.
pub(crate) const LEASE: Lease = Lease::from_secs(5).expect("a valid lease");

/// A decoded reply, or `None` for a notification or an incomplete frame.
type Parsed = Result<Option<Response>, Box<dyn Error>>;

pub(crate) fn acquire(
    wire: &mut Connection,
    key: KeyRef<'_>,
    lease: Lease,
    timeout: Duration,
) -> Result<Response, String> {
    let mut bytes = Vec::new();
    if !wire.offers_extension {
        base::Request::Acquire(base::Acquire { wait: Wait::NONE, lease, owner: Owner::FIRST, key })
            .encode(&mut bytes);
        return call(wire, &bytes, None, timeout);
    }
    let mut id = [0; 16];
    getrandom::fill(&mut id).map_err(|error| format!("cannot get random bytes from the OS: {error}"))?;
    id[0] |= 1;
    let request = RequestId::from_bytes(id).expect("one bit is set");
    let mut send = |stamp| {
        let keys = Keys::one(key);
        let label = Label::EMPTY;
        bytes.clear();
        extended::Acquire { id: 1, stamp, request, attempt: 0, wait: 0, lease, label, keys, position: None }
            .encode(&mut bytes);
        call(wire, &bytes, None, timeout)
    };
    match send(0)? {
        Response::Stale(stamp) => send(stamp),
        response => Ok(response),
    }
}

pub(crate) fn release(
    wire: &mut Connection,
    key: KeyRef<'_>,
    token: u64,
    timeout: Duration,
) -> Result<Response, String> {
    let mut bytes = Vec::new();
    match wire.offers_extension {
        true => extended::Request::Release { id: 2, token, key }.encode(&mut bytes),
        false => base::Request::Release(base::Release { token, key }).encode(&mut bytes),
    }
    call(wire, &bytes, Some(token), timeout)
}

/// Sends an encoded request and reads its reply. `released` is the request's token if it is a release.
fn call(
    wire: &mut Connection,
    request: &[u8],
    released: Option<u64>,
    timeout: Duration,
) -> Result<Response, String> {
    let mut base = base::Decoder::new();
    let mut extended = extended::Decoder::new();
    let mut deadline = StepTimeout::new(timeout);
    // Read even after a write error: the server may have sent a more useful reason before closing.
    let written = wire.stream.write_all(request);
    loop {
        let pending = std::mem::take(&mut wire.pending);
        let mut input = pending.as_slice();
        while !input.is_empty() {
            let parsed = match wire.offers_extension {
                true => parse_extended(&mut extended, &mut input),
                false => parse_base(&mut base, &mut input, released),
            };
            if let Some(response) = parsed.map_err(|error| error.to_string())? {
                wire.pending = input.to_vec();
                return Ok(response);
            }
        }
        let mut buffer = [0; READ_BUFFER_LEN];
        let len = wire.read(&mut buffer, &mut deadline).map_err(|why| match &written {
            Ok(()) => why,
            Err(error) => error.to_string(),
        })?;
        wire.pending.extend_from_slice(buffer.get(..len).unwrap_or_default());
    }
}

fn parse_base(decoder: &mut base::Decoder<FromServer>, input: &mut &[u8], released: Option<u64>) -> Parsed {
    use base::{Reason, Reply};
    let Some(frame) = decoder.next(input)? else { return Ok(None) };
    Ok(Some(match Reply::parse(frame)? {
        Reply::LeaderChanged { .. } => return Ok(None),
        Reply::Acquired { token, .. } => Response::Granted(token.value()),
        Reply::Released { token, .. } if released == Some(token) => Response::Released,
        Reply::Released { .. } => Response::Mismatch,
        Reply::Moved { leader } => Response::Moved(leader.to_owned()),
        Reply::TimedOut { .. } => Response::Held,
        Reply::Busy { .. } => Response::Refused,
        Reply::NotHeld { .. } => Response::NotHeld,
        Reply::Error(Reason::AuthFailed) => Response::WrongSecret,
        Reply::Error(Reason::NotActive) => Response::NotActive,
        Reply::Error(Reason::NoLeader) => Response::NoLeader,
        Reply::Error(reason) => Response::Error(reason.to_string()),
    }))
}

fn parse_extended(decoder: &mut extended::Decoder<FromServer>, input: &mut &[u8]) -> Parsed {
    use extended::{Malformed, Reason, Reply};
    let frame = match decoder.next(input) {
        Err(Malformed::HandshakeRefused) => return Ok(Some(Response::HandshakeRefused)),
        frame => frame?,
    };
    let Some(frame) = frame else { return Ok(None) };
    Ok(Some(match Reply::parse(frame)? {
        Reply::LeaderChanged { .. } | Reply::Queued { .. } => return Ok(None),
        Reply::Acquired { token, .. } => Response::Granted(token.value()),
        Reply::Released { .. } => Response::Released,
        Reply::Moved { leader, .. } => Response::Moved(leader.to_owned()),
        Reply::Stale { stamp, .. } => Response::Stale(stamp),
        Reply::TimedOut { .. } => Response::Held,
        Reply::Busy { .. } => Response::Busy,
        Reply::NotHeld { .. } | Reply::Finished { .. } => Response::NotHeld,
        Reply::Unknown { .. } => {
            return Err("the outcome is unknown, because the leader has changed".into());
        }
        Reply::Error { reason: Reason::AuthFailed, .. } => Response::WrongSecret,
        Reply::Error { reason: Reason::Forbidden, .. } => Response::Forbidden,
        Reply::Error { reason: Reason::StorageFailed, .. } => Response::StorageFailed,
        Reply::Error { reason: Reason::NotActive, .. } => Response::NotActive,
        Reply::Error { reason: Reason::NoLeader, .. } => Response::NoLeader,
        Reply::Error { reason: Reason::TooManyConnections, .. } => Response::TooManyConnections,
        Reply::Error { reason, .. } => Response::Error(reason.to_string()),
        _ => Response::Mismatch,
    }))
}
