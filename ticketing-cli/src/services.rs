//! Checks for `ping` that several addresses belong to one service (`XN-6`).
//!
//! Every address is asked for the same random key, and no grant is released until all have responded. One service
//! grants the key once, however many addresses it has. A follower forwards the request to its leader.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, SendError, Sender};
use std::thread;
use std::time::Duration;

use ticketing_program::Escaped;
use ticketing_program::start_thread;
use ticketing_proto::key::Key;
use ticketing_proto::limits::{Lease, MAX_LEASE};
use ticketing_proto::tls::ClientTls;
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::extended::Features;
use ticketing_tokio::{Instant, now};

use crate::connection::{Connection, resolve};
use crate::exit::Failure;
use crate::probe::request;
use crate::probe::response::Response;

/// The time for a release, and for the other IP addresses of a name once one has responded.
const QUICK_TIMEOUT: Duration = Duration::from_millis(700);
/// Time is counted in steps, so that a pause of this process counts as one step at most.
const STEP: Duration = Duration::from_millis(50);
/// The time by which the lease of the random key exceeds the wait for responses.
const LEASE_MARGIN: Duration = Duration::from_secs(1);

/// A comparison of addresses.
pub(crate) struct Check {
    pub(crate) addresses: Vec<String>,
    pub(crate) tls: Option<ClientTls>,
    pub(crate) secret: Secret,
    /// A random key that the secret covers.
    pub(crate) key: Key,
    /// The time for a response from each address.
    pub(crate) timeout: Duration,
}

/// A report from the thread of one IP address.
enum Progress {
    /// A server of the listed address with this index has sent its challenge.
    Greeted(usize),
    /// Such a server has responded. `None` if the response proves nothing.
    Finished(Option<Answer>),
}

struct Answer {
    /// The index of the listed address.
    index: usize,
    /// The listed address, with the IP address if its name has several.
    name: String,
    outcome: Outcome,
}

enum Outcome {
    Granted(Box<Grant>),
    /// Another address has the key.
    Held,
    /// A cluster node that cannot forward, with its leader's address.
    Follower(String),
}

struct Grant {
    wire: Connection,
    token: u64,
    sent_at: Instant,
    received_at: Instant,
}

impl Check {
    /// Returns the addresses that could not be compared with the others.
    ///
    /// # Errors
    /// Fails if the addresses belong to more than one service.
    pub(crate) fn run(mut self) -> Result<Vec<String>, Failure> {
        self.timeout = self.timeout.min(MAX_LEASE - LEASE_MARGIN);
        let check = Arc::new(self);
        let mut answers = check.collect_answers()?;
        answers.sort_by_key(|answer| answer.index);
        let result = check.compare(&answers);
        answers.into_iter().for_each(|answer| check.release(answer));
        result
    }

    fn lease(&self) -> Lease {
        Lease::new(self.timeout + LEASE_MARGIN).expect("`run` has limited the timeout")
    }

    fn compare(&self, answers: &[Answer]) -> Result<Vec<String>, Failure> {
        let sent_at = |answer: &Answer| match &answer.outcome {
            Outcome::Granted(grant) => Some(grant.sent_at),
            Outcome::Held | Outcome::Follower(_) => None,
        };
        let first_expiry = answers.iter().filter_map(sent_at).min().map(|at| at + self.lease().duration());
        let mut is_compared = vec![false; self.addresses.len()];
        let mut holders = Vec::new();
        let mut standalone = None;
        let mut follower = None;
        for Answer { index, name, outcome } in answers {
            match outcome {
                // After a pause of this process, one grant may have followed the expiry of another.
                Outcome::Granted(grant) if first_expiry.is_some_and(|at| at <= grant.received_at) => {}
                Outcome::Granted(grant) => {
                    is_compared[*index] = true;
                    holders.push(name.as_str());
                    if grant.wire.offer.contains(Features::STANDALONE) {
                        standalone = Some(name);
                    }
                }
                Outcome::Held => is_compared[*index] = true,
                Outcome::Follower(leader) => {
                    is_compared[*index] |= self.addresses.iter().any(|it| it.eq_ignore_ascii_case(leader));
                    follower = Some(name);
                }
            }
        }
        if holders.len() > 1 {
            return Err(self.refusal(&format!("{} each granted the same key", holders.join(" and "))));
        }
        if let (Some(standalone), Some(follower)) = (standalone, follower) {
            return Err(self.refusal(&format!("{standalone} is standalone and {follower} is a cluster node")));
        }
        let addresses = self.addresses.iter().zip(is_compared);
        Ok(addresses.filter(|(_, is_compared)| !is_compared).map(|(address, _)| address.clone()).collect())
    }

