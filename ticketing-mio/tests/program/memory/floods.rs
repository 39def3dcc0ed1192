//! Floods of the largest items. Each runs until the server refuses it, and returns the number admitted.

use std::assert_matches;
use std::io::Write as _;
use std::iter::repeat_with;
use std::thread;
use std::time::Duration;

use ticketing_proto::lock::MAX_FINISHED;
use ticketing_proto::sharing::Version;
use ticketing_proto::wire::extended::{Reason, Reply};
use ticketing_test_support::messages;

use super::peer::{Holder, Peer, fresh, long_key};

pub(crate) type Flood = fn(&mut Peer) -> usize;

const BATCH: usize = 100;
/// More than the memory has room for, of any item.
const MAX_BATCHES: usize = 10_000;

/// Calls `batch` with fresh numbers until it returns that the server refused some.
fn until_refused(mut batch: impl FnMut(&[u64]) -> bool) -> usize {
    let refused = (0..MAX_BATCHES).find(|_| batch(&Vec::from_iter(repeat_with(fresh).take(BATCH))));
    BATCH * refused.expect("the server refuses the flood")
}

/// Sends `request` for each number, awaits `replies` for each, and returns whether any was a refusal.
fn is_refused(
    peer: &mut Peer,
    numbers: &[u64],
    replies: usize,
    request: impl Fn(&Peer, u64) -> Vec<u8>,
) -> bool {
    let requests: Vec<_> = numbers.iter().flat_map(|&number| request(peer, number)).collect();
    let mut is_any = false;
    peer.call(&requests, replies * numbers.len(), |reply| is_any |= is_refusal(reply));
    is_any
}

fn is_refusal(reply: Reply<'_>) -> bool {
    match reply {
        Reply::Error { reason: Reason::Throttled | Reason::TooManyCheckpoints, .. } => true,
        Reply::Error { reason, .. } => panic!("unexpected error {reason:?}"),
        _ => matches!(reply, Reply::Busy { .. } | Reply::Unknown { .. }),
    }
}

/// A shared key with one hold costs more than any other lock.
pub(crate) fn locks(peer: &mut Peer) -> usize {
    until_refused(|numbers| is_refused(peer, numbers, 1, |peer, it| peer.acquire(it, &long_key(it), 2, 0)))
}

/// Acquires up to `count` locks with short keys and no label, until one is refused. Returns their releases.
pub(crate) fn small_locks(peer: &mut Peer, count: usize) -> Vec<Vec<u8>> {
    let key = |number| format!("order:{number:010}");
    let mut releases = Vec::new();
    let mut is_any = false;
    while releases.len() < count && !is_any {
        let acquire = |number| peer.acquire_labeled(number, &key(number), 1, 0, "");
        let acquires = Vec::from_iter(repeat_with(fresh).take(BATCH).flat_map(acquire));
        peer.call(&acquires, BATCH, |reply| {
            is_any |= is_refusal(reply);
            if let Reply::Acquired { id, token, .. } = reply {
                releases.push(messages::release(id, token.value(), &key(id)));
            }
        });
    }
    releases
}

pub(crate) fn release(peer: &mut Peer, releases: &[Vec<u8>]) {
    for batch in releases.chunks(BATCH) {
        peer.call(&batch.concat(), batch.len(), |reply| assert_matches!(reply, Reply::Released { .. }));
    }
}

/// Connects until the server refuses.
pub(crate) fn idle_connections(address: &str) -> Vec<Peer> {
    const DEFAULT_LIMIT: usize = 10_000;
    repeat_with(|| Peer::connect(address)).take(DEFAULT_LIMIT).map_while(|it| it).collect()
}

pub(crate) fn waiters(peer: &mut Peer) -> usize {
    let keys = Holder::keys();
    until_refused(|numbers| is_refused(peer, numbers, 1, |peer, it| peer.acquire(it, &keys, 1, 600)))
}

pub(crate) fn watchers(peer: &mut Peer) -> usize {
    let watch = |_: &Peer, number| messages::query(number, &long_key(number), Some(Version::default()), 600);
    until_refused(|numbers| is_refused(peer, numbers, 0, watch))
}

/// Continues after the first refusal, because the ids of throttled cancels fill a second table.
pub(crate) fn cancels(peer: &mut Peer) -> usize {
    let admitted = cancels_until_throttled(peer);
    for _ in 0..MAX_FINISHED.div_ceil(BATCH) {
        cancels_until_throttled(peer);
    }
    admitted
}

pub(crate) fn cancels_until_throttled(peer: &mut Peer) -> usize {
    until_refused(|numbers| is_refused(peer, numbers, 1, |_, it| messages::cancel(it, it)))
}

/// The cancel of a hold is never throttled, so this reaches the limit on finished ids.
pub(crate) fn cancelled_holds(peer: &mut Peer) -> usize {
    let pair =
        |peer: &Peer, it| [peer.acquire(it, "cancelled", 1, 0), messages::cancel(fresh(), it)].concat();
    until_refused(|numbers| is_refused(peer, numbers, 2, pair))
}

pub(crate) fn checkpoints(peer: &mut Peer) -> usize {
    until_refused(|numbers| {
        let acquires: Vec<_> = numbers.iter().flat_map(|&it| peer.acquire(it, &long_key(it), 1, 0)).collect();
        let mut requests = Vec::new();
        let mut held = 0;
        let mut is_any = false;
        peer.call(&acquires, BATCH, |reply| {
            is_any |= is_refusal(reply);
            if let Reply::Acquired { id, token, .. } = reply {
                requests.extend(messages::advance(id, id, token.value(), &long_key(id), 1));
                requests.extend(messages::release(fresh(), token.value(), &long_key(id)));
                held += 1;
            }
        });
        peer.call(&requests, 2 * held, |reply| is_any |= is_refusal(reply));
        is_any
    })
}

/// Connects until the server refuses, and sends on each connection until the server stops reading. Half of them ask
/// for the shortest replies, which need the most bookkeeping, and half for long ones.
pub(crate) fn slow_readers(address: &str) -> Vec<Peer> {
    let mut peers = idle_connections(address);
    let requests = [messages::ping(1), messages::query(1, &long_key(u64::MAX - 1), None, 0)];
    thread::scope(|scope| {
        for (Peer { stream, .. }, request) in peers.iter_mut().zip(requests.iter().cycle()) {
            scope.spawn(move || {
                stream.set_write_timeout(Some(Duration::from_secs(2))).expect("TCP");
                let requests = request.repeat(1000);
                let is_blocked = (0..MAX_BATCHES).any(|_| stream.write_all(&requests).is_err());
                assert!(is_blocked, "the server stops reading");
            });
        }
    });
    peers
}
