//! The context of a client case: the scripted servers, the client under test and its observed events.

mod ask;
mod times;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) use ask::Ask;

use super::Settings;
use super::protocol::{Acquire, Answer, Command, Setting};
use super::servers::{Greeting, Servers};
use super::shim::{Launch, NOT_IMPLEMENTED, Running};
use super::socket::Security;
use super::timeline::{Asked, Event, GivenBack, Missing, Peer, Timeline};
use crate::case::{Stop, Verdict};
use crate::transcript::{Transcript, readable};
use crate::wire::Reply;

/// The longest protocol timeout that a case waits for (`CC-4`).
const LONGEST: Duration = Duration::from_secs(10);
/// The shared secret of the scripted servers.
pub(super) const SECRET: &str = "the secret of this installation";

/// The context of a client case.
pub(super) struct Harness {
    launcher: Arc<dyn Launch>,
    transcript: Transcript,
    timeline: Arc<Timeline>,
    pub(super) servers: Servers,
    shim: Option<Running>,
    settings: Settings,
    next_id: u64,
    next_token: u64,
}

/// A command that was sent to the shim.
#[derive(Clone, Debug)]
pub(super) struct Call {
    id: u64,
    /// The time just before the command was written.
    pub(super) at: Instant,
    what: String,
}

/// The result of a call and its arrival time.
#[derive(Clone, Debug)]
pub(super) struct Ending {
    pub(super) at: Instant,
    pub(super) answer: Answer,
}

pub(super) const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

