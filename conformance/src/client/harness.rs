//! The context of a client case: the scripted servers, the client under test and its observed events.

mod args;
mod extended;
mod holds;
mod http;
mod times;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) use args::AcquireArgs;
pub(super) use extended::{ACQUIRE, expect_position, waiting_args};
pub(super) use holds::{MARGIN, RECOVERY};
pub(super) use http::{HTTP_LEASE, HTTP_SECRET, SHORT_VALIDITY, http_args};
pub(super) use times::ROUNDING;

use super::Settings;
use super::protocol::{ClientOptions, Command, Keys, ShimResponse};
use super::servers::{Greeting, Servers};
use super::shim::{Launch, NOT_IMPLEMENTED, RunningShim, StartPermit};
use super::socket::Security;
use super::timeline::{AcquireFrame, Event, Peer, ReleaseFrame, Timeline, WaitError};
use crate::case::{Stop, Verdict, expect_eq};
use crate::transcript::{Transcript, readable};
use crate::wire::Reply;

/// The longest protocol timeout that a case waits for (`CC-4`).
const LONGEST_PROTOCOL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a case waits for its turn to start a shim. It leaves the case most of its time limit.
const MAX_START_DELAY: Duration = Duration::from_secs(25);
/// The time limit of a release (`CR-1`), and of an acquire without a wait (`CA-6`).
const TRANSPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The shared secret of the scripted servers.
pub(super) const SECRET: &str = "the secret of this installation";

/// The context of a client case.
pub(super) struct Harness {
    launcher: Arc<dyn Launch>,
    pub(super) transcript: Transcript,
    timeline: Arc<Timeline>,
    pub(super) servers: Servers,
    shim: Option<RunningShim>,
    pub(super) settings: Settings,
    next_id: u64,
    next_token: u64,
}

/// A command that was sent to the shim.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) id: u64,
    /// The time just before the command was written.
    pub(super) at: Instant,
    /// The earliest time at which the call may time out.
    deadline: Instant,
    what: String,
    /// The command as it was written.
    pub(super) line: String,
}

/// The result of a call and its arrival time.
#[derive(Clone, Debug)]
pub(super) struct CallResult {
    pub(super) at: Instant,
    pub(super) answer: ShimResponse,
}

impl CallResult {
    /// Checks that this result of `call` is one of `results`.
    pub(super) fn one_of(self, call: &Call, results: &[&str]) -> Result<Self, Stop> {
        match results.contains(&self.answer.result.as_str()) {
            true => Ok(self),
            false => Err(self.unexpected(call, &results.join(" or "))),
        }
    }

    /// Describes this result of `call`, which is not the `expected` one. It is late if a delay explains it and it
    /// claims nothing that may be false.
    fn unexpected(&self, call: &Call, expected: &str) -> Stop {
        let is_overdue = self.at >= call.deadline;
        let is_late = match self.answer.result.as_str() {
            "indeterminate" | "unconfirmed" => is_overdue,
            "timeout" | "unavailable" => is_overdue && expected != "indeterminate",
            "insufficient_lease" => expected == "ticket",
            "lost" => self.answer.reason.as_deref() == Some("expired"),
            _ => false,
        };
        let got = format!("{} returned {}", call.what, self.answer.result);
        if is_late { Stop::late(got, expected) } else { Stop::failed(got, expected) }
    }
}

pub(super) const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

pub(super) const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns client options with these addresses and the correct secret.
pub(super) fn options_for(addresses: Vec<String>) -> ClientOptions {
    ClientOptions { addresses, secret: Some(SECRET.to_owned()), ..ClientOptions::default() }
}

impl Harness {
    pub(super) fn new(launcher: Arc<dyn Launch>, transcript: &Transcript, settings: Settings) -> Self {
        let timeline = Arc::default();
        Self {
            launcher,
            transcript: transcript.clone(),
            servers: Servers::new(&timeline, transcript, SECRET.as_bytes()),
            timeline,
            shim: None,
            settings,
            next_id: 0,
            // Tokens fill about seven bytes, which leaves room to increment them.
            next_token: settings.seed >> 8,
        }
    }

    /// Returns a context for another client, with its own servers and transcript.
    pub(super) fn sibling(&self) -> Self {
        Self::new(Arc::clone(&self.launcher), &Transcript::new(), self.settings)
    }

    /// Starts one node per greeting and creates a client with all their addresses.
    pub(super) fn open(&mut self, greetings: &[Greeting]) -> Verdict {
        self.open_with(greetings, None)
    }

