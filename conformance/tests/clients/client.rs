//! A minimal client with injectable bugs. It shares only the codec with the suite. [`Fault::None`] selects
//! the correct behavior.

mod calls;
mod sending;
mod sessions;

use std::collections::BTreeMap;
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use ticketing_conformance::wire::{self, Decoder};

use crate::fault::Fault;
use crate::incoming::{self, Incoming, ProtocolError};

/// The completion callback of a call.
pub(crate) type Done = Box<dyn FnOnce(Outcome) + Send>;

/// The result of a call: a result name from SPEC.md and its details.
#[derive(Clone, Default, Debug)]
pub(crate) struct Outcome {
    pub(crate) result: &'static str,
    pub(crate) ticket: Option<(u64, Duration)>,
    pub(crate) field: Option<(&'static str, u64)>,
    pub(crate) rule: Option<(&'static str, Option<usize>)>,
}

impl From<&'static str> for Outcome {
    fn from(result: &'static str) -> Self {
        Self { result, ..Self::default() }
    }
}

/// An event from another thread.
pub(crate) enum Input {
    Command(String),
    Connected { link: usize, session: u64, stream: Option<TcpStream> },
    Data { link: usize, session: u64, data: Vec<u8> },
    NoMoreCommands,
}

/// The parameters of an acquire. Durations are in milliseconds.
#[derive(Clone, Debug)]
pub(crate) struct AcquireArgs {
    pub(crate) key: String,
    pub(crate) budget: u64,
    pub(crate) wait: u64,
    pub(crate) lease: u64,
    pub(crate) grace: u64,
    pub(crate) may_wait: bool,
}

struct Acquire {
    key: Vec<u8>,
    wait: u64,
    lease: u64,
    budget: Duration,
    grace: Duration,
    called_at: Instant,
    deadline: Instant,
    /// `None` once the caller has stopped waiting.
    done: Option<Done>,
    link: Option<usize>,
    sent_at: Instant,
    not_before: Option<Instant>,
    /// The end of the wait for a connection to the leader, once that wait has started.
    for_leader_until: Option<Instant>,
    pauses: u32,
}

struct Release {
    key: Vec<u8>,
    deadline: Instant,
    done: Option<Done>,
    /// The link and session that delivered the grant.
    from: Option<(usize, u64)>,
    /// The links on which the release is unanswered.
    links: Vec<usize>,
    /// The earliest time of the next send.
    not_before: Option<Instant>,
    pauses: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Waiting,
    Connecting,
    Greeting,
    Ready,
    Draining,
    Closed,
}

struct Link {
    address: usize,
    phase: Phase,
    until: Option<Instant>,
    session: u64,
    stream: Option<TcpStream>,
    input: Decoder,
    since: Instant,
    failures: u32,
    failure: &'static str,
}

pub(crate) struct Client {
    fault: Fault,
    addresses: Vec<String>,
    secret: Vec<u8>,
    tls: Option<Arc<rustls::ClientConfig>>,
    max_in_flight: usize,
    links: Vec<Link>,
    next_owner: Option<u64>,
    acquires: BTreeMap<u64, Acquire>,
    releases: BTreeMap<u64, Release>,
    /// The link and session that delivered each ticket, by token.
    tickets: BTreeMap<u64, (usize, u64)>,
    leader: Option<usize>,
    turns: usize,
    closing_until: Option<Instant>,
    when_closed: Option<Done>,
    is_closed: bool,
    inbox: Sender<Input>,
}

impl Client {
    pub(crate) fn new(
        fault: Fault,
        addresses: Vec<String>,
        secret: &str,
        tls: Option<Arc<rustls::ClientConfig>>,
        max_in_flight: usize,
        first_owner: u64,
        inbox: Sender<Input>,
    ) -> Self {
        let each = if addresses.len() == 1 && fault != Fault::OneConnection { 2 } else { 1 };
        let links =
            (0..addresses.len()).flat_map(|address| std::iter::repeat_n(address, each)).map(Link::new);
        Self {
            fault,
            links: links.collect(),
            addresses,
            secret: secret.as_bytes().to_vec(),
            tls,
            max_in_flight,
            next_owner: Some(if fault == Fault::OwnersFromZero { 0 } else { first_owner }),
            acquires: BTreeMap::new(),
            releases: BTreeMap::new(),
            tickets: BTreeMap::new(),
            leader: None,
            turns: 0,
            closing_until: None,
            when_closed: None,
            is_closed: false,
            inbox,
        }
    }

    fn is(&self, fault: Fault) -> bool {
        self.fault == fault
    }

