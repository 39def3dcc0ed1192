//! The requests of `ping` in the extended protocol, whose errors name their cause.

use std::time::Duration;

use ticketing_proto::id::RequestId;
use ticketing_proto::key::{Key, Keys};
use ticketing_proto::label::Label;
use ticketing_proto::wire::FromServer;
use ticketing_proto::wire::extended::{Acquire, Decoder, Reason, Reply, Request};

use super::{LEASE, Response};
use crate::connection::Connection;

pub(super) fn acquire(wire: &mut Connection, key: &Key, timeout: Duration) -> Result<Response, String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| format!("cannot get random bytes from the OS: {error}"))?;
    bytes[0] |= 1;
    let request = RequestId::from_bytes(bytes).expect("one bit is set");
    let copy = |stamp| {
        let (keys, label) = (Keys::one(key.as_key_ref()), Label::EMPTY);
        Request::Acquire(Acquire {
            id: 1,
            stamp,
            request,
            attempt: 0,
            wait: 0,
            lease: LEASE,
            label,
            keys,
            position: None,
        })
    };
    match call(wire, &copy(0), timeout)? {
        Response::Stale(stamp) => call(wire, &copy(stamp), timeout),
        answer => Ok(answer),
    }
}

pub(super) fn release(
    wire: &mut Connection,
    key: &Key,
    token: u64,
    timeout: Duration,
) -> Result<Response, String> {
    call(wire, &Request::Release { id: 2, token, key: key.as_key_ref() }, timeout)
}

fn call(wire: &mut Connection, request: &Request<'_>, timeout: Duration) -> Result<Response, String> {
    let (mut bytes, mut decoder) = (Vec::new(), Decoder::<FromServer>::new());
    request.encode(&mut bytes);
    wire.exchange(&bytes, timeout, |input| {
        let Some(frame) = decoder.next(input).map_err(|error| error.to_string())? else { return Ok(None) };
        Ok(Some(match Reply::parse(frame).map_err(|error| error.to_string())? {
            Reply::LeaderChanged { .. } | Reply::Queued { .. } => return Ok(None),
            Reply::Acquired { token, .. } => Response::Granted(token.value()),
            Reply::Released { .. } => Response::Released,
            Reply::Moved { leader, .. } => Response::Moved(leader.to_owned()),
            Reply::Stale { stamp, .. } => Response::Stale(stamp),
            Reply::TimedOut { .. } => Response::Held,
            Reply::Busy { .. } => Response::Busy,
            Reply::NotHeld { .. } | Reply::Finished { .. } => Response::NotHeld,
            Reply::Unknown { .. } => {
                return Err("the outcome is unknown, because the leader has changed".to_owned());
            }
            Reply::Error { reason: Reason::AuthFailed, .. } => Response::WrongSecret,
            Reply::Error { reason: Reason::Forbidden, .. } => Response::Forbidden,
            Reply::Error { reason: Reason::StorageFailed, .. } => Response::StorageFailed,
            Reply::Error { reason: Reason::NotActive, .. } => Response::NotActive,
            Reply::Error { reason: Reason::NoLeader, .. } => Response::NoLeader,
            Reply::Error { reason, .. } => Response::Error(reason.to_string()),
            _ => Response::Mismatch,
        }))
    })
}