    /// Like [`open`](Self::open), with a limit on acquires in flight.
    pub(super) fn open_with(&mut self, greetings: &[Greeting], max_in_flight: Option<usize>) -> Verdict {
        let mut addresses = Vec::new();
        for greeting in greetings {
            addresses.push(self.add_node(greeting.clone())?);
        }
        self.open_as(ClientOptions { max_in_flight, ..options_for(addresses) })
    }

    /// Starts a node and returns its address, without telling the client.
    pub(super) fn add_node(&mut self, greeting: Greeting) -> Result<String, Stop> {
        self.add_secured_node(greeting, Security::default())
    }

    /// Like [`add_node`](Self::add_node), with optional TLS.
    pub(super) fn add_secured_node(
        &mut self,
        greeting: Greeting,
        security: Security,
    ) -> Result<String, Stop> {
        match self.servers.add(greeting, security) {
            Ok(address) => Ok(address.to_string()),
            Err(error) => Err(Stop::not_run(format!("cannot listen on a loopback port: {error}"))),
        }
    }

    /// Starts the shim and creates the client.
    pub(super) fn open_as(&mut self, options: ClientOptions) -> Verdict {
        let _permit = StartPermit::wait(MAX_START_DELAY);
        let shim = self.launcher.launch().map_err(|error| {
            Stop::failed(format!("cannot start the shim: {error}"), "an executable shim command")
        })?;
        self.shim = Some(RunningShim::new(shim, &self.timeline, &self.transcript));
        let call = self.call("open", |id| Command::Open { id, options })?;
        // The setup has shown that the shim starts. The lag monitor does not notice a lack of CPU time for that.
        self.expect(&call, "opened").map(drop).map_err(|stop| match stop {
            Stop::Late(failure) => Stop::Disturbed(failure),
            stop => stop,
        })
    }

    /// Opens a client with one node, and waits for the first completed handshake.
    pub(super) fn open_ready(&mut self) -> Result<Peer, Stop> {
        self.open(&[Greeting::Challenge])?;
        self.responded()
    }

    /// Opens a client with one node that challenges only the first connection, so all requests use that
    /// connection.
    pub(super) fn open_single_connection(&mut self) -> Result<Peer, Stop> {
        self.open(&[Greeting::Silence])?;
        let peer = self.connected()?;
        self.servers.greet(peer);
        self.responded_on(peer)?;
        Ok(peer)
    }

    /// Opens a client with `nodes` nodes, and waits for a completed handshake with each.
    pub(super) fn open_cluster(&mut self, nodes: usize) -> Result<Vec<Peer>, Stop> {
        self.open(&vec![Greeting::Challenge; nodes])?;
        (0..nodes).map(|node| self.responded_at(node)).collect()
    }

    /// Sends a command to the shim.
    pub(super) fn call(&mut self, what: &str, command: impl FnOnce(u64) -> Command) -> Result<Call, Stop> {
        self.next_id += 1;
        let command = command(self.next_id);
        let line = serde_json::to_string(&command).expect("commands are plain data");
        let at = Instant::now();
        let call =
            Call { id: self.next_id, at, deadline: at + TRANSPORT_TIMEOUT, what: what.to_owned(), line };
        self.transcript.event("shim", format!("command {}", call.line));
        let shim = self.shim.as_mut().expect("the client was opened");
        match shim.send(&call.line) {
            Ok(()) => Ok(call),
            Err(error) => {
                // The shim has probably exited, and its exit code is more informative than the write error.
                let until = Instant::now() + self.settings.tolerance;
                match self.timeline.take(until, |_| None::<()>) {
                    Err(missing) => Err(Self::stop(&missing, "a shim that reads commands from stdin")),
                    Ok(_) => Err(Stop::failed(
                        format!("cannot write to the shim: {error}"),
                        "a shim that reads commands from stdin",
                    )),
                }
            }
        }
    }

    pub(super) fn acquire(&mut self, args: &AcquireArgs) -> Result<Call, Stop> {
        let what = match &args.keys {
            Keys::One(key) => format!("the acquire of {}", readable(key.as_bytes())),
            Keys::Set(keys) => format!("the acquire of {} keys", keys.len()),
        };
        let call = self.call(&what, |id| Command::Acquire(args.command(id)))?;
        let wait = args.wait.filter(|wait| !wait.is_zero());
        Ok(Call { deadline: wait.map_or(call.deadline, |wait| call.at + wait), ..call })
    }

    pub(super) fn release(&mut self, ticket: &Call) -> Result<Call, Stop> {
        let of = ticket.id;
        self.call("the release", |id| Command::Release { id, of })
    }

