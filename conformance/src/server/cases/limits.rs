//! Admission limits. These cases need the server's configured limits and exclusive use of the server.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::super::context::CaseContext;
use super::super::extended::Acquire;
use super::super::peer::{Peer, Received};
use crate::case::{Case, Stop, Verdict, expect_eq};
use crate::feature::Feature;
use crate::wire::{self, Reply, extended};

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "limits/keys",
        &["AD-1", "AD-2", "OP-10"],
        "New keys get `B` from 90% of the key limit until usage drops below 75%. Meanwhile, acquires of \
         held keys still queue or get `T`, and releases get `R`.",
        keys,
    )
    .alone(),
    Case::new(
        "limits/expired-keys-do-not-count",
        &["AD-1", "EX-2"],
        "Expired holds do not count toward the key limit, even before a sweep, so admission resumes \
         automatically.",
        expired_keys_do_not_count,
    )
    .alone(),
    Case::new(
        "limits/extended-acquires",
        &["AD-1", "AD-2", "XA-4"],
        "At the key limit, an extended acquire gets `B`, which finishes its request id. Holds can still \
         be renewed, resumed and cancelled.",
        extended_acquires,
    )
    .alone(),
    Case::new(
        "limits/shared-holds",
        &["SH-4", "SH-7", "WA-7"],
        "The key limit counts every hold of a shared key, and does not apply to queries.",
        shared_holds,
    )
    .alone(),
    Case::new(
        "limits/waiters",
        &["AD-1", "OP-10"],
        "New waiters get `B` from 90% of the waiter limit until usage drops below 75%. Free keys are still \
         granted.",
        waiters,
    )
    .alone(),
    Case::new(
        "limits/in-flight",
        &["AD-1", "AD-2", "OP-10"],
        "All acquires, even of a held key with wait 0, get `B` from 90% of the in-flight limit until usage \
         drops below 75%. Releases are still answered.",
        in_flight,
    )
    .alone(),
    Case::new(
        "limits/waiters-of-one-key",
        &["AD-3"],
        "An acquire gets `B` if its key's queue is full. Each departing waiter frees exactly one slot.",
        waiters_of_one_key,
    )
    .alone(),
    Case::new(
        "limits/in-flight-on-one-connection",
        &["AD-4"],
        "An acquire over the per-connection in-flight limit gets `B`. Other connections are unaffected.",
        in_flight_on_one_connection,
    )
    .alone(),
    Case::new(
        "limits/connections",
        &["AD-4"],
        "A connection over the limit is closed immediately after accept, or restricted. A disconnect frees \
         a slot.",
        connections,
    )
    .alone(),
    Case::new(
        "limits/unauthenticated",
        &["AU-8", "TR-7"],
        "A connection over the unauthenticated limit is closed immediately after accept. Authenticating \
         frees a slot.",
        unauthenticated,
    )
    .alone(),
];

fn require_limit(limit: Option<u32>, name: &str) -> Result<u32, Stop> {
    limit.ok_or_else(|| Stop::not_run(format!("requires --limits {name}=N")))
}

/// Returns the lowest usage at which the server stops admitting requests (90%).
const fn high_watermark(limit: u32) -> u32 {
    (limit * 9).div_ceil(10)
}

/// Returns the highest usage at which the server resumes admitting requests (below 75%).
const fn low_watermark(limit: u32) -> u32 {
    (limit * 3).div_ceil(4) - 1
}

fn busy(owner: u64, key: &[u8]) -> Reply {
    Reply::Busy { owner, key: key.to_vec() }
}

/// Checks that an acquire gets `B`. Releases an unexpected grant, so that it does not affect later cases.
fn expect_busy(peer: &mut Peer, wait: u8, owner: u64, key: &[u8]) -> Verdict {
    peer.acquire(wait, 20, owner, key)?;
    let expected = busy(owner, key);
    match peer.recv(&expected.to_string())? {
        Received::Reply(reply) if reply == expected => Ok(()),
        Received::Reply(granted @ Reply::Acquired { token, .. }) => {
            peer.unlock(token, key)?;
            Err(Stop::failed(granted.to_string(), expected.to_string()))
        }
        other => Err(Stop::failed(other.to_string(), expected.to_string())),
    }
}

