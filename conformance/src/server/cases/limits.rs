//! Admission limits. These cases need the server's configured limits and exclusive use of the server.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::super::bench::Bench;
use super::super::peer::{Heard, Peer};
use crate::case::{Case, Stop, Verdict};
use crate::wire::{self, Reply};

pub(super) const CASES: &[Case<Bench>] = &[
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
        "A connection over the limit is closed immediately after accept. A disconnect frees a slot.",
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

fn known(limit: Option<u32>, name: &str) -> Result<u32, Stop> {
    limit.ok_or_else(|| Stop::not_run(format!("requires --limits {name}=N")))
}

/// Returns the lowest usage at which the server stops admitting requests (90%).
const fn closing(limit: u32) -> u32 {
    (limit * 9).div_ceil(10)
}

/// Returns the highest usage at which the server resumes admitting requests (below 75%).
const fn opening(limit: u32) -> u32 {
    (limit * 3).div_ceil(4) - 1
}

fn busy(owner: u64, key: &[u8]) -> Reply {
    Reply::Busy { owner, key: key.to_vec() }
}

/// Checks that an acquire gets `B`. Releases an unexpected grant, so that it does not affect later cases.
fn expect_busy(peer: &mut Peer, wait: u8, owner: u64, key: &[u8]) -> Verdict {
    peer.acquire(wait, 20, owner, key)?;
    let right = busy(owner, key);
    match peer.hear(&right.to_string())? {
        Heard::Reply(reply) if reply == right => Ok(()),
        Heard::Reply(granted @ Reply::Acquired { token, .. }) => {
            peer.give_back(token, key)?;
            Err(Stop::failed(granted.to_string(), right.to_string()))
        }
        other => Err(Stop::failed(other.to_string(), right.to_string())),
    }
}

/// Acquires a free key, retrying on `B` within the tolerance. A client can receive a reply just before the
/// server frees its in-flight slot.
fn take_soon(bench: &Bench, peer: &mut Peer, owner: u64, key: &[u8]) -> Result<u64, Stop> {
    const RIGHT: &str = "A, because capacity is available again";
    let start = Instant::now();
    loop {
        peer.acquire(0, 20, owner, key)?;
        match peer.hear(RIGHT)? {
            Heard::Reply(Reply::Acquired { token, owner: echoed, key: name })
                if echoed == owner && name == key =>
            {
                return Ok(token);
            }
            Heard::Reply(reply)
                if reply == busy(owner, key) && start.elapsed() < bench.settings().tolerance =>
            {
                sleep(Duration::from_millis(20));
            }
            other => return Err(Stop::failed(other.to_string(), RIGHT)),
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
    fn take(bench: &mut Bench, count: u32, lease: u8) -> Result<Self, Stop> {
        let mut holder = Self { peer: bench.peer()?, held: Vec::new() };
        holder.take_more(bench, count, lease)?;
        Ok(holder)
    }

    fn take_more(&mut self, bench: &Bench, count: u32, lease: u8) -> Verdict {
        for _ in 0..count {
            let key = bench.key(&format!("held-{}", self.held.len()));
            let token = self.peer.take(lease, 1, &key)?;
            self.held.push((token, key));
        }
        Ok(())
    }

    fn key(&self, index: usize) -> Vec<u8> {
        self.held[index].1.clone()
    }

    /// Releases the oldest hold.
    fn give_back(&mut self) -> Verdict {
        let (token, key) = self.held.remove(0);
        self.peer.give_back(token, &key)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let frames: Vec<u8> = self.held.iter().flat_map(|(token, key)| wire::release(*token, key)).collect();
        // If the connection is broken, the case has already failed.
        _ = self.peer.send(&frames);
        _ = self.peer.end_writing();
        _ = self.peer.expect_closed_after_replies();
    }
}

/// R06, R11
fn keys(bench: &mut Bench) -> Verdict {
    let limit = known(bench.settings().limits.keys, "keys")?;
    let mut holder = Holder::take(bench, closing(limit), 120)?;
    let mut other = bench.peer()?;
    let (new, taken) = (bench.key("new"), holder.key(0));
    expect_busy(&mut other, 0, 2, &new)?;
    expect_busy(&mut other, 60, 2, &new)?;
    other.acquire(0, 20, 3, &taken)?;
    other.expect(&Reply::TimedOut { owner: 3, key: taken.clone() })?;
    other.acquire(60, 20, 4, &taken)?;
    other.sentinel(&bench.key("queued"))?;
    holder.give_back()?;
    // A waiter that was already admitted is granted regardless of the limit.
    let token = other.granted(4, &taken)?;
    other.give_back(token, &taken)?;
    while holder.held.len() > opening(limit) as usize {
        expect_busy(&mut other, 0, 5, &new)?;
        holder.give_back()?;
    }
    let token = take_soon(bench, &mut other, 6, &new)?;
    other.give_back(token, &new)
}

/// R06
fn expired_keys_do_not_count(bench: &mut Bench) -> Verdict {
    const LEASE: u8 = 3;
    let limit = known(bench.settings().limits.keys, "keys")?;
    // Once this many holds expire, usage is below the low watermark.
    let enough = closing(limit) - opening(limit);
    let mut holder = Holder::take(bench, enough, LEASE)?;
    let start = Instant::now();
    holder.take_more(bench, opening(limit), LEASE)?;
    let mut peer = bench.peer()?;
    let new = bench.key("new");
    loop {
        peer.acquire(0, 20, 2, &new)?;
        match peer.hear("B until the leases expire, then A")? {
            Heard::Reply(Reply::Acquired { token, .. }) => break peer.give_back(token, &new),
            Heard::Reply(reply) if reply == busy(2, &new) => {
                bench.not_overdue(start, Duration::from_secs(LEASE.into()))?;
                sleep(Duration::from_millis(50));
            }
            other => return Err(Stop::failed(other.to_string(), "B until the leases expire, then A")),
        }
    }
}

/// Waiters spread over several held keys and connections, to stay below the per-key and per-connection
/// limits.
struct Crowd {
    peers: Vec<Peer>,
    holder: Holder,
    /// The index and owner of each waiter. The index selects both its connection and its key.
    waiting: Vec<(usize, u64)>,
}

/// The owners on each connection count up from this value.
const FIRST_OWNER: u64 = 100;
/// The number of waiters per key and per connection.
const PER_KEY: u32 = 25;

impl Crowd {
    /// Queues `count` acquires, all of which must be admitted.
    fn gather(bench: &mut Bench, count: u32) -> Result<Self, Stop> {
        let holder = Holder::take(bench, count.div_ceil(PER_KEY), 250)?;
        let mut crowd = Self { peers: Vec::new(), holder, waiting: Vec::new() };
        for index in 0..crowd.holder.held.len() {
            let key = crowd.holder.key(index);
            let mut peer = bench.peer()?;
            let row = PER_KEY.min(count - u32::try_from(crowd.waiting.len()).unwrap_or(count));
            for owner in FIRST_OWNER..FIRST_OWNER + u64::from(row) {
                peer.acquire(255, 60, owner, &key)?;
                crowd.waiting.push((index, owner));
            }
            peer.sentinel(&bench.key("queued"))?;
            crowd.peers.push(peer);
        }
        Ok(crowd)
    }

    /// Grants the oldest waiter.
    fn serve_one(&mut self) -> Verdict {
        let (index, owner) = self.waiting.remove(0);
        let (token, key) = &mut self.holder.held[index];
        self.holder.peer.give_back(*token, key)?;
        *token = self.peers[index].granted(owner, key)?;
        Ok(())
    }

    /// Grants all remaining waiters.
    fn disperse(mut self) -> Verdict {
        while !self.waiting.is_empty() {
            self.serve_one()?;
        }
        Ok(())
    }
}

fn waiters(bench: &mut Bench) -> Verdict {
    let limits = bench.settings().limits;
    let limit = known(limits.waiters, "waiters")?;
    if limits.in_flight.is_some_and(|in_flight| closing(in_flight) <= closing(limit)) {
        return Err(Stop::not_run(
            "requires in_flight > waiters; otherwise the in_flight limit applies first",
        ));
    }
    let mut crowd = Crowd::gather(bench, closing(limit))?;
    let mut other = bench.peer()?;
    let (free, taken) = (bench.key("free"), crowd.holder.key(0));
    expect_busy(&mut other, 60, 2, &taken)?;
    other.acquire(0, 20, 3, &taken)?;
    other.expect(&Reply::TimedOut { owner: 3, key: taken.clone() })?;
    let token = other.take(20, 4, &free)?;
    other.give_back(token, &free)?;
    while crowd.waiting.len() > opening(limit) as usize {
        expect_busy(&mut other, 60, 5, &taken)?;
        crowd.serve_one()?;
    }
    let last = crowd.holder.key(crowd.holder.held.len() - 1);
    other.acquire(1, 20, 6, &last)?;
    other.expect(&Reply::TimedOut { owner: 6, key: last })?;
    crowd.disperse()
}

fn in_flight(bench: &mut Bench) -> Verdict {
    let limits = bench.settings().limits;
    let limit = known(limits.in_flight, "in_flight")?;
    if limits.waiters.is_some_and(|waiters| closing(waiters) <= closing(limit)) {
        return Err(Stop::not_run("requires waiters > in_flight; otherwise the waiters limit applies first"));
    }
    let mut crowd = Crowd::gather(bench, closing(limit))?;
    let mut other = bench.peer()?;
    let (free, taken) = (bench.key("free"), crowd.holder.key(0));
    while crowd.waiting.len() > opening(limit) as usize {
        for (wait, key) in [(0, &free), (0, &taken), (60, &taken)] {
            expect_busy(&mut other, wait, 2, key)?;
        }
        other.sentinel(&bench.key("releases-pass"))?;
        crowd.serve_one()?;
    }
    let token = take_soon(bench, &mut other, 3, &free)?;
    other.give_back(token, &free)?;
    crowd.disperse()
}

/// R04
fn waiters_of_one_key(bench: &mut Bench) -> Verdict {
    let limit = known(bench.settings().limits.per_key, "per_key")?;
    let key = bench.key("k");
    let mut holder = bench.peer()?;
    let token = holder.take(250, 1, &key)?;
    let mut peers = Vec::new();
    for index in 0..limit {
        let owner = FIRST_OWNER + u64::from(index % PER_KEY);
        if owner == FIRST_OWNER {
            peers.push(bench.peer()?);
        }
        if let Some(peer) = peers.last_mut() {
            peer.acquire(255, 60, owner, &key)?;
            peer.sentinel(&bench.key("queued"))?;
        }
    }
    let mut other = bench.peer()?;
    expect_busy(&mut other, 60, 2, &key)?;
    // An acquire with wait 0 needs no queue slot, so it gets `T` instead of `B`.
    other.acquire(0, 60, 3, &key)?;
    other.expect(&Reply::TimedOut { owner: 3, key: key.clone() })?;
    holder.give_back(token, &key)?;
    peers[0].granted(FIRST_OWNER, &key)?;
    other.acquire(255, 60, 4, &key)?;
    other.sentinel(&bench.key("queued"))?;
    expect_busy(&mut other, 60, 5, &key)?;
    // A half-close frees the slots of all waiters on that connection.
    let mut leaver = peers.pop().unwrap_or(other);
    leaver.end_writing()?;
    leaver.expect_closed()?;
    let mut other = bench.peer()?;
    other.acquire(255, 60, 6, &key)?;
    other.sentinel(&bench.key("queued"))
}

fn in_flight_on_one_connection(bench: &mut Bench) -> Verdict {
    let limit = known(bench.settings().limits.per_connection, "per_connection")?;
    let mut holder = Holder::take(bench, limit.div_ceil(PER_KEY), 250)?;
    let [mut full, mut other] = [bench.peer()?, bench.peer()?];
    for index in 0..limit {
        let key = holder.key((index / PER_KEY) as usize);
        full.acquire(255, 60, FIRST_OWNER + u64::from(index), &key)?;
    }
    full.sentinel(&bench.key("queued"))?;
    let free = bench.key("free");
    expect_busy(&mut full, 0, 1, &free)?;
    let token = other.take(20, 1, &free)?;
    other.give_back(token, &free)?;
    let key = holder.key(0);
    holder.give_back()?;
    let token = full.granted(FIRST_OWNER, &key)?;
    let free_token = take_soon(bench, &mut full, 1, &free)?;
    full.give_back(free_token, &free)?;
    full.give_back(token, &key)
}

/// Returns whether a new connection gets a challenge instead of a close.
fn is_let_in(peer: &mut Peer) -> Result<bool, Stop> {
    match peer.challenge() {
        Ok(_) => Ok(true),
        Err(_) if peer.is_over() => Ok(false),
        Err(stop) => Err(stop),
    }
}

/// Reconnects until the server has a free slot. Returns the connection and its nonce.
fn let_in(bench: &mut Bench) -> Result<(Peer, Vec<u8>), Stop> {
    let deadline = Instant::now() + bench.settings().timeout;
    loop {
        let mut stranger = bench.stranger()?;
        match stranger.challenge() {
            Ok(nonce) => return Ok((stranger, nonce)),
            Err(_) if stranger.is_over() && Instant::now() < deadline => sleep(Duration::from_millis(50)),
            Err(_) if stranger.is_over() => {
                return Err(Stop::failed("no new connection is admitted", "a disconnect frees a slot"));
            }
            Err(stop) => return Err(stop),
        }
    }
}

/// Half-closes the connections and waits for the server to close them, so that the next case finds free
/// slots.
fn see_off(bench: &Bench, mut peers: Vec<Peer>) {
    let deadline = Instant::now() + bench.settings().timeout;
    peers.retain_mut(|peer| peer.end_writing().is_ok());
    for peer in &mut peers {
        while !peer.is_over()
            && let left = deadline.saturating_duration_since(Instant::now())
            && !left.is_zero()
            && peer.hear_within(left, "the connection is closed").is_ok()
        {}
    }
}

fn connections(bench: &mut Bench) -> Verdict {
    let limit = known(bench.settings().limits.connections, "connections")?;
    let mut peers = Vec::new();
    let verdict = fill_connections(bench, limit, &mut peers);
    see_off(bench, peers);
    verdict
}

fn fill_connections(bench: &mut Bench, limit: u32, peers: &mut Vec<Peer>) -> Verdict {
    for _ in 0..limit {
        let (mut peer, nonce) = let_in(bench)?;
        let response = peer.response(&nonce);
        peer.send_meaning(&response, "the response")?;
        peer.sentinel(&bench.key("in"))?;
        peers.push(peer);
    }
    for _ in 0..3 {
        if is_let_in(&mut bench.stranger()?)? {
            return Err(Stop::failed(
                format!("connection {} is admitted", limit + 1),
                "a close immediately after accept",
            ));
        }
    }
    peers[0].sentinel(&bench.key("still-in"))?;
    peers.truncate(peers.len() - 5);
    peers.push(let_in(bench)?.0);
    Ok(())
}

/// A09
fn unauthenticated(bench: &mut Bench) -> Verdict {
    let limit = known(bench.settings().limits.unauthenticated, "unauthenticated")?;
    let mut strangers = Vec::new();
    let verdict = fill_unauthenticated(bench, limit, &mut strangers);
    see_off(bench, strangers);
    verdict
}

fn fill_unauthenticated(bench: &mut Bench, limit: u32, strangers: &mut Vec<Peer>) -> Verdict {
    let mut old = bench.peer()?;
    old.sentinel(&bench.key("in"))?;
    let (start, mut nonce) = (Instant::now(), Vec::new());
    for _ in 0..limit {
        let (stranger, its_nonce) = let_in(bench)?;
        strangers.push(stranger);
        nonce = its_nonce;
    }
    if is_let_in(&mut bench.stranger()?)? {
        // After 10 s the first connections time out (`TR-7`), which frees their slots.
        bench.not_later_than(start, Duration::from_secs(9))?;
        let got = format!("unauthenticated connection {} is admitted", limit + 1);
        return Err(Stop::failed(got, "a close immediately after accept"));
    }
    old.sentinel(&bench.key("still-in"))?;
    if let Some(stranger) = strangers.last_mut() {
        let response = stranger.response(&nonce);
        stranger.send_meaning(&response, "the response")?;
        stranger.sentinel(&bench.key("in"))?;
        strangers.push(let_in(bench)?.0);
    }
    Ok(())
}
