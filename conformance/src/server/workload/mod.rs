//! Concurrent clients whose requests and replies form a history, which is checked at the end.
//!
//! The clients only provoke bugs, and accept every reply that a request can get. [`check`] decides whether a
//! correct server could have sent those replies at those times, so a slow machine causes no false alarm.

mod check;
mod codec;
mod connection;
pub(super) mod ledger;
pub(super) mod random;
pub(super) mod record;
pub(super) mod session;

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use self::check::Violation;
use self::connection::Connection;
use self::record::{Answer, Claim, Record};
use self::session::Session;
use super::Settings;
use super::connector::Connector;
use super::context::CaseContext;
use crate::case::{Stop, Verdict};
use crate::transcript::Transcript;
use crate::wire::extended::{CHECKPOINTS, EXTENSION, SHARING};

/// The most records that a failure shows.
const MAX_EVIDENCE: usize = 16;

pub(crate) struct Workload {
    pub(crate) settings: Arc<Settings>,
    /// Connects to the server, or to the last known leader.
    connector: Arc<dyn Connector>,
    prefix: Vec<u8>,
    /// The features that extended sessions select.
    features: u16,
    /// Whether connections and nodes are expected to fail.
    has_faults: bool,
    last_id: AtomicU64,
    last_client: AtomicU64,
    history: Mutex<Vec<Record>>,
}

impl Workload {
    /// Runs `clients` against an undisturbed server, and checks the history.
    pub(crate) fn steady(context: &mut CaseContext, clients: impl FnOnce(&Self) -> Verdict) -> Verdict {
        Self::run(context, false, |_, workload| clients(workload))
    }

    /// Runs `clients`, which also inject faults, and checks the history.
    pub(crate) fn with_faults(
        context: &mut CaseContext,
        clients: impl FnOnce(&mut CaseContext, &Self) -> Verdict,
    ) -> Verdict {
        Self::run(context, true, clients)
    }

    fn run(
        context: &mut CaseContext,
        has_faults: bool,
        clients: impl FnOnce(&mut CaseContext, &Self) -> Verdict,
    ) -> Verdict {
        let settings = context.shared_settings();
        let known = [EXTENSION, SHARING, CHECKPOINTS];
        let workload = Self {
            connector: context.connector()?,
            // A seed cannot repeat a race, and its earlier run has left checkpoints and finished request ids.
            prefix: context.fork().key(""),
            features: known.into_iter().filter(|&feature| settings.offers(feature)).sum(),
            settings,
            has_faults,
            last_id: AtomicU64::new(0),
            last_client: AtomicU64::new(0),
            history: Mutex::default(),
        };
        let start = Instant::now();
        let verdict = clients(context, &workload);
        let mut history = workload.history.lock().unwrap_or_else(PoisonError::into_inner);
        history.sort_by_key(|record| record.began);
        // A violation takes precedence, because a late or disturbed attempt would be retried.
        let is_steady = !has_faults && history.iter().all(|record| record.answer.is_decided());
        if let Err(violation) = check::check(&history, is_steady) {
            workload.show(context.transcript(), &violation, &history, start);
            return Err(Stop::failed(violation.what, violation.expected));
        }
        verdict?;
        match history.iter().filter_map(Record::ticket).count() {
            0 => Err(Stop::failed(format!("no grant in {} requests", history.len()), "grants of free keys")),
            grants => {
                context.transcript().event("history", format!("{} requests, {grants} grants", history.len()));
                Ok(())
            }
        }
    }

    /// Replaces the transcript with the faults, the evidence, and the other requests of the same acquires.
    fn show(&self, transcript: &Transcript, violation: &Violation<'_>, history: &[Record], start: Instant) {
        let evidence = &violation.evidence;
        let is_evidence = |record: &Record| evidence.iter().any(|other| std::ptr::eq(*other, record));
        let is_related = |record: &&Record| evidence.iter().any(|other| other.claim.id == record.claim.id);
        let mut shown: Vec<&Record> = history.iter().filter(is_related).collect();
        shown.sort_by_key(|record| (!is_evidence(record), !record.answer.is_decided()));
        shown.truncate(MAX_EVIDENCE);
        let faults = self.settings.hooks.calls_since(start).into_iter();
        let mut lines: Vec<_> = faults.map(|(at, call)| (at, "hook".to_owned(), call)).collect();
        for record in shown {
            let after = |at: Instant| format!("after {:.3} ms", (at - record.began).as_secs_f64() * 1000.0);
            let queued = record.queued.map_or_default(|at| format!(", queued {}", after(at)));
            let mark = if is_evidence(record) { "(!) " } else { "" };
            let text = format!("{mark}{record} ({}{queued})", after(record.ended));
            lines.push((record.began, format!("C{}", record.client), text));
        }
        lines.sort();
        transcript.clear();
        lines.into_iter().for_each(|(at, who, text)| transcript.event_at(at, &who, text));
    }