/// Acquires a free key, retrying on `B` within the tolerance. A client can receive a reply just before the
/// server frees its in-flight slot.
fn lock_with_retry(context: &CaseContext, peer: &mut Peer, owner: u64, key: &[u8]) -> Result<u64, Stop> {
    const EXPECTED: &str = "A, because capacity is available again";
    let start = Instant::now();
    loop {
        peer.acquire(0, 20, owner, key)?;
        match peer.recv(EXPECTED)? {
            Received::Reply(Reply::Acquired { token, owner: echoed, key: name })
                if echoed == owner && name == key =>
            {
                return Ok(token);
            }
            Received::Reply(reply)
                if reply == busy(owner, key) && start.elapsed() < context.settings().tolerance =>
            {
                sleep(Duration::from_millis(20));
            }
            other => return Err(Stop::failed(other.to_string(), EXPECTED)),
        }
    }
}

/// A connection that holds keys and releases them on drop, to free capacity for later cases.
struct Holder {
    peer: Peer,
    held: Vec<(u64, Vec<u8>)>,
}

impl Holder {
    /// Acquires `count` keys, all of which must be granted.
    fn acquire(context: &mut CaseContext, count: u32, lease: u8) -> Result<Self, Stop> {
        let mut holder = Self { peer: context.peer()?, held: Vec::new() };
        holder.acquire_more(context, count, lease)?;
        Ok(holder)
    }

    fn acquire_more(&mut self, context: &CaseContext, count: u32, lease: u8) -> Verdict {
        for _ in 0..count {
            let key = context.key(&format!("held-{}", self.held.len()));
            let token = self.peer.lock(lease, 1, &key)?;
            self.held.push((token, key));
        }
        Ok(())
    }

    fn key(&self, index: usize) -> Vec<u8> {
        self.held[index].1.clone()
    }

    /// Releases the oldest hold.
    fn unlock(&mut self) -> Verdict {
        let (token, key) = self.held.remove(0);
        self.peer.unlock(token, &key)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let frames: Vec<u8> = self.held.iter().flat_map(|(token, key)| wire::release(*token, key)).collect();
        // If the connection is broken, the case has already failed.
        _ = self.peer.send(&frames);
        _ = self.peer.half_close();
        _ = self.peer.expect_closed_after_replies();
    }
}

/// R06, R11
fn keys(context: &mut CaseContext) -> Verdict {
    let limit = require_limit(context.settings().limits.keys, "keys")?;
    let mut holder = Holder::acquire(context, high_watermark(limit), 120)?;
    let mut other = context.peer()?;
    let new = context.key("new");
    let taken = holder.key(0);
    expect_busy(&mut other, 0, 2, &new)?;
    expect_busy(&mut other, 60, 2, &new)?;
    other.acquire(0, 20, 3, &taken)?;
    other.expect(&Reply::TimedOut { owner: 3, key: taken.clone() })?;
    other.acquire(60, 20, 4, &taken)?;
    other.sentinel(&context.key("queued"))?;
    holder.unlock()?;
    // A waiter that was already admitted is granted regardless of the limit.
    let token = other.expect_grant(4, &taken)?;
    other.unlock(token, &taken)?;
    while holder.held.len() > low_watermark(limit) as usize {
        expect_busy(&mut other, 0, 5, &new)?;
        holder.unlock()?;
    }
    let token = lock_with_retry(context, &mut other, 6, &new)?;
    other.unlock(token, &new)
}

/// R06
fn expired_keys_do_not_count(context: &mut CaseContext) -> Verdict {
    const LEASE: u8 = 3;
    let limit = require_limit(context.settings().limits.keys, "keys")?;
    // Once this many holds expire, usage is below the low watermark.
    let enough = high_watermark(limit) - low_watermark(limit);
    let mut holder = Holder::acquire(context, enough, LEASE)?;
    let start = Instant::now();
    holder.acquire_more(context, low_watermark(limit), LEASE)?;
    let mut peer = context.peer()?;
    let new = context.key("new");
    loop {
        peer.acquire(0, 20, 2, &new)?;
        match peer.recv("B until the leases expire, then A")? {
            Received::Reply(Reply::Acquired { token, .. }) => break peer.unlock(token, &new),
            Received::Reply(reply) if reply == busy(2, &new) => {
                context.not_overdue(start, Duration::from_secs(LEASE.into()))?;
                sleep(Duration::from_millis(50));
            }
            other => return Err(Stop::failed(other.to_string(), "B until the leases expire, then A")),
        }
    }
}