    // The event loop.

    /// Waits for input or a deadline, handles network events, and returns the received commands. Returns
    /// `None` at EOF.
    pub(crate) fn poll(&mut self, inputs: &Receiver<Input>) -> Option<Vec<String>> {
        let mut commands = Vec::new();
        let first = match inputs.recv_timeout(self.time_left()) {
            Ok(input) => Some(input),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return None,
        };
        for input in first.into_iter().chain(inputs.try_iter()) {
            match input {
                Input::Command(line) => commands.push(line),
                Input::NoMoreCommands => return None,
                Input::Connected { link, session, stream } => self.connected(link, session, stream),
                Input::Data { link, session, data } => {
                    if self.links[link].session == session && self.links[link].stream.is_some() {
                        self.received(link, &data);
                    }
                }
            }
        }
        Some(commands)
    }

    /// Handles expired deadlines, sends pending requests and completes a pending close.
    pub(crate) fn advance(&mut self) {
        self.handle_deadlines(Instant::now());
        self.send_all();
        self.finish_close();
    }

    fn time_left(&self) -> Duration {
        let now = Instant::now();
        let links = self.links.iter().filter_map(|link| link.until);
        let acquires = self.acquires.values().flat_map(|it| {
            let deadline = it.deadline + if it.link.is_some() { it.grace } else { Duration::ZERO };
            let pauses = [it.not_before, it.for_leader_until].into_iter().flatten();
            pauses.filter(|&until| it.link.is_none() && until > now).chain([deadline])
        });
        let releases = self.releases.values().flat_map(|it| it.not_before.into_iter().chain([it.deadline]));
        let close = self.closing_until.filter(|_| !self.is_closed);
        let next = links.chain(acquires).chain(releases).chain(close).min();
        next.map_or(Duration::from_secs(1), |next| next.saturating_duration_since(now))
    }

    fn handle_deadlines(&mut self, now: Instant) {
        let owners: Vec<_> = self.acquires.keys().copied().collect();
        for owner in owners {
            let Some(acquire) = self.acquires.get_mut(&owner) else { continue };
            let grace = if self.fault == Fault::GraceForUnsent { acquire.grace } else { Duration::ZERO };
            match acquire.link {
                None if now >= acquire.deadline + grace => {
                    let why = self.unsent_result();
                    self.end(owner, why);
                }
                Some(link) if now >= acquire.deadline + acquire.grace => self.overdue(owner, link),
                _ => {}
            }
        }
        let overdue = self.releases.iter().filter(|(_, release)| now >= release.deadline);
        for token in overdue.map(|(&token, _)| token).collect::<Vec<_>>() {
            if let Some(done) = self.releases.remove(&token).and_then(|release| release.done) {
                let misreports = self.is(Fault::SilenceIsReleased);
                done(if misreports { "released" } else { "unconfirmed" }.into());
            }
        }
        for link in 0..self.links.len() {
            if self.links[link].until.is_some_and(|until| now >= until) {
                match self.links[link].phase {
                    Phase::Waiting => self.connect(link),
                    Phase::Draining => self.end_session(link, self.links[link].failure),
                    _ if self.is(Fault::WaitsForSilentServers) => self.links[link].until = None,
                    _ => self.end_session(link, "handshake"),
                }
            }
        }
    }

    fn overdue(&mut self, owner: u64, link: usize) {
        let misreports = self.is(Fault::OverdueIsTimeout);
        let Some(acquire) = self.acquires.get_mut(&owner) else { return };
        if let Some(done) = acquire.done.take() {
            done(if misreports { "timeout" } else { "indeterminate" }.into());
        }
        match self.fault {
            Fault::KeepsOverdueConnections => _ = self.acquires.remove(&owner),
            Fault::ClosesWithoutReading => {
                self.acquires.remove(&owner);
                self.end_session(link, "overdue");
            }
            Fault::ClosesEveryConnection => {
                (0..self.links.len()).for_each(|link| self.drain(link, "overdue"));
            }
            _ => self.drain(link, "overdue"),
        }
    }

    fn unsent_result(&self) -> &'static str {
        if self.links.iter().any(|link| link.phase == Phase::Ready) {
            return "timeout";
        }
        let has_failed = |failure: &&str| self.links.iter().any(|link| link.failure == *failure);
        ["auth", "protocol"].into_iter().find(has_failed).unwrap_or("timeout")
    }

    fn end(&mut self, owner: u64, outcome: impl Into<Outcome>) {
        if let Some(done) = self.acquires.remove(&owner).and_then(|acquire| acquire.done) {
            done(outcome.into());
        }
    }

