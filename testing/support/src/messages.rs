//! Builds extended requests, and prints replies in the notation of `conformance/vectors/extension.txt`.

use ticketing_proto::checkpoint::{Checkpoint, Failure, Report};
use ticketing_proto::id::{RequestId, Token};
use ticketing_proto::key::{KeyRef, Keys};
use ticketing_proto::label::Label;
use ticketing_proto::limits::Lease;
use ticketing_proto::sharing::{Holder, Limit, Version};
use ticketing_proto::wire::FromServer;
use ticketing_proto::wire::extended::{Acquire, Decoder, Features, Reply, Request};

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
pub fn acquire(id: u64, request: u64, keys: &str) -> Vec<u8> {
    acquire_with(id, request, keys, |_| {})
}

pub fn acquire_with(id: u64, request: u64, keys: &str, edit: impl FnOnce(&mut Acquire<'_>)) -> Vec<u8> {
    encoded(&Request::Acquire(copy(id, request, keys, edit)))
}

/// Like [`acquire_with`], for the frame with a limit.
pub fn acquire_limited(
    id: u64,
    request: u64,
    keys: &str,
    limit: u16,
    edit: impl FnOnce(&mut Acquire<'_>),
) -> Vec<u8> {
    let (acquire, limit) = (copy(id, request, keys, edit), Limit::new(limit).unwrap());
    encoded(&Request::AcquireLimited { acquire, limit })
}

fn copy(id: u64, request: u64, keys: &str, edit: impl FnOnce(&mut Acquire<'_>)) -> Acquire<'_> {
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
    acquire
}

pub fn resume(id: u64, request: u64, keys: &str) -> Vec<u8> {
    acquire_with(id, request, keys, |copy| copy.attempt = 1)
}

pub fn release(id: u64, token: u64, name: &str) -> Vec<u8> {
    encoded(&Request::Release { id, token, key: key(name) })
}

pub fn renew(id: u64, request: u64, token: u64, name: &str) -> Vec<u8> {
    encoded(&Request::Renew {
        id,
        request: request_id(request),
        token,
        lease: Lease::DEFAULT,
        key: key(name),
    })
}

/// Encodes an advance whose time is ten times its number.
pub fn advance(id: u64, request: u64, token: u64, name: &str, number: u64) -> Vec<u8> {
    let (request, time) = (request_id(request), number.saturating_mul(10));
    encoded(&Request::Advance { id, request, token, number, time, key: key(name) })
}

pub fn report(id: u64, request: u64, token: u64, name: &str, report: Report) -> Vec<u8> {
    encoded(&Request::Report { id, request: request_id(request), token, key: key(name), report })
}

pub fn cancel(id: u64, request: u64) -> Vec<u8> {
    encoded(&Request::Cancel { id, request: request_id(request) })
}

pub fn withdraw(id: u64, request: u64, acquire: u64, token: u64) -> Vec<u8> {
    encoded(&Request::Withdraw { id, request: request_id(request), acquire, token: Token::new(token) })
}

pub fn ping(id: u64) -> Vec<u8> {
    encoded(&Request::Ping { id })
}

pub fn query(id: u64, name: &str, version: Option<Version>, wait: u16) -> Vec<u8> {
    encoded(&Request::Query { id, wait, key: key(name), version })
}

pub fn stop(id: u64, query: u64) -> Vec<u8> {
    encoded(&Request::Stop { id, query })
}

/// Describes a sequence of complete replies, without the opaque positions.
pub fn replies(mut bytes: &[u8]) -> Vec<String> {
    let features = Features::SHARING.union(Features::JOBS);
    let (mut decoder, mut replies) = (Decoder::<FromServer>::with_features(features), Vec::new());
    while let Some(frame) = decoder.next(&mut bytes).unwrap() {
        replies.push(match Reply::parse(frame).unwrap() {
            Reply::Queued { id, .. } => format!("queued id={id}"),
            reply => describe(reply),
        });
    }
    decoder.finish().unwrap();
    replies
}

pub fn describe(reply: Reply<'_>) -> String {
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
        Reply::AcquiredSlot { id, token, queued_ms, slot } => {
            format!("acquired_slot id={id} token={token} queued_ms={queued_ms} slot={slot}")
        }
        Reply::Blocked { id, blocker } => {
            let blocker = blocker.decode();
            let (key, holder) = (hex(blocker.key.as_bytes()), holders(blocker.holder.as_slice()));
            let (holds, waiters, reserved) =
                (blocker.holder_count, blocker.waiting, u8::from(blocker.reserved));
            format!(
                "blocked id={id} key={key} holds={holds} waiters={waiters} reserved={reserved} holder={holder}"
            )
        }
        Reply::Holders { id, state } => {
            let state = state.decode();
            let needs = Vec::from_iter(state.needs.iter().map(|key| hex(key.as_bytes()))).join(",");
            let (version, holds, waiters) = (state.version, state.holder_count, state.waiting);
            format!(
                "holders id={id} version={version} holds={holds} waiters={waiters} needs={needs} holders={}",
                holders(&state.holders)
            )
        }
        Reply::Checkpoint { id, number, token, time, label } => {
            let (token, label) = (token.map_or(0, Token::value), hex(label.as_bytes()));
            format!("checkpoint id={id} number={number} token={token} time={time} label={label}")
        }
        Reply::Job { id, checkpoint } => format!("job id={id} {}", job(&checkpoint.decode())),
        other => panic!("no notation for {other:?}"),
    }
}

fn job(checkpoint: &Checkpoint) -> String {
    let Checkpoint { number, token, time, label, due, is_started, failure, .. } = checkpoint;
    let failures =
        failure.as_deref().map_or("0".to_owned(), |Failure { count, token, time, label, reason, .. }| {
            format!(
                "{count} failure_token={} failure_time={time} failure_label={} failure_reason={}",
                token.map_or(0, Token::value),
                hex(label.as_bytes()),
                hex(reason.as_bytes())
            )
        });
    format!(
        "number={number} token={} time={time} label={} due={due} last_success={} started={} failures={failures}",
        token.map_or(0, Token::value),
        hex(label.as_bytes()),
        checkpoint.last_success(),
        u8::from(*is_started)
    )
}

fn holders(holders: &[Holder]) -> String {
    let describe = |Holder { token, slot, limit, age, renews, label, .. }: &Holder| {
        format!("{token}/{slot}/{limit}/{}/{}/{}", age.as_millis(), u8::from(*renews), hex(label.as_bytes()))
    };
    Vec::from_iter(holders.iter().map(describe)).join(",")
}

fn hex(bytes: &[u8]) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}