fn extended_acquires(context: &mut CaseContext) -> Verdict {
    let limit = require_limit(context.settings().limits.keys, "keys")?;
    context.settings().require(Feature::Extension)?;
    let mut peer = context.extended()?;
    let held = context.request("k", 0);
    let token = peer.acquire(&held)?.token()?;
    let holder = Holder::acquire(context, high_watermark(limit) - 1, 120)?;
    let refused = context.request("new", 60);
    peer.acquire(&refused)?.is(b'B', &[])?;
    peer.renew(&held, token, 60)?.is(b'K', &[])?;
    peer.acquire(&held.resumed())?.finds(token)?;
    peer.cancel(&held)?.is(b'C', &[2])?;
    drop(holder);
    peer.expect_finished(&refused)
}

fn shared_holds(context: &mut CaseContext) -> Verdict {
    let limit = require_limit(context.settings().limits.keys, "keys")?;
    context.settings().require(Feature::Sharing)?;
    let holds =
        u16::try_from(high_watermark(limit)).map_err(|_| Stop::not_run("requires a lower key limit"))?;
    let mut peer = context.sharing()?;
    // Use base releases, which the holder sends on drop.
    let mut holder = Holder::acquire(context, 0, 120)?;
    let key = context.key("k");
    for slot in 0..holds {
        let reader = Acquire { limit: Some(u16::MAX), lease: 120, ..context.request("k", 0) };
        holder.held.push((peer.acquire(&reader)?.token_in(slot)?, key.clone()));
    }
    expect_busy(&mut context.peer()?, 0, 2, &context.key("new"))?;
    expect_eq("the holds", &peer.query(&key)?.holds, &holds)
}

/// Waiters spread over several held keys and connections, to stay below the per-key and per-connection
/// limits.
struct Waiters {
    peers: Vec<Peer>,
    holder: Holder,
    /// The index and owner of each waiter. The index selects both its connection and its key.
    waiting: Vec<(usize, u64)>,
}

/// The owners on each connection count up from this value.
const FIRST_OWNER: u64 = 100;
/// The number of waiters per key and per connection.
const PER_KEY: u32 = 25;

impl Waiters {
    /// Queues `count` acquires, all of which must be admitted.
    fn enqueue(context: &mut CaseContext, count: u32) -> Result<Self, Stop> {
        let holder = Holder::acquire(context, count.div_ceil(PER_KEY), 250)?;
        let mut queued = Self { peers: Vec::new(), holder, waiting: Vec::new() };
        for index in 0..queued.holder.held.len() {
            let key = queued.holder.key(index);
            let mut peer = context.peer()?;
            let row = PER_KEY.min(count - u32::try_from(queued.waiting.len()).unwrap_or(count));
            for owner in FIRST_OWNER..FIRST_OWNER + u64::from(row) {
                peer.acquire(255, 60, owner, &key)?;
                queued.waiting.push((index, owner));
            }
            peer.sentinel(&context.key("queued"))?;
            queued.peers.push(peer);
        }
        Ok(queued)
    }

    /// Grants the oldest waiter.
    fn serve_one(&mut self) -> Verdict {
        let (index, owner) = self.waiting.remove(0);
        let (token, key) = &mut self.holder.held[index];
        self.holder.peer.unlock(*token, key)?;
        *token = self.peers[index].expect_grant(owner, key)?;
        Ok(())
    }

    /// Grants all remaining waiters.
    fn serve_all(mut self) -> Verdict {
        while !self.waiting.is_empty() {
            self.serve_one()?;
        }
        Ok(())
    }
}

