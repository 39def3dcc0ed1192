//! Contended workloads with a checked history. They run in isolation, so that they delay no timed case and draw
//! consecutive tokens.

use std::thread;
use std::time::{Duration, Instant};

use crate::case::{Case, Stop, Verdict};
use crate::lag::LagMonitor;
use crate::server::context::CaseContext;
use crate::server::workload::Workload;
use crate::server::workload::random::Clients;
use crate::server::workload::record::{Answer, Record, Request, Ticket};
use crate::server::workload::session::Session;
use crate::wire::extended::SHARING;

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "workload/tokens",
        &["FI-6", "OP-1", "OP-5"],
        "Thousands of grants on several connections have unique, increasing tokens.",
        |context| Workload::steady(context, tokens),
    )
    .alone(),
    Case::new(
        "workload/bursts",
        &["OP-1", "OP-2", "OP-4", "OP-5", "XS-1", "XR-1", "SH-2", "SH-4"],
        "Simultaneous acquires never exceed a key's limit or share a slot, and only one of two simultaneous \
         releases ends a hold.",
        |context| Workload::steady(context, bursts),
    )
    .alone(),
    Case::new(
        "workload/hand-overs",
        &["OP-5", "OP-6", "OP-9", "XA-3", "XR-1", "SH-2"],
        "A released, cancelled or expired lock passes to its waiter, whatever arrives at that instant.",
        |context| Workload::steady(context, hand_overs),
    )
    .alone(),
    Case::new(
        "workload/mixed",
        &["OP-4", "OP-9", "FI-6", "XA-3", "XA-6", "XA-8", "XR-1", "SH-2", "SH-4", "WA-3", "WA-5", "CP-2"],
        "Concurrent clients that use every offered feature on a few keys observe a linearizable history.",
        |context| Workload::steady(context, mixed),
    )
    .alone(),
];

/// How long a workload runs at most, once it has done a quarter of its steps.
const DURATION: Duration = Duration::from_millis(1500);
/// How long a workload runs at most against a slower server.
const MAX_DURATION: Duration = Duration::from_secs(5);
/// How long a workload runs at most on an overloaded machine, where a few steps would prove little.
const OVERLOADED_DURATION: Duration = Duration::from_secs(20);
/// The scheduling delay from which the machine counts as overloaded.
const OVERLOAD: Duration = Duration::from_millis(100);

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const LEASE: u8 = 10;
const WAIT: u8 = 5;

/// Starts the clock of a workload with `count` steps. The result says whether to continue after some of them.
fn budget(count: usize) -> impl Fn(usize) -> bool {
    let start = Instant::now();
    let monitor = LagMonitor::start();
    move |done| {
        let limit = match done < count / 4 {
            true if monitor.lateness_since(start) >= OVERLOAD => OVERLOADED_DURATION,
            true => MAX_DURATION,
            false => DURATION,
        };
        done < count && start.elapsed() < limit
    }
}

/// Counts up to `count`, or until the workload's time has passed.
fn rounds(count: usize) -> impl Iterator<Item = usize> {
    let has_time = budget(count);
    (0..).take_while(move |&round| has_time(round))
}