    fn refusal(&self, evidence: &str) -> Failure {
        Failure::usage(format_args!(
            "the addresses {} belong to more than one service, so a lock can have two holders: {}; list one \
             standalone server, or the nodes of one cluster",
            Escaped(&self.addresses.join(",")),
            Escaped(evidence)
        ))
    }

    /// Asks all addresses concurrently. Threads that miss the deadline are left to their own timeouts.
    fn collect_answers(self: &Arc<Self>) -> Result<Vec<Answer>, Failure> {
        let (sender, receiver) = mpsc::channel();
        for index in 0..self.addresses.len() {
            let check = Arc::clone(self);
            let sender = sender.clone();
            start_thread("services", move || check.ask_name(index, &sender))?;
        }
        drop(sender);
        let mut answers = Vec::new();
        let mut has_greeted = vec![false; self.addresses.len()];
        let mut pending = 0_usize;
        let mut waited = Duration::ZERO;
        loop {
            let is_awaited = pending > 0 || has_greeted.contains(&false);
            let timeout = if is_awaited { self.timeout } else { QUICK_TIMEOUT.min(self.timeout) };
            let step = STEP.min(timeout.saturating_sub(waited));
            let start = now();
            let progress = receiver.recv_timeout(step);
            waited += now().saturating_since(start).min(STEP);
            match progress {
                Ok(Progress::Greeted(index)) => {
                    has_greeted[index] = true;
                    pending += 1;
                }
                Ok(Progress::Finished(answer)) => {
                    answers.extend(answer);
                    pending -= 1;
                }
                Err(RecvTimeoutError::Timeout) if waited < timeout => {}
                Err(_) => return Ok(answers),
            }
        }
    }

    /// Asks each IP address of one listed address.
    fn ask_name(&self, index: usize, progress: &Sender<Progress>) {
        let address = &self.addresses[index];
        let sockets = resolve(address, self.timeout).unwrap_or_default();
        let has_several = sockets.len() > 1;
        if !has_several && self.addresses.len() == 1 {
            return;
        }
        thread::scope(|scope| {
            for socket in sockets {
                let name = if has_several { format!("{address} ({socket})") } else { address.clone() };
                let ask = move || self.ask_socket(index, name, socket, progress);
                // Without a thread, the address counts as not compared.
                drop(thread::Builder::new().spawn_scoped(scope, ask));
            }
        });
    }

    fn ask_socket(&self, index: usize, name: String, socket: SocketAddr, progress: &Sender<Progress>) {
        let Some(wire) = self.connect(&self.addresses[index], socket) else { return };
        if progress.send(Progress::Greeted(index)).is_err() {
            return;
        }
        let answer = self.acquire(wire).map(|outcome| Answer { index, name, outcome });
        if let Err(SendError(Progress::Finished(Some(late)))) = progress.send(Progress::Finished(answer)) {
            self.release(late);
        }
    }

    fn connect(&self, address: &str, socket: SocketAddr) -> Option<Connection> {
        let mut wire = Connection::open(address, socket, self.tls.as_ref(), self.timeout).ok()?;
        wire.negotiate(&self.secret, Features::FORWARDED, self.timeout).ok()?;
        Some(wire)
    }

    fn acquire(&self, mut wire: Connection) -> Option<Outcome> {
        let sent_at = now();
        match request::acquire(&mut wire, self.key.as_key_ref(), self.lease(), self.timeout).ok()? {
            Response::Granted(token) => {
                Some(Outcome::Granted(Box::new(Grant { wire, token, sent_at, received_at: now() })))
            }
            Response::Held => Some(Outcome::Held),
            Response::Moved(leader) => Some(Outcome::Follower(leader)),
            _ => None,
        }
    }

    /// Releases the answer's grant, if it has one. After a failure, the unused key expires with its lease.
    fn release(&self, answer: Answer) {
        if let Outcome::Granted(mut grant) = answer.outcome {
            drop(request::release(&mut grant.wire, self.key.as_key_ref(), grant.token, QUICK_TIMEOUT));
        }
    }
}

/// Returns the warning about the result of [`Check::run`], if there is one.
pub(crate) fn uncompared_warning(uncompared: &[String]) -> Option<String> {
    (!uncompared.is_empty()).then(|| {
        format!(
            "warning: cannot confirm that all addresses belong to one service, because {} did not execute a test \
             request; list one standalone server, or the nodes of one cluster",
            Escaped(&uncompared.join(" and "))
        )
    })
}

/// Returns `ticketing-ping-` and a random number, after `prefix`.
pub(crate) fn random_key(prefix: &str) -> Result<Key, Failure> {
    let random = getrandom::u64()
        .map_err(|error| Failure::internal(format_args!("cannot get random bytes from the OS: {error}")))?;
    Key::new(format!("{prefix}ticketing-ping-{random:016x}").as_bytes())
        .map_err(|error| Failure::usage(format_args!("--key-prefix makes an invalid key: {error}")))
}