    fn finish_close(&mut self) {
        let Some(until) = self.closing_until.filter(|_| !self.is_closed) else { return };
        let is_idle = self.acquires.is_empty() && self.releases.is_empty() && self.tickets.is_empty();
        if (!is_idle || self.is(Fault::LingersAfterClose)) && Instant::now() < until {
            return;
        }
        self.is_closed = true;
        for (_, release) in std::mem::take(&mut self.releases) {
            if let Some(done) = release.done {
                done("unconfirmed".into());
            }
        }
        for link in &mut self.links {
            link.hang_up();
            (link.phase, link.until) = (Phase::Closed, None);
        }
        if let Some(done) = self.when_closed.take() {
            done("closed".into());
        }
    }

    // Receiving.

    fn received(&mut self, link: usize, data: &[u8]) {
        if data.is_empty() {
            return self.end_session(link, "lost");
        }
        self.links[link].input.push(data);
        let session = self.links[link].session;
        while self.links[link].session == session && self.links[link].stream.is_some() {
            match self.next_message(link) {
                Ok(true) => {}
                Ok(false) => break,
                Err(ProtocolError) if self.is(Fault::ResynchronizesAfterBadFrames) => {
                    let input = &mut self.links[link].input;
                    let Some(end) = input.rest().iter().position(|&byte| byte == b'\n') else { break };
                    let after = input.rest()[end + 1..].to_vec();
                    *input = Decoder::default();
                    input.push(&after);
                }
                Err(ProtocolError) => self.end_session(link, "protocol"),
            }
        }
        self.end_idle_drain(link);
    }

    fn next_message(&mut self, link: usize) -> Result<bool, ProtocolError> {
        if self.links[link].phase == Phase::Greeting {
            let answers_all = self.is(Fault::AnswersAnyChallenge);
            let Some(nonce) = incoming::challenge(&mut self.links[link].input, answers_all)? else {
                return Ok(false);
            };
            let nonce = if self.is(Fault::WrongResponse) { Vec::new() } else { nonce };
            let answer = format!("{}\n", wire::response(&self.secret, &nonce)).into_bytes();
            let state = &mut self.links[link];
            let until = (self.fault == Fault::ClosesQuietConnections)
                .then(|| Instant::now() + Duration::from_secs(30));
            (state.phase, state.until, state.since, state.failure) =
                (Phase::Ready, until, Instant::now(), "");
            if self.is(Fault::ForgivesShortSessions) {
                self.links[link].failures = 0;
            }
            self.send(link, &answer);
            return Ok(true);
        }
        let by_count = !self.is(Fault::LooksForLfInHeaders);
        match incoming::reply(&mut self.links[link].input, by_count)? {
            Some(reply) => self.handle(link, reply).map(|()| true),
            None => Ok(false),
        }
    }

    /// Returns the owner of the acquire that a reply matches.
    fn correlated(&self, link: usize, owner: u64, key: &[u8]) -> Option<u64> {
        let is_key = |it: &Acquire| match self.fault {
            Fault::ComparesKeysTo(len) => it.key.iter().take(len).eq(key.iter().take(len)),
            Fault::ComparesKeysFrom(at) => it.key.iter().skip(at).eq(key.iter().skip(at)),
            Fault::ComparesLengthsOfKeys => it.key.len() == key.len(),
            _ => it.key == key,
        };
        let is_ours = |it: &Acquire| it.link == Some(link) && is_key(it);
        match self.fault {
            Fault::CorrelatesOwnersBy(mask) => {
                let mut acquires = self.acquires.iter();
                acquires
                    .find(|(known, it)| *known & mask == owner & mask && is_ours(it))
                    .map(|(&owner, _)| owner)
            }
            Fault::OneOwnerForAll => {
                self.acquires.iter().find(|(_, it)| is_ours(it)).map(|(&owner, _)| owner)
            }
            _ => self.acquires.get(&owner).is_some_and(is_ours).then_some(owner),
        }
    }