    pub(super) fn drop_ticket(&mut self, ticket: &Call) -> Verdict {
        let of = ticket.id;
        let call = self.call("the drop", |id| Command::Drop { id, of })?;
        self.expect(&call, "dropped").map(drop)
    }

    pub(super) fn cancel(&mut self, acquire: &Call) -> Verdict {
        let of = acquire.id;
        let call = self.call("the cancel", |id| Command::Cancel { id, of })?;
        self.expect(&call, "cancelled").map(drop)
    }

    pub(super) fn close(&mut self) -> Result<Call, Stop> {
        self.call("the close", |id| Command::Close { id })
    }

    /// Waits for an unconsumed event that `pick` accepts. The timeout is generous, because cases check timing
    /// separately.
    pub(super) fn take<T>(
        &self,
        what: &str,
        pick: impl FnMut(&Event) -> Option<T>,
    ) -> Result<(Instant, T), Stop> {
        self.take_within(LONGEST_PROTOCOL_TIMEOUT, what, pick)
    }

    /// Like [`take`](Self::take), for an event that a client may delay for `time`.
    fn take_within<T>(
        &self,
        time: Duration,
        what: &str,
        pick: impl FnMut(&Event) -> Option<T>,
    ) -> Result<(Instant, T), Stop> {
        let timeout = self.settings.timeout + time;
        self.timeline.take(Instant::now() + timeout, pick).map_err(|missing| match missing {
            WaitError::TimedOut => Stop::late(format!("timed out after {} s", timeout.as_secs()), what),
            missing => Self::stop(&missing, what),
        })
    }

    /// Returns the events from position `start` on, waiting for one until `until`.
    pub(super) fn events_from(&self, start: usize, until: Instant) -> Result<Vec<(Instant, Event)>, Stop> {
        self.timeline.read_from(start, until).map_err(|error| Self::stop(&error, "a working client"))
    }

    fn stop(missing: &WaitError, what: &str) -> Stop {
        match missing {
            WaitError::TimedOut => Stop::failed("the shim is not reading commands", what),
            WaitError::Malformed(error) => Stop::failed(format!("a malformed frame {error}"), what),
            WaitError::Exited(Some(NOT_IMPLEMENTED)) => {
                Stop::not_run(format!("the shim exited with code {NOT_IMPLEMENTED}: not implemented"))
            }
            WaitError::Exited(Some(code)) => Stop::failed(format!("the shim exited with code {code}"), what),
            WaitError::Exited(None) => Stop::failed("the shim exited", what),
        }
    }

    /// Returns all matching events so far, including consumed ones.
    pub(super) fn seen<T>(&self, pick: impl FnMut(&Event) -> Option<T>) -> Vec<(Instant, T)> {
        self.timeline.seen(pick)
    }

    /// Waits for the next connection.
    pub(super) fn connected(&self) -> Result<Peer, Stop> {
        let connected = self.take("a connection", |event| match event {
            Event::Connected(peer) => Some(*peer),
            _ => None,
        });
        connected.map(|(_, peer)| peer)
    }

    /// Challenges the oldest connection that is still open. A client may close a stalled one after 2 s (`CC-8`).
    pub(super) fn greet_oldest_open(&self) -> Result<(), Stop> {
        let closed = self.seen(|event| if let Event::Eof(peer) = event { Some(*peer) } else { None });
        let connected =
            self.seen(|event| if let Event::Connected(peer) = event { Some(*peer) } else { None });
        let open = connected.into_iter().find(|(_, peer)| closed.iter().all(|(_, other)| other != peer));
        let (_, peer) =
            open.ok_or_else(|| Stop::late("every connection was closed", "an open connection"))?;
        self.servers.greet(peer);
        Ok(())
    }

    /// Waits for the next connection that answers its challenge.
    pub(super) fn responded(&self) -> Result<Peer, Stop> {
        self.responded_where(|_| true).map(|(_, peer)| peer)
    }

    /// Waits for the next connection to `node` that answers its challenge.
    pub(super) fn responded_at(&self, node: usize) -> Result<Peer, Stop> {
        self.responded_where(|peer| peer.node == node).map(|(_, peer)| peer)
    }

    pub(super) fn responded_on(&self, peer: Peer) -> Result<Instant, Stop> {
        self.responded_where(|other| other == peer).map(|(at, _)| at)
    }

    fn responded_where(&self, is_wanted: impl Fn(Peer) -> bool) -> Result<(Instant, Peer), Stop> {
        self.take("the response to a challenge", |event| match event {
            Event::Responded { peer, .. } if is_wanted(*peer) => Some(*peer),
            _ => None,
        })
    }