fn waiters(context: &mut CaseContext) -> Verdict {
    let limits = context.settings().limits;
    let limit = require_limit(limits.waiters, "waiters")?;
    if limits.in_flight.is_some_and(|in_flight| high_watermark(in_flight) <= high_watermark(limit)) {
        return Err(Stop::not_run(
            "requires in_flight > waiters; otherwise the in_flight limit applies first",
        ));
    }
    let mut queued = Waiters::enqueue(context, high_watermark(limit))?;
    let mut other = context.peer()?;
    let free = context.key("free");
    let taken = queued.holder.key(0);
    expect_busy(&mut other, 60, 2, &taken)?;
    other.acquire(0, 20, 3, &taken)?;
    other.expect(&Reply::TimedOut { owner: 3, key: taken.clone() })?;
    let token = other.lock(20, 4, &free)?;
    other.unlock(token, &free)?;
    while queued.waiting.len() > low_watermark(limit) as usize {
        expect_busy(&mut other, 60, 5, &taken)?;
        queued.serve_one()?;
    }
    let last = queued.holder.key(queued.holder.held.len() - 1);
    other.acquire(1, 20, 6, &last)?;
    other.expect(&Reply::TimedOut { owner: 6, key: last })?;
    queued.serve_all()
}

fn in_flight(context: &mut CaseContext) -> Verdict {
    let limits = context.settings().limits;
    let limit = require_limit(limits.in_flight, "in_flight")?;
    if limits.waiters.is_some_and(|waiters| high_watermark(waiters) <= high_watermark(limit)) {
        return Err(Stop::not_run("requires waiters > in_flight; otherwise the waiters limit applies first"));
    }
    let mut queued = Waiters::enqueue(context, high_watermark(limit))?;
    let mut other = context.peer()?;
    let free = context.key("free");
    let taken = queued.holder.key(0);
    while queued.waiting.len() > low_watermark(limit) as usize {
        for (wait, key) in [(0, &free), (0, &taken), (60, &taken)] {
            expect_busy(&mut other, wait, 2, key)?;
        }
        other.sentinel(&context.key("releases-pass"))?;
        queued.serve_one()?;
    }
    let token = lock_with_retry(context, &mut other, 3, &free)?;
    other.unlock(token, &free)?;
    queued.serve_all()
}

/// R04
fn waiters_of_one_key(context: &mut CaseContext) -> Verdict {
    let limit = require_limit(context.settings().limits.per_key, "per_key")?;
    let key = context.key("k");
    let mut holder = context.peer()?;
    let token = holder.lock(250, 1, &key)?;
    let mut peers = Vec::new();
    for index in 0..limit {
        let owner = FIRST_OWNER + u64::from(index % PER_KEY);
        if owner == FIRST_OWNER {
            peers.push(context.peer()?);
        }
        if let Some(peer) = peers.last_mut() {
            peer.acquire(255, 60, owner, &key)?;
            peer.sentinel(&context.key("queued"))?;
        }
    }
    let mut other = context.peer()?;
    expect_busy(&mut other, 60, 2, &key)?;
    // An acquire with wait 0 needs no queue slot, so it gets `T` instead of `B`.
    other.acquire(0, 60, 3, &key)?;
    other.expect(&Reply::TimedOut { owner: 3, key: key.clone() })?;
    holder.unlock(token, &key)?;
    peers[0].expect_grant(FIRST_OWNER, &key)?;
    other.acquire(255, 60, 4, &key)?;
    other.sentinel(&context.key("queued"))?;
    expect_busy(&mut other, 60, 5, &key)?;
    // A half-close frees the slots of all waiters on that connection.
    let mut leaver = peers.pop().unwrap_or(other);
    leaver.half_close()?;
    leaver.expect_closed()?;
    let mut other = context.peer()?;
    other.acquire(255, 60, 6, &key)?;
    other.sentinel(&context.key("queued"))
}

fn in_flight_on_one_connection(context: &mut CaseContext) -> Verdict {
    let limit = require_limit(context.settings().limits.per_connection, "per_connection")?;
    let mut holder = Holder::acquire(context, limit.div_ceil(PER_KEY), 250)?;
    let [mut full, mut other] = [context.peer()?, context.peer()?];
    for index in 0..limit {
        let key = holder.key((index / PER_KEY) as usize);
        full.acquire(255, 60, FIRST_OWNER + u64::from(index), &key)?;
    }
    full.sentinel(&context.key("queued"))?;
    let free = context.key("free");
    expect_busy(&mut full, 0, 1, &free)?;
    let token = other.lock(20, 1, &free)?;
    other.unlock(token, &free)?;
    let key = holder.key(0);
    holder.unlock()?;
    let token = full.expect_grant(FIRST_OWNER, &key)?;
    let free_token = lock_with_retry(context, &mut full, 1, &free)?;
    full.unlock(free_token, &free)?;
    full.unlock(token, &key)
}

