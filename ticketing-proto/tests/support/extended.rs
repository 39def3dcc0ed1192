//! Builds extended requests, and prints replies in the notation of `conformance/vectors/extension.txt`.

use ticketing_proto::id::{RequestId, Token};
use ticketing_proto::key::{KeyRef, Keys};
use ticketing_proto::label::Label;
use ticketing_proto::limits::Lease;
use ticketing_proto::wire::FromServer;
use ticketing_proto::wire::extended::{Acquire, Decoder, Reply, Request};

fn request_id(number: u64) -> RequestId {
    RequestId::from_bytes(u128::from(number).to_be_bytes()).unwrap()
}

fn key(text: &str) -> KeyRef<'_> {
    KeyRef::new(text.as_bytes()).unwrap()
}

fn encoded(request: &Request<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.encode(&mut bytes);
    bytes
}

/// Encodes a first copy with a wait of 60 s and a lease of 30 s. `keys` is comma-separated.
pub(crate) fn acquire(id: u64, request: u64, keys: &str) -> Vec<u8> {
    acquire_with(id, request, keys, |_| {})
}

pub(crate) fn acquire_with(
    id: u64,
    request: u64,
    keys: &str,
    edit: impl FnOnce(&mut Acquire<'_>),
) -> Vec<u8> {
    let mut acquire = Acquire {
        id,
        stamp: 0,
        request: request_id(request),
        attempt: 0,
        wait: 60,
        lease: Lease::DEFAULT,
        label: Label::EMPTY,
        keys: Keys::set(keys.split(',').map(key).collect()).unwrap(),
        position: None,
    };
    edit(&mut acquire);
    encoded(&Request::Acquire(acquire))
}

pub(crate) fn resume(id: u64, request: u64, keys: &str) -> Vec<u8> {
    acquire_with(id, request, keys, |copy| copy.attempt = 1)
}

pub(crate) fn release(id: u64, token: u64, name: &str) -> Vec<u8> {
    encoded(&Request::Release { id, token, key: key(name) })
}

pub(crate) fn renew(id: u64, request: u64, token: u64, name: &str) -> Vec<u8> {
    encoded(&Request::Renew {
        id,
        request: request_id(request),
        token,
        lease: Lease::DEFAULT,
        key: key(name),
    })
}

pub(crate) fn cancel(id: u64, request: u64) -> Vec<u8> {
    encoded(&Request::Cancel { id, request: request_id(request) })
}

pub(crate) fn withdraw(id: u64, request: u64, acquire: u64, token: u64) -> Vec<u8> {
    encoded(&Request::Withdraw { id, request: request_id(request), acquire, token: Token::new(token) })
}

pub(crate) fn ping(id: u64) -> Vec<u8> {
    encoded(&Request::Ping { id })
}

/// Describes a sequence of complete replies, without the opaque positions.
pub(crate) fn replies(mut bytes: &[u8]) -> Vec<String> {
    let (mut decoder, mut replies) = (Decoder::<FromServer>::new(), Vec::new());
    while let Some(frame) = decoder.next(&mut bytes).unwrap() {
        replies.push(match Reply::parse(frame).unwrap() {
            Reply::Queued { id, .. } => format!("queued id={id}"),
            reply => describe(reply),
        });
    }
    decoder.finish().unwrap();
    replies
}

pub(crate) fn describe(reply: Reply<'_>) -> String {
    match reply {
        Reply::Acquired { id, token, queued_ms } => {
            format!("acquired id={id} token={token} queued_ms={queued_ms}")
        }
        Reply::Queued { id, position } => {
            format!("queued id={id} position={:016x}{:016x}", position.epoch, position.sequence)
        }
        Reply::TimedOut { id } => format!("timed_out id={id}"),
        Reply::Busy { id } => format!("busy id={id}"),
        Reply::Finished { id } => format!("finished id={id}"),
        Reply::Superseded { id } => format!("superseded id={id}"),
        Reply::Stale { id, stamp } => format!("stale id={id} stamp={stamp}"),
        Reply::Released { id } => format!("released id={id}"),
        Reply::Renewed { id } => format!("renewed id={id}"),
        Reply::NotHeld { id } => format!("not_held id={id}"),
        Reply::Cancelled { id, effect } => format!("cancelled id={id} effect={}", effect as u8),
        Reply::Pong { id } => format!("pong id={id}"),
        Reply::Unknown { id } => format!("unknown id={id}"),
        Reply::Moved { id, leader } => format!("moved id={id} leader={leader}"),
        Reply::Error { id, reason } => format!("error id={id} reason={reason}"),
        Reply::LeaderChanged { leader } => format!("leader_changed leader={}", leader.unwrap_or_default()),
        other => panic!("no notation for {other:?}"),
    }
}