    /// Waits for the next acquire at any node.
    pub(super) fn next_acquire(&self) -> Result<AcquireFrame, Stop> {
        self.next_acquire_where("an acquire", |_| true)
    }

    /// Waits for the next acquire of `key`.
    pub(super) fn next_acquire_of(&self, key: &str) -> Result<AcquireFrame, Stop> {
        let what = format!("an acquire of {}", readable(key.as_bytes()));
        self.next_acquire_where(&what, |request| request.key == key.as_bytes())
    }

    fn next_acquire_where(
        &self,
        what: &str,
        is_wanted: impl Fn(&AcquireFrame) -> bool,
    ) -> Result<AcquireFrame, Stop> {
        let request = self.take(what, |event| match event {
            Event::Acquire(request) if is_wanted(request) => Some(request.clone()),
            _ => None,
        });
        request.map(|(_, request)| request)
    }

    /// Waits for the next release with this token and key.
    pub(super) fn next_release(&self, token: u64, key: &str) -> Result<ReleaseFrame, Stop> {
        let what = format!("a release of {} with token {token}", readable(key.as_bytes()));
        let release_frame = self.take(&what, |event| match event {
            Event::Release(it) if it.token == token && it.key == key.as_bytes() => Some(it.clone()),
            _ => None,
        });
        release_frame.map(|(_, release_frame)| release_frame)
    }

    /// Waits for the client to close this connection, and returns the time of the EOF.
    pub(super) fn wait_for_eof(&self, peer: Peer) -> Result<Instant, Stop> {
        let what = format!("the client closes connection {} of node {}", peer.number, peer.node);
        let eof =
            self.take(&what, |event| matches!(event, Event::Eof(other) if *other == peer).then_some(()));
        eof.map(|(at, ())| at)
    }

    /// Waits for the result of a call.
    pub(super) fn result_of(&self, call: &Call) -> Result<CallResult, Stop> {
        let (at, mut answer) = self.take(&format!("a result for {}", call.what), |event| match event {
            Event::Completed(answer) if answer.id == call.id => Some(answer.clone()),
            _ => None,
        })?;
        // SPEC.md does not distinguish a timeout during which no server was reached.
        if answer.result == "unavailable" && !self.settings.is_http {
            answer.result = "timeout".to_owned();
        }
        Ok(CallResult { at, answer })
    }

    /// Waits for the result of a release or for a resend of that release, whichever comes first.
    pub(super) fn result_or_resend(
        &self,
        release: &Call,
        token: u64,
    ) -> Result<Result<CallResult, ReleaseFrame>, Stop> {
        let (at, next) = self.take(&format!("a result for {}", release.what), |event| match event {
            Event::Completed(answer) if answer.id == release.id => Some(Ok(answer.clone())),
            Event::Release(it) if it.token == token => Some(Err(it.clone())),
            _ => None,
        })?;
        Ok(next.map(|answer| CallResult { at, answer }))
    }

    /// Checks that a call returns `result`.
    pub(super) fn expect(&self, call: &Call, result: &str) -> Result<CallResult, Stop> {
        self.expect_one_of(call, &[result])
    }

    /// Checks that a call returns one of `results`.
    pub(super) fn expect_one_of(&self, call: &Call, results: &[&str]) -> Result<CallResult, Stop> {
        self.result_of(call)?.one_of(call, results)
    }

    /// Checks that an acquire returns a ticket with this token.
    pub(super) fn expect_ticket(&self, call: &Call, token: u64) -> Result<CallResult, Stop> {
        let outcome = self.expect(call, "ticket")?;
        expect_eq("the ticket's token", &outcome.answer.token, &Some(token))?;
        Ok(outcome)
    }

    /// Returns an unused token.
    pub(super) fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Grants an acquire and returns the token.
    pub(super) fn grant(&mut self, request: &AcquireFrame) -> u64 {
        let token = self.token();
        self.grant_with(request, token);
        token
    }

    pub(super) fn grant_with(&self, request: &AcquireFrame, token: u64) {
        let AcquireFrame { owner, ref key, .. } = *request;
        self.servers.reply(request.peer, &Reply::Acquired { token, owner, key: key.clone() });
    }

    pub(super) fn reply_timed_out(&self, request: &AcquireFrame) {
        self.servers.reply(request.peer, &Reply::TimedOut { owner: request.owner, key: request.key.clone() });
    }

    pub(super) fn reply_busy(&self, request: &AcquireFrame) {
        self.servers.reply(request.peer, &Reply::Busy { owner: request.owner, key: request.key.clone() });
    }