fn is_restricted(nonce: &[u8]) -> bool {
    extended::offered(nonce) & extended::RESTRICTED != 0
}

/// Returns whether a new connection gets a challenge instead of a close, and is not restricted (`XC-2`).
fn is_admitted(peer: &mut Peer) -> Result<bool, Stop> {
    match peer.challenge() {
        Ok(nonce) => Ok(!is_restricted(&nonce)),
        Err(_) if peer.is_closed() => Ok(false),
        Err(stop) => Err(stop),
    }
}

/// Reconnects until the server has a free slot. Returns the connection and its nonce.
fn connect_with_retry(context: &mut CaseContext) -> Result<(Peer, Vec<u8>), Stop> {
    let deadline = Instant::now() + context.settings().timeout;
    loop {
        let mut peer = context.connect()?;
        match peer.challenge() {
            Ok(nonce) if !is_restricted(&nonce) => return Ok((peer, nonce)),
            Err(stop) if !peer.is_closed() => return Err(stop),
            _ if Instant::now() < deadline => sleep(Duration::from_millis(50)),
            _ => return Err(Stop::failed("no new connection is admitted", "a disconnect frees a slot")),
        }
    }
}

/// Half-closes the connections and waits for the server to close them, so that the next case finds free
/// slots.
fn close_all(context: &CaseContext, mut peers: Vec<Peer>) {
    let deadline = Instant::now() + context.settings().timeout;
    peers.retain_mut(|peer| peer.half_close().is_ok());
    for peer in &mut peers {
        while !peer.is_closed()
            && let left = deadline.saturating_duration_since(Instant::now())
            && !left.is_zero()
            && peer.recv_within(left, "the connection is closed").is_ok()
        {}
    }
}

fn connections(context: &mut CaseContext) -> Verdict {
    let limit = require_limit(context.settings().limits.connections, "connections")?;
    let mut peers = Vec::new();
    let verdict = fill_connections(context, limit, &mut peers);
    close_all(context, peers);
    verdict
}

fn fill_connections(context: &mut CaseContext, limit: u32, peers: &mut Vec<Peer>) -> Verdict {
    for _ in 0..limit {
        let (mut peer, nonce) = connect_with_retry(context)?;
        let response = peer.response(&nonce);
        peer.send_described(&response, "the response")?;
        peer.sentinel(&context.key("in"))?;
        peers.push(peer);
    }
    for _ in 0..3 {
        if is_admitted(&mut context.connect()?)? {
            return Err(Stop::failed(
                format!("connection {} is admitted", limit + 1),
                "a close immediately after accept",
            ));
        }
    }
    peers[0].sentinel(&context.key("still-in"))?;
    peers.truncate(peers.len() - 5);
    peers.push(connect_with_retry(context)?.0);
    Ok(())
}

/// A09
fn unauthenticated(context: &mut CaseContext) -> Verdict {
    let limit = require_limit(context.settings().limits.unauthenticated, "unauthenticated")?;
    let mut peers = Vec::new();
    let verdict = fill_unauthenticated(context, limit, &mut peers);
    close_all(context, peers);
    verdict
}

fn fill_unauthenticated(context: &mut CaseContext, limit: u32, peers: &mut Vec<Peer>) -> Verdict {
    let mut old = context.peer()?;
    old.sentinel(&context.key("in"))?;
    let start = Instant::now();
    let mut nonce = Vec::new();
    for _ in 0..limit {
        let (peer, peer_nonce) = connect_with_retry(context)?;
        peers.push(peer);
        nonce = peer_nonce;
    }
    if is_admitted(&mut context.connect()?)? {
        // After 10 s the first connections time out (`TR-7`), which frees their slots.
        context.not_later_than(start, Duration::from_secs(9))?;
        let got = format!("unauthenticated connection {} is admitted", limit + 1);
        return Err(Stop::failed(got, "a close immediately after accept"));
    }
    old.sentinel(&context.key("still-in"))?;
    if let Some(peer) = peers.last_mut() {
        let response = peer.response(&nonce);
        peer.send_described(&response, "the response")?;
        peer.sentinel(&context.key("in"))?;
        peers.push(connect_with_retry(context)?.0);
    }
    Ok(())
}