pub(super) const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns client options with these addresses and the correct secret.
pub(super) fn to(addresses: Vec<String>) -> Setting {
    Setting { addresses, secret: Some(SECRET.to_owned()), ..Setting::default() }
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
        self.open_as(Setting { max_in_flight, ..to(addresses) })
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
    pub(super) fn open_as(&mut self, setting: Setting) -> Verdict {
        let shim = self.launcher.launch().map_err(|error| {
            Stop::failed(format!("cannot start the shim: {error}"), "an executable shim command")
        })?;
        self.shim = Some(Running::new(shim, &self.timeline, &self.transcript));
        let call = self.call("open", |id| Command::Open { id, token: setting.secret.clone(), setting })?;
        self.expect(&call, "opened").map(drop)
    }

    /// Opens a client with one node, and waits for the first completed handshake.
    pub(super) fn open_ready(&mut self) -> Result<Peer, Stop> {
        self.open(&[Greeting::Challenge])?;
        self.responded()
    }

    /// Opens a client with one node that challenges only the first connection, so all requests use that
    /// connection.
    pub(super) fn open_narrow(&mut self) -> Result<Peer, Stop> {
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

    fn call(&mut self, what: &str, command: impl FnOnce(u64) -> Command) -> Result<Call, Stop> {
        self.next_id += 1;
        let command = command(self.next_id);
        let line = serde_json::to_string(&command).expect("commands are plain data");
        let call = Call { id: self.next_id, at: Instant::now(), what: what.to_owned() };
        self.transcript.event("shim", format!("command {line}"));
        let shim = self.shim.as_mut().expect("the client was opened");
        match shim.send(&line) {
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

    pub(super) fn acquire(&mut self, ask: &Ask) -> Result<Call, Stop> {
        let Ask { key, budget, wait, lease, grace, is_try } = ask.clone();
        let in_ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let what = format!("the acquire of {}", readable(key.as_bytes()));
        self.call(&what, |id| {
            Command::Acquire(Acquire {
                id,
                key,
                min_work_budget_ms: in_ms(budget),
                wait_ms: wait.map(in_ms),
                lease_ms: lease.map(in_ms),
                response_grace_ms: grace.map(in_ms),
                is_try,
            })
        })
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
        let patience = self.settings.timeout + LONGEST;
        self.timeline.take(Instant::now() + patience, pick).map_err(|missing| match missing {
            Missing::TimedOut => Stop::failed(format!("timed out after {} s", patience.as_secs()), what),
            missing => Self::stop(&missing, what),
        })
    }

    fn stop(missing: &Missing, what: &str) -> Stop {
        match missing {
            Missing::TimedOut => Stop::failed("the shim is not reading commands", what),
            Missing::Noise(noise) => Stop::failed(format!("a malformed frame {noise}"), what),
            Missing::Exited(Some(NOT_IMPLEMENTED)) => {
                Stop::not_run(format!("the shim exited with code {NOT_IMPLEMENTED}: not implemented"))
            }
            Missing::Exited(Some(code)) => Stop::failed(format!("the shim exited with code {code}"), what),
            Missing::Exited(None) => Stop::failed("the shim exited", what),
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
    pub(super) fn asked(&self) -> Result<Asked, Stop> {
        self.asked_where("an acquire", |_| true)
    }

    /// Waits for the next acquire of `key`.
    pub(super) fn asked_for(&self, key: &str) -> Result<Asked, Stop> {
        let what = format!("an acquire of {}", readable(key.as_bytes()));
        self.asked_where(&what, |asked| asked.key == key.as_bytes())
    }

    fn asked_where(&self, what: &str, is_wanted: impl Fn(&Asked) -> bool) -> Result<Asked, Stop> {
        let asked = self.take(what, |event| match event {
            Event::Asked(asked) if is_wanted(asked) => Some(asked.clone()),
            _ => None,
        });
        asked.map(|(_, asked)| asked)
    }

    /// Waits for the next release with this token and key.
    pub(super) fn given_back(&self, token: u64, key: &str) -> Result<GivenBack, Stop> {
        let what = format!("a release of {} with token {token}", readable(key.as_bytes()));
        let given_back = self.take(&what, |event| match event {
            Event::GivenBack(it) if it.token == token && it.key == key.as_bytes() => Some(it.clone()),
            _ => None,
        });
        given_back.map(|(_, given_back)| given_back)
    }

    /// Waits for the client to close this connection, and returns the time of the EOF.
    pub(super) fn ended(&self, peer: Peer) -> Result<Instant, Stop> {
        let what = format!("the client closes connection {} of node {}", peer.number, peer.node);
        let ended =
            self.take(&what, |event| matches!(event, Event::Ended(other) if *other == peer).then_some(()));
        ended.map(|(at, ())| at)
    }

    /// Waits for the result of a call.
    pub(super) fn ending(&self, call: &Call) -> Result<Ending, Stop> {
        let (at, answer) = self.take(&format!("a result for {}", call.what), |event| match event {
            Event::Answered(answer) if answer.id == call.id => Some(answer.clone()),
            _ => None,
        })?;
        Ok(Ending { at, answer })
    }

    /// Waits for the result of a release or for a resend of that release, whichever comes first.
    pub(super) fn ending_or_again(
        &self,
        release: &Call,
        token: u64,
    ) -> Result<Result<Ending, GivenBack>, Stop> {
        let (at, next) = self.take(&format!("a result for {}", release.what), |event| match event {
            Event::Answered(answer) if answer.id == release.id => Some(Ok(answer.clone())),
            Event::GivenBack(it) if it.token == token => Some(Err(it.clone())),
            _ => None,
        })?;
        Ok(next.map(|answer| Ending { at, answer }))
    }

    /// Checks that a call returns `result`.
    pub(super) fn expect(&self, call: &Call, result: &str) -> Result<Ending, Stop> {
        self.expect_one_of(call, &[result])
    }

    /// Checks that a call returns one of `results`.
    pub(super) fn expect_one_of(&self, call: &Call, results: &[&str]) -> Result<Ending, Stop> {
        let ending = self.ending(call)?;
        match results.contains(&ending.answer.result.as_str()) {
            true => Ok(ending),
            false => Err(Stop::failed(
                format!("{} returned {}", call.what, ending.answer.result),
                results.join(" or "),
            )),
        }
    }

    /// Checks that an acquire returns a ticket with this token.
    pub(super) fn expect_ticket(&self, call: &Call, token: u64) -> Result<Ending, Stop> {
        let ending = self.expect(call, "ticket")?;
        match ending.answer.token {
            Some(given) if given == token => Ok(ending),
            given => Err(Stop::failed(format!("a ticket with token {given:?}"), format!("token {token}"))),
        }
    }

    /// Returns an unused token.
    pub(super) fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Grants an acquire and returns the token.
    pub(super) fn grant(&mut self, asked: &Asked) -> u64 {
        let token = self.token();
        self.grant_with(asked, token);
        token
    }

    pub(super) fn grant_with(&self, asked: &Asked, token: u64) {
        let Asked { owner, ref key, .. } = *asked;
        self.servers.reply(asked.peer, &Reply::Acquired { token, owner, key: key.clone() });
    }

    pub(super) fn time_out(&self, asked: &Asked) {
        self.servers.reply(asked.peer, &Reply::TimedOut { owner: asked.owner, key: asked.key.clone() });
    }

    pub(super) fn refuse(&self, asked: &Asked) {
        self.servers.reply(asked.peer, &Reply::Busy { owner: asked.owner, key: asked.key.clone() });
    }

    pub(super) fn confirm(&self, given_back: &GivenBack) {
        let GivenBack { token, ref key, .. } = *given_back;
        self.servers.reply(given_back.peer, &Reply::Released { token, key: key.clone() });
    }

    /// Makes the client acquire `key`, and grants it. Returns the call and the token.
    pub(super) fn hold(&mut self, key: &str) -> Result<(Call, u64), Stop> {
        let call = self.acquire(&Ask::new(key).wait(secs(30)).lease(secs(60)))?;
        let asked = self.asked_for(key)?;
        let token = self.grant(&asked);
        self.expect_ticket(&call, token)?;
        Ok((call, token))
    }

    /// Makes the client acquire `count` keys concurrently, and grants them. Returns each call, token and key.
    pub(super) fn hold_all(&mut self, prefix: &str, count: usize) -> Result<Vec<(Call, u64, String)>, Stop> {
        let keys: Vec<_> = (0..count).map(|number| format!("{prefix}{number}")).collect();
        let ask = |key: &String| Ask::new(key).wait(secs(60)).lease(secs(120));
        let calls = keys.iter().map(|key| self.acquire(&ask(key))).collect::<Result<Vec<_>, _>>()?;
        let mut tokens = BTreeMap::new();
        for _ in 0..count {
            let asked = self.asked()?;
            tokens.insert(asked.key.clone(), self.grant(&asked));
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
            let call = self.acquire(&Ask::new(key).wait(secs(30)))?;
            let asked = self.asked_for(key)?;
            self.refuse(&asked);
            self.ending(&call)?;
        }
        Ok(())
    }

    /// Makes the first node behave normally, and checks that the client reconnects and sends requests.
    pub(super) fn is_at_work_again(&mut self) -> Verdict {
        self.servers.set_greeting(0, Greeting::Challenge);
        let known = self.seen(|event| matches!(event, Event::Connected(_)).then_some(())).len();
        self.responded_where(|peer| peer.number > known)?;
        self.sentinel()
    }

    /// Checks that no unconsumed acquire of `key` has arrived. Call [`sentinel`](Self::sentinel) first.
    pub(super) fn never_asked(&self, key: &str) -> Verdict {
        let rogue = self.timeline.untaken(|event| match event {
            Event::Asked(asked) if asked.key == key.as_bytes() => Some(asked.peer),
            _ => None,
        });
        let key = readable(key.as_bytes());
        rogue.map_or(Ok(()), |peer| {
            let where_to = format!("over connection {} of node {}", peer.number, peer.node);
            Err(Stop::failed(format!("an acquire of {key} {where_to}"), format!("no such acquire of {key}")))
        })
    }

    /// Checks that no unconsumed release with this token has arrived.
    pub(super) fn never_given_back(&self, token: u64) -> Verdict {
        let rogue = self.timeline.untaken(|event| match event {
            Event::GivenBack(given_back) if given_back.token == token => Some(()),
            _ => None,
        });
        rogue.map_or(Ok(()), |()| {
            Err(Stop::failed(format!("a release with token {token}"), "no such release"))
        })
    }

    /// Checks that the client has not closed this connection.
    pub(super) fn still_open(&self, peer: Peer) -> Verdict {
        let ended = self
            .timeline
            .untaken(|event| matches!(event, Event::Ended(other) if *other == peer).then_some(()));
        ended.map_or(Ok(()), |()| {
            Err(Stop::failed("the client closed the connection", "the connection stays open"))
        })
    }
}
