//! The requests of `ping` in the base protocol.

use std::time::Duration;

use ticketing_proto::id::Owner;
use ticketing_proto::key::Key;
use ticketing_proto::limits::Wait;
use ticketing_proto::wire::{Acquire, Decoder, FromServer, Reason, Release, Reply, Request};

use super::{LEASE, Response};
use crate::connection::Connection;

pub(super) fn acquire(wire: &mut Connection, key: &Key, timeout: Duration) -> Result<Response, String> {
    let acquire = Acquire { wait: Wait::NONE, lease: LEASE, owner: Owner::FIRST, key: key.as_key_ref() };
    call(wire, &Request::Acquire(acquire), timeout)
}

pub(super) fn release(
    wire: &mut Connection,
    key: &Key,
    token: u64,
    timeout: Duration,
) -> Result<Response, String> {
    call(wire, &Request::Release(Release { token, key: key.as_key_ref() }), timeout)
}

fn call(wire: &mut Connection, request: &Request<'_>, timeout: Duration) -> Result<Response, String> {
    let (mut bytes, mut decoder) = (Vec::new(), Decoder::<FromServer>::new());
    request.encode(&mut bytes);
    wire.exchange(&bytes, timeout, |input| {
        let Some(frame) = decoder.next(input).map_err(|error| error.to_string())? else { return Ok(None) };
        Ok(Some(match Reply::parse(frame).map_err(|error| error.to_string())? {
            Reply::LeaderChanged { .. } => return Ok(None),
            Reply::Acquired { token, .. } => Response::Granted(token.value()),
            Reply::Released { token, .. } if matches!(request, Request::Release(it) if it.token == token) => {
                Response::Released
            }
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
    })
}