    pub(super) fn reply_released(&self, release_frame: &ReleaseFrame) {
        let ReleaseFrame { token, ref key, .. } = *release_frame;
        self.servers.reply(release_frame.peer, &Reply::Released { token, key: key.clone() });
    }

    /// Makes the client acquire `key`, and grants it. Returns the call and the token.
    pub(super) fn hold(&mut self, key: &str) -> Result<(Call, u64), Stop> {
        let call = self.acquire(&AcquireArgs::new(key).wait(secs(30)).lease(secs(60)))?;
        let request = self.next_acquire_of(key)?;
        let token = self.grant(&request);
        self.expect_ticket(&call, token)?;
        Ok((call, token))
    }

    /// Makes the client acquire `count` keys concurrently, and grants them. Returns each call, token and key.
    pub(super) fn hold_all(&mut self, prefix: &str, count: usize) -> Result<Vec<(Call, u64, String)>, Stop> {
        let keys: Vec<_> = (0..count).map(|number| format!("{prefix}{number}")).collect();
        let args = |key: &String| AcquireArgs::new(key).wait(secs(60)).lease(secs(120));
        let calls = keys.iter().map(|key| self.acquire(&args(key))).collect::<Result<Vec<_>, _>>()?;
        let mut tokens = BTreeMap::new();
        for _ in 0..count {
            let request = self.next_acquire()?;
            tokens.insert(request.key.clone(), self.grant(&request));
        }
        let token_of = |key: &String| tokens.get(key.as_bytes()).copied().unwrap_or_default();
        let tickets: Vec<_> =
            calls.into_iter().zip(keys).map(|(call, key)| (call, token_of(&key), key)).collect();
        tickets.iter().try_for_each(|(call, token, _)| self.expect_ticket(call, *token).map(drop))?;
        Ok(tickets)
    }

    /// Drops the tickets back to back, then waits for the shim's responses.
    pub(super) fn drop_all(&mut self, tickets: &[(Call, u64, String)]) -> Verdict {
        let drop_one = |(ticket, ..): &(Call, u64, String)| {
            let of = ticket.id;
            self.call("the drop", |id| Command::Drop { id, of })
        };
        let calls = tickets.iter().map(drop_one).collect::<Result<Vec<_>, _>>()?;
        calls.iter().try_for_each(|call| self.expect(call, "dropped").map(drop))
    }

    /// Completes two acquires in sequence. Afterwards, any request that the client queued earlier has
    /// arrived, on whichever connection.
    pub(super) fn sentinel(&mut self) -> Verdict {
        for key in ["sentinel-1", "sentinel-2"] {
            let call = self.acquire(&AcquireArgs::new(key).wait(secs(30)))?;
            let request = self.next_acquire_of(key)?;
            self.reply_busy(&request);
            self.result_of(&call)?;
        }
        Ok(())
    }

    /// Makes the first node behave normally, and checks that the client reconnects and sends requests.
    pub(super) fn expect_recovery(&mut self) -> Verdict {
        self.servers.set_greeting(0, Greeting::Challenge);
        let known = self.seen(|event| matches!(event, Event::Connected(_)).then_some(())).len();
        self.responded_where(|peer| peer.number > known)?;
        self.sentinel()
    }

    /// Checks that no unconsumed acquire of `key` has arrived. Call [`sentinel`](Self::sentinel) first.
    pub(super) fn expect_no_acquire(&self, key: &str) -> Verdict {
        let unexpected = self.timeline.untaken(|event| match event {
            Event::Acquire(request) if request.key == key.as_bytes() => Some(request.peer),
            _ => None,
        });
        let key = readable(key.as_bytes());
        unexpected.map_or(Ok(()), |peer| {
            let where_to = format!("over connection {} of node {}", peer.number, peer.node);
            Err(Stop::failed(format!("an acquire of {key} {where_to}"), format!("no such acquire of {key}")))
        })
    }

    /// Checks that no unconsumed release with this token has arrived.
    pub(super) fn expect_no_release(&self, token: u64) -> Verdict {
        let unexpected = self.timeline.untaken(|event| match event {
            Event::Release(release_frame) if release_frame.token == token => Some(()),
            _ => None,
        });
        unexpected.map_or(Ok(()), |()| {
            Err(Stop::failed(format!("a release with token {token}"), "no such release"))
        })
    }

    /// Checks that the client has not closed this connection.
    pub(super) fn expect_open(&self, peer: Peer) -> Verdict {
        let eof =
            self.timeline.untaken(|event| matches!(event, Event::Eof(other) if *other == peer).then_some(()));
        eof.map_or(Ok(()), |()| {
            Err(Stop::failed("the client closed the connection", "the connection stays open"))
        })
    }
}