/// Sends each session's requests before it waits for any reply, and returns each session's grants.
fn race(
    sessions: &mut [Session<'_>],
    mut requests: impl FnMut(usize, &Session<'_>) -> Vec<Request>,
) -> Result<Vec<Vec<Ticket>>, Stop> {
    let batches: Vec<_> =
        sessions.iter().enumerate().map(|(index, session)| requests(index, session)).collect();
    let posted = sessions.iter_mut().zip(batches).map(|(session, batch)| session.post(batch));
    let ids: Vec<_> = posted.collect::<Result<_, _>>()?;
    sessions.iter_mut().zip(ids).map(|(session, ids)| session.tickets(&ids)).collect()
}

fn releases(tickets: &[Ticket]) -> Vec<Request> {
    tickets.iter().map(Ticket::release).collect()
}

/// Returns an acquire of each of the [`NAMES`].
fn acquires(session: &Session<'_>, limit: u16, wait: u8) -> Vec<Request> {
    NAMES.iter().map(|name| session.claim(&[name], limit, LEASE).acquire(wait)).collect()
}

fn tokens(workload: &Workload) -> Verdict {
    const KEYS: usize = 20;
    const GRANTS: usize = 10_000;
    let mut sessions = workload.sessions::<4>();
    let mut held = vec![Vec::new(); sessions.len()];
    for round in rounds(GRANTS / KEYS / sessions.len()) {
        held = race(&mut sessions, |index, session| {
            // Alternating keys keeps the acquires independent of the releases that travel with them.
            let names = (0..KEYS).map(|key| format!("{index}-{key}-{}", round % 2));
            let acquires = names.map(|name| session.claim(&[&name], 1, LEASE).acquire(0));
            releases(&held[index]).into_iter().chain(acquires).collect()
        })?;
    }
    race(&mut sessions, |index, _| releases(&held[index])).map(drop)
}

fn bursts(workload: &Workload) -> Verdict {
    let mut sessions = workload.sessions::<6>();
    for round in rounds(120) {
        // Each connection gets its turn to be first.
        sessions.rotate_left(1);
        let held = race(&mut sessions, |index, session| match round % 5 {
            1 if session.is_extended => {
                let pairs = NAMES.windows(2).skip(index / 2 % 2).step_by(2);
                pairs.map(|pair| session.claim(pair, 1, LEASE).acquire(0)).collect()
            }
            2 | 3 if workload.offers(SHARING) && session.is_extended => acquires(session, 2, 0),
            2 if workload.offers(SHARING) => Vec::new(),
            _ => acquires(session, 1, 0),
        })?;
        // Two sessions of the same protocol release each hold, and a third one renews it.
        let count = held.len();
        race(&mut sessions, |index, session| {
            let renewed = held[(index + 4) % count].iter().filter(|_| session.is_extended);
            let renewals = renewed.map(|ticket| ticket.renew(LEASE));
            renewals.chain(releases(&held[index])).chain(releases(&held[(index + 2) % count])).collect()
        })?;
    }
    Ok(())
}

fn hand_overs(workload: &Workload) -> Verdict {
    let mut sessions = workload.sessions::<5>();
    hand_over_at_expiry(&mut sessions)?;
    for round in rounds(80) {
        sessions.rotate_left(1);
        let [waiter, rivals @ ..] = &mut sessions;
        // The holder's requests leave between those of the newcomers.
        let holder = round % rivals.len();
        let ids = rivals[holder].post(acquires(&rivals[holder], 1, 0))?;
        let held = rivals[holder].tickets(&ids)?;
        let waiting = waiter.post(acquires(waiter, 1, WAIT))?;
        waiter.wait_queued(&waiting)?;
        let overtakers = race(rivals, |index, session| {
            let limit =
                if session.is_extended && workload.offers(SHARING) { 1 + round as u16 % 2 } else { 1 };
            let mut requests = acquires(session, limit, 0);
            if index != holder {
                return [requests, acquires(session, limit, 0)].concat();
            }
            let is_cancelled = session.is_extended && round % 3 == 0;
            let ends = held.iter().map(|it| if is_cancelled { it.claim.cancel() } else { it.release() });
            requests.splice(..0, ends);
            requests
        })?;
        race(rivals, |index, _| releases(&overtakers[index]))?;
        release_waiters(waiter, &waiting)?;
    }
    Ok(())
}

/// Lets leases expire under a stream of newcomers, while their holder renews half of them at the last moment.
fn hand_over_at_expiry(sessions: &mut [Session<'_>; 5]) -> Verdict {
    const MARGIN: Duration = Duration::from_millis(50);
    const STEP: Duration = Duration::from_millis(10);
    let [holder, waiter, rivals @ ..] = sessions;
    let mut held = Vec::new();
    let mut waiting = Vec::new();
    let mut deadlines = Vec::new();
    for name in NAMES {
        deadlines.push(Instant::now() + Duration::from_secs(1));
        held.extend(holder.call(holder.claim(&[name], 1, 1).acquire(0))?.ticket());
        waiting.extend(waiter.post([waiter.claim(&[name], 1, LEASE).acquire(WAIT)])?);
        thread::sleep(STEP);
    }
    let end = Instant::now() + Duration::from_secs(1) + MARGIN;
    waiter.wait_queued(&waiting)?;
    thread::sleep((deadlines[0] - MARGIN).saturating_duration_since(Instant::now()));
    let mut renewals: Vec<_> = held.iter().zip(deadlines).step_by(2).filter(|_| holder.is_extended).collect();
    let mut renewing = Vec::new();
    while Instant::now() < end {
        let due = renewals.extract_if(.., |(_, deadline)| *deadline <= Instant::now());
        renewing.extend(holder.post(due.map(|(ticket, _)| ticket.renew(LEASE)))?);
        let overtakers = race(rivals, |_, session| acquires(session, 1, 0))?;
        race(rivals, |index, _| releases(&overtakers[index]))?;
    }
    holder.wait_all(&renewing)?;
    holder.release_all(&held)?;
    release_waiters(waiter, &waiting)
}

/// Waits until the waiters have their turn, and releases their holds.
fn release_waiters(session: &mut Session<'_>, ids: &[u64]) -> Verdict {
    let records = session.wait_all(ids)?;
    session.release_all(&records.iter().filter_map(Record::ticket).collect::<Vec<_>>())?;
    match records.iter().find(|record| record.answer == Answer::TimedOut) {
        Some(record) => Err(Stop::late(record.to_string(), "a grant, because the hold has ended")),
        None => Ok(()),
    }
}

fn mixed(workload: &Workload) -> Verdict {
    const REQUESTS: usize = 4000;
    Clients::run(workload, |_| {
        let has_time = budget(REQUESTS);
        while has_time(workload.requests()) {
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    })
}