    pub(crate) const fn offers(&self, feature: u16) -> bool {
        self.features & feature != 0
    }

    /// Returns a session that uses the base protocol.
    pub(crate) fn base(&self) -> Session<'_> {
        self.session(false)
    }

    /// Returns a session that uses the extension if the server offers it.
    pub(crate) fn extended(&self) -> Session<'_> {
        self.session(self.offers(EXTENSION))
    }

    /// Returns sessions that alternate between both protocols.
    pub(crate) fn sessions<const N: usize>(&self) -> [Session<'_>; N] {
        std::array::from_fn(|index| if index % 2 == 0 { self.extended() } else { self.base() })
    }

    fn session(&self, is_extended: bool) -> Session<'_> {
        Session::new(self, self.last_client.fetch_add(1, Ordering::Relaxed) + 1, is_extended)
    }

    /// Waits until the service grants locks again.
    pub(crate) fn await_service(&self, limit: Duration) -> Verdict {
        let deadline = Instant::now() + limit;
        let mut session = self.base();
        loop {
            // An unanswered acquire may have been granted, so each needs its own key.
            let name = format!("probe-{}", self.next_id());
            let record = session.call(session.claim(&[&name], 1, 5).acquire(0))?;
            match record.ticket() {
                Some(ticket) => return session.release_all(&[ticket]),
                None if Instant::now() > deadline => {
                    return Err(Stop::late(
                        record.to_string(),
                        format!("a grant within {limit:?} of the fault"),
                    ));
                }
                None => thread::sleep(Duration::from_millis(50)),
            }
        }
    }

    /// Waits until a node sends a challenge, or until it no longer does. Returns whether that happened in time.
    pub(crate) fn await_listening(&self, node: usize, is_expected: bool, limit: Duration) -> bool {
        let deadline = Instant::now() + limit;
        while self.connect(node).and_then(|mut it| it.challenge(deadline)).is_ok() != is_expected {
            if Instant::now() > deadline {
                return false;
            }
            thread::sleep(Duration::from_millis(50));
        }
        true
    }

    /// Returns whether the server says that it has no state directory (`CP-3`).
    pub(crate) fn denies_state(&self) -> Result<bool, Stop> {
        if !self.offers(CHECKPOINTS) {
            return Ok(false);
        }
        let mut session = self.extended();
        let ticket = session.hold(&[ledger::JOB], 1, 5)?;
        let answer = session.insist(ticket.advance(0))?.answer;
        session.insist(ticket.release())?;
        Ok(matches!(answer, Answer::Rejected(reason) if reason == "no_state_dir"))
    }

    fn connect(&self, node: usize) -> io::Result<Connection> {
        let link = match &self.settings.cluster {
            Some(cluster) => cluster.nodes[node].connect(),
            None => self.connector.connect(),
        };
        link.map(Connection::new)
    }

    fn claim(&self, names: &[&str], limit: u16, lease: u8, is_extended: bool) -> Arc<Claim> {
        let id = self.next_id();
        Arc::new(Claim {
            id,
            request_id: fastrand::u128(1..).to_be_bytes(),
            keys: names.iter().map(|name| [&self.prefix, name.as_bytes()].concat()).collect(),
            limit,
            lease,
            label: if is_extended { format!("#{id}").into_bytes() } else { Vec::new() },
        })
    }

    /// Returns the number of requests that have ended.
    pub(crate) fn requests(&self) -> usize {
        self.history.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Returns a number that is greater than all earlier ones.
    pub(crate) fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn is_id(&self, number: u64) -> bool {
        number <= self.last_id.load(Ordering::Relaxed)
    }

    fn record(&self, record: Record) {
        self.history.lock().unwrap_or_else(PoisonError::into_inner).push(record);
    }
}
