//! Clients that contend for a few locks with random requests of every offered kind.

use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};
use std::thread;
use std::time::{Duration, Instant};

use super::Workload;
use super::record::{Action, Answer, Record, Request, Ticket};
use super::session::Session;
use crate::case::{Stop, Verdict};
use crate::wire::extended::{CHECKPOINTS, SHARING};

const CLIENTS: usize = 8;
/// The limit of a reader.
const SHARED: u16 = u16::MAX;
/// How long a client repeats a request that no node has decided.
const RETRY_PERIOD: Duration = Duration::from_secs(3);
/// The key that has a checkpoint.
const JOB: &str = "a";

/// The names and limit of each kind of acquire. The base protocol has only the first four.
const LOCKS: &[(&[&str], u16)] = &[
    (&[JOB], 1),
    (&["b"], 1),
    (&["c"], 1),
    (&["shared"], 1),
    (&[JOB, "b"], 1),
    (&["b", "c"], 1),
    (&["semaphore"], 2),
    (&["semaphore"], 2),
    (&["semaphore"], 3),
    (&["shared"], SHARED),
    (&["shared"], SHARED),
];

/// Controls the running clients.
#[derive(Default)]
pub(crate) struct Clients {
    /// Each client holds this from an acquire to its release.
    activity: RwLock<()>,
    should_stop: AtomicBool,
}

impl Clients {
    /// Runs the clients while `meanwhile` runs.
    pub(crate) fn run(workload: &Workload, meanwhile: impl FnOnce(&Self) -> Verdict) -> Verdict {
        let clients = Self::default();
        thread::scope(|scope| {
            let sessions = workload.sessions::<CLIENTS>().into_iter().zip(0..);
            let start = |(session, index)| {
                let client = Client::new(workload, session, index);
                scope.spawn(|| client.run(&clients))
            };
            let threads: Vec<_> = sessions.map(start).collect();
            // A panic must not leave the clients running.
            let stopper = DropGuard::new(&clients.should_stop, |flag| flag.store(true, Ordering::Relaxed));
            let mut verdicts = vec![meanwhile(&clients)];
            drop(stopper);
            verdicts
                .extend(threads.into_iter().map(|thread| thread.join().expect("a client does not panic")));
            // A failure must not hide behind lateness, which would be retried.
            verdicts.sort_by_key(|verdict| !matches!(verdict, Err(Stop::Failed(_))));
            verdicts.into_iter().collect()
        })
    }

    /// Waits until the clients hold nothing, and keeps them idle until the guard is dropped.
    pub(crate) fn hold_back(&self) -> RwLockWriteGuard<'_, ()> {
        self.activity.write().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Client<'a> {
    workload: &'a Workload,
    session: Session<'a>,
    random: fastrand::Rng,
}

impl<'a> Client<'a> {
    fn new(workload: &'a Workload, mut session: Session<'a>, index: usize) -> Self {
        // Half of the clients leave a paused leader, and the others are still there when it resumes.
        if workload.has_faults && index < CLIENTS / 2 {
            session.timeout = Duration::from_secs(1);
        }
        if let Some(cluster) = workload.settings.cluster.as_ref().filter(|_| workload.has_faults) {
            session.move_to(index % cluster.nodes.len());
        }
        Self { workload, session, random: fastrand::Rng::with_seed(workload.settings.seed ^ index as u64) }
    }

    fn run(mut self, clients: &Clients) -> Verdict {
        while !clients.should_stop.load(Ordering::Relaxed) {
            // Faults take long, so pauses limit the load and the history.
            if self.workload.has_faults {
                thread::sleep(Duration::from_millis(self.random.u64(..60)));
            }
            let _active = clients.activity.read().unwrap_or_else(PoisonError::into_inner);
            if let Some(ticket) = self.acquire()? {
                self.work(&ticket)?;
                self.release(&ticket)?;
            }
        }
        Ok(())
    }

    fn acquire(&mut self) -> Result<Option<Ticket>, Stop> {
        let kinds = match self.session.is_extended {
            false => 4,
            true if self.workload.offers(SHARING) => LOCKS.len(),
            true => 6,
        };
        let (names, limit) = LOCKS[self.random.usize(..kinds)];
        // With faults, a short lease frees the holds whose grants were lost.
        let claim = self.session.claim(names, limit, if self.workload.has_faults { 3 } else { 10 });
        let wait = self.random.u8(..=2);
        if self.session.is_extended && self.one_in(10) {
            // The cancel races with the grant.
            let ids = self.session.post([claim.acquire(wait)])?;
            self.session.wait_queued(&ids)?;
            self.call(&claim.cancel())?;
            self.session.wait_all(&ids)?;
            return Ok(None);
        }
        let mut record = self.session.call(claim.acquire(wait))?;
        if self.session.is_extended && matches!(record.answer, Answer::Unknown(_)) {
            record = self.call(&claim.request(Action::Acquire { wait, attempt: 1 }))?;
            if record.ticket().is_none() {
                self.call(&claim.cancel())?;
            }
        }
        Ok(record.ticket())
    }

    fn work(&mut self, ticket: &Ticket) -> Verdict {
        let claim = &ticket.claim;
        // Other grants must arrive during the hold to prove an overlap.
        thread::sleep(Duration::from_micros(self.random.u64(..3000)));
        if !self.session.is_extended {
            return Ok(());
        }
        if self.one_in(3) {
            let lease = self.random.u8(1..=claim.lease);
            self.call(&ticket.renew(lease))?;
        }
        if self.workload.offers(SHARING) && self.one_in(3) {
            self.call(&claim.query())?;
        }
        let is_job = matches!(&claim.keys[..], [key] if key[self.workload.prefix.len()..] == *JOB.as_bytes());
        if self.workload.offers(CHECKPOINTS) && is_job {
            let number = if self.one_in(2) { 0 } else { self.workload.next_id() };
            self.call(&ticket.advance(number))?;
        }
        Ok(())
    }

    fn release(&mut self, ticket: &Ticket) -> Verdict {
        let is_cancelled = self.session.is_extended && self.one_in(8);
        let request = if is_cancelled { ticket.claim.cancel() } else { ticket.release() };
        if self.call(&request)?.answer != Answer::Confirmed {
            self.call(&ticket.release())?;
        }
        // A stale holder must not affect the next one.
        if self.one_in(4) {
            let stale = match self.random.u8(..3) {
                0 if self.session.is_extended => ticket.renew(1),
                1 if self.session.is_extended => ticket.claim.cancel(),
                _ => ticket.release(),
            };
            self.call(&stale)?;
        }
        Ok(())
    }

    /// Sends a request until a node decides it, and gives up after a while. With faults, the first try
    /// sometimes goes to a random node.
    fn call(&mut self, request: &Request) -> Result<Record, Stop> {
        if let Some(cluster) = &self.workload.settings.cluster
            && self.workload.has_faults
            && self.session.is_idle()
            && self.one_in(20)
        {
            self.session.move_to(self.random.usize(..cluster.nodes.len()));
        }
        let mut request = request.clone();
        let mut record = self.session.call(request.clone())?;
        let deadline = Instant::now() + RETRY_PERIOD;
        while !record.answer.is_decided() && Instant::now() < deadline {
            if let Action::Acquire { attempt, .. } = &mut request.action {
                *attempt += 1;
            }
            record = self.session.call(request.clone())?;
        }
        Ok(record)
    }

    fn one_in(&mut self, count: u8) -> bool {
        self.random.u8(..count) == 0
    }
}