    fn handle(&mut self, link: usize, reply: Incoming) -> Result<(), ProtocolError> {
        match reply {
            Incoming::Acquired { token, owner, key } => return self.granted(link, token, owner, &key),
            Incoming::Answer { result, owner, key } => {
                let owner = self.correlated(link, owner, &key).ok_or(ProtocolError)?;
                self.end(owner, if self.is(Fault::BusyIsTimeout) { "timeout" } else { result });
            }
            Incoming::Released { result, token, key } => {
                let mask = if let Fault::CorrelatesTokensBy(mask) = self.fault { mask } else { !0 };
                let is_key = |it: &Release| it.key == key || self.fault == Fault::IgnoresKeysOfReleases;
                let mut releases = self.releases.iter();
                let found = releases.find(|(known, it)| {
                    *known & mask == token & mask && it.links.contains(&link) && is_key(it)
                });
                if let Some(token) = found.map(|(&token, _)| token)
                    && let Some(done) = self.releases.remove(&token).and_then(|release| release.done)
                {
                    done(result.into());
                }
            }
            Incoming::Leader { leader, is_moved } => {
                self.leader = leader.as_ref().and_then(|leader| {
                    self.addresses.iter().position(|known| known.eq_ignore_ascii_case(leader))
                });
                if self.is(Fault::FollowsUnconfiguredLeader)
                    && self.leader.is_none()
                    && let Some(unconfigured) = leader
                {
                    self.addresses.push(unconfigured);
                    self.leader = Some(self.addresses.len() - 1);
                    self.links.push(Link::new(self.addresses.len() - 1));
                }
                if is_moved {
                    self.redirected(link, "redirected");
                }
            }
            Incoming::Error(reason) => return self.failed(link, &reason),
        }
        Ok(())
    }

    fn granted(&mut self, link: usize, token: u64, owner: u64, key: &[u8]) -> Result<(), ProtocolError> {
        let granted_by = (link, self.links[link].session);
        let Some(owner) = self.correlated(link, owner, key) else {
            if !self.tickets.contains_key(&token) && !self.is(Fault::ForgetsCancelledAcquires) {
                self.queue_release(key, token, Some(granted_by), None);
            }
            return self.is(Fault::ForgetsCancelledAcquires).ok_or(ProtocolError);
        };
        let acquire = &self.acquires[&owner];
        let now = Instant::now();
        let lease = Duration::from_secs(acquire.lease);
        let from = match self.fault {
            Fault::LeaseFromTheGrant => now,
            Fault::LeaseFromTheCall => acquire.called_at,
            Fault::KeepsAMargin => acquire.sent_at - Duration::from_millis(500),
            _ => acquire.sent_at,
        };
        let drift = if self.is(Fault::TrustsClocks) { Duration::ZERO } else { lease / 1000 };
        let left = (from + lease - drift).saturating_duration_since(now);
        let is_late = now >= acquire.deadline && !self.is(Fault::LateGrantIsATicket);
        let is_enough = (left >= acquire.budget && !left.is_zero()) || self.is(Fault::IgnoresTheBudget);
        if acquire.done.is_some() && !is_late && is_enough {
            self.tickets.insert(token, granted_by);
            self.end(owner, Outcome { ticket: Some((token, left)), ..Outcome::from("ticket") });
            return Ok(());
        }
        if !self.is(Fault::KeepsLateGrants) {
            self.queue_release(key, token, Some(granted_by), None);
        }
        self.end(owner, if is_late { "indeterminate" } else { "insufficient_lease" });
        Ok(())
    }

    fn failed(&mut self, link: usize, reason: &str) -> Result<(), ProtocolError> {
        if matches!(reason, "not_active" | "no_leader" | "auth_failed") {
            self.redirected(link, if reason == "auth_failed" { "auth" } else { "redirected" });
            return Ok(());
        }
        let acquires = self.acquires.iter().filter(|(_, it)| it.link == Some(link));
        let owners: Vec<_> = acquires.map(|(&owner, _)| owner).collect();
        let is_alone = owners.len() == 1 && !self.releases.values().any(|it| it.links.contains(&link));
        let is_correlated = is_alone && matches!(reason, "bad_key" | "bad_lease");
        match owners.first() {
            Some(&owner) if is_correlated || self.is(Fault::GuessesErrorTarget) => {
                self.end(owner, "rejected");
                Ok(())
            }
            _ => Err(ProtocolError),
        }
    }

    fn is_refused(&self) -> bool {
        self.links.iter().all(|link| link.failure == "auth")
    }
}

impl Link {
    fn new(address: usize) -> Self {
        let now = Instant::now();
        Self {
            address,
            phase: Phase::Waiting,
            until: Some(now),
            session: 0,
            stream: None,
            input: Decoder::default(),
            since: now,
            failures: 0,
            failure: "",
        }
    }

    fn hang_up(&mut self) {
        if let Some(stream) = self.stream.take() {
            // The connection may already be closed.
            _ = stream.shutdown(Shutdown::Both);
        }
    }
}
