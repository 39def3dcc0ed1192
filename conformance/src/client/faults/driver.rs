//! Runs the scenarios of a case concurrently on one client.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::super::harness::{Harness, millis, secs};
use super::super::protocol::ClientOptions;
use super::super::servers::Greeting;
use super::super::timeline::Event;
use super::scenario::Scenario;
use super::server::{Request, Server};
use super::table::{Dialect, Kind, Move, Op, Step};
use crate::case::{Stop, Verdict};
use crate::transcript::Transcript;
use crate::wire::extended::EXTENSION;

/// The interval between two checks for due moves.
const TICK: Duration = millis(25);
/// The time over which the scenarios start, so that few requests share the fate of a connection.
const RAMP: Duration = secs(4);
/// How long the longest scenario takes with a client that renews at the end of each lease.
const LONGEST: Duration = secs(28);

/// Runs every fault of one kind at every step.
pub(super) fn run(harness: &mut Harness, dialect: Dialect, steps: &[Step], kind: Kind) -> Verdict {
    let mut scenarios = Vec::new();
    for step in steps {
        for fault in step.faults(dialect, kind) {
            scenarios.push(Scenario::new(format!("k{}", scenarios.len()), *step, fault));
        }
    }
    // With spare nodes, a client that backs off from one (`CC-3`) still has a connection.
    let nodes = if kind == Kind::Disconnects && dialect != Dialect::Http { 24 } else { 3 };
    let mut driver = Driver {
        harness: harness.sibling(),
        server: Server::new(dialect, nodes),
        scenarios,
        started: 0,
        orphans: Vec::new(),
        owners: HashMap::new(),
        culprit: None,
    };
    let verdict = driver.open(nodes).and_then(|()| driver.run());
    match (verdict, driver.culprit) {
        (Ok(()), _) => {
            harness.transcript.event("suite", format!("{} scenarios passed", driver.scenarios.len()));
            Ok(())
        }
        (Err(mut stop), Some(index)) => {
            let scenario = &driver.scenarios[index];
            if let Stop::Failed(failure) | Stop::Late(failure) = &mut stop {
                failure.got = format!("{}: {}", scenario.name(), failure.got);
            }
            harness.transcript.replace_with(&scenario.transcript);
            Err(stop)
        }
        (Err(stop), None) => {
            harness.transcript.replace_with(&driver.harness.transcript);
            Err(stop)
        }
    }
}

struct Driver {
    harness: Harness,
    server: Server,
    scenarios: Vec<Scenario>,
    /// The number of scenarios that have started.
    started: usize,
    /// The cancels whose acquire has not arrived.
    orphans: Vec<Request>,
    /// The scenario of each request id.
    owners: HashMap<u128, usize>,
    /// The scenario that ended the run.
    culprit: Option<usize>,
}

impl Driver {
    fn open(&mut self, nodes: usize) -> Verdict {
        let harness = &mut self.harness;
        match self.server.dialect {
            Dialect::Base => {
                harness.open(&vec![Greeting::Challenge; nodes])?;
                // No base scenario requires a ticket, so this shows that the client sends requests at all.
                harness.sentinel()?;
            }
            Dialect::Extended => {
                harness.open(&vec![Greeting::Offer(EXTENSION); nodes])?;
                harness.require("extension")?;
            }
            Dialect::Http => {
                let options = harness.http_nodes(nodes)?;
                harness.open_http_as(ClientOptions { poll_ms: Some(2000), ..options })?;
                harness.servers.show_first_copies(true);
                return Ok(());
            }
        }
        harness.responded().map(drop)
    }

    fn run(&mut self) -> Verdict {
        let start = Instant::now();
        let limit = start + RAMP + LONGEST + self.harness.settings.timeout;
        let mut position = self.harness.seen(|_| Some(())).len();
        let mut next_tick = start;
        loop {
            let events = self.harness.events_from(position, next_tick)?;
            position += events.len();
            events.into_iter().try_for_each(|(at, event)| self.dispatch(at, event))?;
            if Instant::now() < next_tick {
                continue;
            }
            next_tick = Instant::now() + TICK;
            self.tick(start)?;
            let waiting = |(index, it): (usize, &Scenario)| Some((index, it.awaited(&self.server)?));
            match self.scenarios.iter().enumerate().find_map(waiting) {
                None => break,
                Some((index, what)) if Instant::now() > limit => {
                    self.scenarios[index].lateness.get_or_insert(Stop::late("timed out", what));
                    break;
                }
                Some(_) => {}
            }
        }
        self.culprit = self.scenarios.iter().position(|scenario| scenario.lateness.is_some());
        self.culprit.and_then(|index| self.scenarios[index].lateness.take()).map_or(Ok(()), Err)
    }

    fn tick(&mut self, start: Instant) -> Verdict {
        let count = self.scenarios.len();
        // After a pause of the suite, the remaining scenarios must not all start together.
        for _ in 0..3 {
            if self.started < count && start.elapsed() >= RAMP * self.started as u32 / count as u32 {
                self.scenarios[self.started].start(&mut self.harness, self.server.dialect)?;
                self.started += 1;
            }
        }
        self.scenarios.iter_mut().try_for_each(|it| it.tick(&mut self.harness, &mut self.server))
    }

    fn dispatch(&mut self, at: Instant, event: Event) -> Verdict {
        match event {
            Event::Completed(response) => {
                let Some(index) = self.scenarios.iter().position(|it| it.has_command(response.id)) else {
                    return Ok(());
                };
                let verdict =
                    self.scenarios[index].on_response(&mut self.harness, &self.server, at, &response);
                verdict.inspect_err(|_| self.culprit = Some(index))
            }
            event => Request::from_event(at, event).map_or(Ok(()), |request| self.on_request(request)),
        }
    }

    fn on_request(&mut self, request: Request) -> Verdict {
        let index = match request.op {
            Op::Cancel => self.owners.get(&request.id).copied(),
            _ => self.scenarios.iter().position(|scenario| scenario.key == request.key),
        };
        let Some(index) = index else {
            if request.op == Op::Cancel {
                self.server.perform(&self.harness, &Transcript::new(), &request, Move::Success, 0);
                self.orphans.push(request);
            }
            return Ok(());
        };
        let scenario = &mut self.scenarios[index];
        if request.op == Op::Acquire {
            self.owners.insert(request.id, index);
            for cancel in self.orphans.extract_if(.., |cancel| cancel.id == request.id) {
                let cancel = scenario.ledger.receive(&self.server, cancel)?;
                scenario.ledger.record(self.server.dialect, cancel, Move::Success);
            }
        }
        let verdict = scenario.on_request(&mut self.harness, &mut self.server, &request);
        verdict.inspect_err(|_| self.culprit = Some(index))
    }
}
