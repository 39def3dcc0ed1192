//! One fault at one step: plays the caller and the server for one key.

use std::time::{Duration, Instant};

use super::super::harness::{AcquireArgs, Call, Harness, MARGIN, RECOVERY, millis};
use super::super::protocol::{Command, ShimResponse};
use super::ledger::{Exchange, Ledger};
use super::server::{Request, Server};
use super::table::{Caller, Dialect, LEASE, Move, Op, Step};
use crate::case::{Stop, Verdict, expect_eq};
use crate::transcript::Transcript;

/// The delay of a [`Move::Slow`] reply. A client sends another copy sooner.
const SLOW: Duration = millis(1500);
/// The time that the client gets to process one event before the next.
const PAUSE: Duration = millis(500);
/// How long a scenario watches for requests after the last has become unnecessary. It includes a renewal period.
const LINGER: Duration = millis(3200);

/// Runs one scenario, and checks the invariants.
pub(super) struct Scenario {
    pub(super) key: String,
    step: Step,
    fault: Move,
    pub(super) transcript: Transcript,
    pub(super) ledger: Ledger,
    /// The first observation that a delay may explain. The scenario continues, so that it hides no violation.
    pub(super) lateness: Option<Stop>,
    /// The moves made so far, for each op.
    counts: [usize; 4],
    /// The moves that are due later, with the indexes of their requests.
    delayed: Vec<(Instant, usize, Move)>,
    /// The request whose fault follows the client's cancel.
    overdue: Option<usize>,
    acquire: Option<Call>,
    /// When the client reported the end of the acquire.
    acquire_ended: Option<Instant>,
    ticket: Option<Ticket>,
    /// The commands after the acquire that await a response.
    pending: Vec<Call>,
    is_cancelled: bool,
    /// The indexes of the requests that the client had no reason to send.
    strays: Vec<usize>,
}

struct Ticket {
    token: u64,
    issued: Instant,
    /// A lower bound on the end of the validity that the client has reported.
    reported_expiry: Instant,
    /// When the first renewal arrived that has not extended the reported validity.
    renewing_since: Option<Instant>,
    /// Whether the caller still has the ticket.
    is_kept: bool,
    /// When the client reported the loss.
    lost: Option<Instant>,
    /// When the client showed that it knows of the ticket's release, drop or loss.
    ended: Option<Instant>,
    /// When the server first replied that the lock is not held.
    refuted: Option<Instant>,
    next_query: Instant,
}

impl Ticket {
    /// Records a validity that the client computed after `asked`.
    fn record_validity(&mut self, asked: Instant, remaining: Duration) {
        if !remaining.is_zero() && asked + remaining > self.reported_expiry + PAUSE {
            self.reported_expiry = asked + remaining;
            self.renewing_since = None;
        }
    }
}

impl Scenario {
    pub(super) fn new(key: String, step: Step, fault: Move) -> Self {
        Self {
            key,
            step,
            fault,
            transcript: Transcript::new(),
            ledger: Ledger::default(),
            lateness: None,
            counts: [0; 4],
            delayed: Vec::new(),
            overdue: None,
            acquire: None,
            acquire_ended: None,
            ticket: None,
            pending: Vec::new(),
            is_cancelled: false,
            strays: Vec::new(),
        }
    }

    /// Returns the step and the fault.
    pub(super) fn name(&self) -> String {
        format!("{} at {}", self.fault, self.step.name)
    }

    pub(super) fn start(&mut self, harness: &mut Harness, dialect: Dialect) -> Verdict {
        let Step { wait, budget, auto_renew, .. } = self.step;
        let args = AcquireArgs::new(&self.key).wait(wait).lease(LEASE).budget(budget);
        let args = if auto_renew && dialect == Dialect::Extended { args.auto_renew() } else { args };
        let call = harness.acquire(&args)?;
        self.transcript.event_at(call.at, "shim", format!("command {}", call.line));
        self.acquire = Some(call);
        Ok(())
    }

    /// Returns whether the command with this id belongs to the scenario.
    pub(super) fn has_command(&self, id: u64) -> bool {
        self.acquire.iter().chain(&self.pending).any(|call| call.id == id)
    }

    fn note(&mut self, verdict: Verdict) {
        if let (None, Err(late)) = (&self.lateness, verdict) {
            self.transcript.event("suite", "the failure is observed here");
            self.lateness = Some(late);
        }
    }

    fn command(&mut self, harness: &mut Harness, name: &str, command: fn(u64, u64) -> Command) -> Verdict {
        let of = self.acquire.as_ref().map_or(0, |call| call.id);
        let call = harness.call(name, |id| command(id, of))?;
        if name != "remaining" {
            self.transcript.event_at(call.at, "shim", format!("command {}", call.line));
        }
        self.pending.push(call);
        Ok(())
    }

    /// Makes the caller give up its acquire or its ticket.
    fn act(&mut self, harness: &mut Harness) -> Verdict {
        let kept = self.ticket.as_mut().filter(|ticket| ticket.is_kept && ticket.lost.is_none());
        match (self.step.caller, kept) {
            (Caller::CancelsFirst | Caller::CancelsAfter, _) if self.acquire_ended.is_none() => {
                self.is_cancelled = true;
                self.command(harness, "cancel", |id, of| Command::Cancel { id, of })
            }
            (Caller::Releases | Caller::ReleasesFirst, Some(ticket)) => {
                ticket.is_kept = false;
                self.command(harness, "release", |id, of| Command::Release { id, of })
            }
            (Caller::Drops | Caller::DropsFirst, Some(ticket)) => {
                ticket.is_kept = false;
                self.command(harness, "drop", |id, of| Command::Drop { id, of })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn on_request(
        &mut self,
        harness: &mut Harness,
        server: &mut Server,
        request: &Request,
    ) -> Verdict {
        request.record(&self.transcript);
        let index = self.ledger.receive(server, request.clone())?;
        self.check_purpose(harness, server.dialect, index)?;
        if let Some(ticket) = self.ticket.as_mut().filter(|_| request.op == Op::Renew) {
            ticket.renewing_since.get_or_insert(request.at);
        }
        if request.op == Op::Cancel
            && let Some(overdue) = self.overdue.take()
        {
            self.delayed.push((Instant::now(), overdue, self.fault));
        }
        if server.closed.contains(&request.peer) {
            return Ok(());
        }
        let stamp = request.frame().filter(|_| request.op == Op::Acquire).map(|frame| frame.stamp);
        if stamp.is_some_and(|stamp| stamp < server.stamp(request.peer)) {
            self.reply(harness, server, index, Move::Stale);
            return Ok(());
        }
        self.next_move(harness, server, index)
    }

    /// Checks that the client has a reason to send this request.
    fn check_purpose(&mut self, harness: &Harness, dialect: Dialect, index: usize) -> Verdict {
        let request = &self.ledger.exchanges[index].request.clone();
        let renews = self.renews(dialect);
        let surely_valid_until = self.surely_valid_until();
        let unnecessary_since = match (request.op, &mut self.ticket) {
            (Op::Acquire, _) => {
                self.note(self.ledger.check_wait(request, self.step.wait, harness.settings.tolerance / 2));
                self.acquire_ended
            }
            (Op::Renew, Some(ticket)) => ticket.ended.or((!renews).then_some(ticket.issued)),
            (Op::Renew, None) => self.acquire_ended,
            (_, Some(ticket)) if self.ledger.ends(request, ticket.token) => {
                if ticket.is_kept && ticket.refuted.is_none() && request.at < surely_valid_until {
                    return Err(Stop::failed(
                        "the client ended the hold of a valid ticket",
                        "the hold stays",
                    ));
                }
                ticket.ended.get_or_insert(request.at);
                None
            }
            (Op::Release | Op::Cancel, _) => None,
        };
        if unnecessary_since.is_none_or(|since| request.at < since + PAUSE) {
            return Ok(());
        }
        let (got, right) = match (request.op, &self.ticket) {
            (Op::Renew, Some(ticket)) if ticket.ended.is_some() => {
                ("a renewal after the ticket was released, dropped or lost", "renewal stops with the ticket")
            }
            (Op::Renew, _) => ("a renewal that the caller did not request", "no renewal"),
            _ => ("a copy of an acquire that has ended", "no further copy"),
        };
        // The first may have been in flight. One that follows its reply on the same connection was sent later.
        let precedes = |earlier: &Exchange| {
            earlier.reply.is_some()
                && earlier.request.peer == request.peer
                && earlier.request.at + SLOW < request.at
        };
        if self.strays.iter().any(|&earlier| precedes(&self.ledger.exchanges[earlier])) {
            return Err(Stop::failed(got, right));
        }
        self.strays.push(index);
        if unnecessary_since.is_some_and(|since| request.at > since + harness.settings.tolerance / 2) {
            self.note(Err(Stop::late(got, right)));
        }
        Ok(())
    }

    const fn renews(&self, dialect: Dialect) -> bool {
        self.step.auto_renew || matches!(dialect, Dialect::Http)
    }

    /// Returns a time before which the ticket does not expire, by the client's own report.
    fn surely_valid_until(&self) -> Instant {
        self.ticket.as_ref().map_or_else(Instant::now, |ticket| ticket.reported_expiry - MARGIN)
    }

    /// Makes the step's next move for a request.
    fn next_move(&mut self, harness: &mut Harness, server: &mut Server, index: usize) -> Verdict {
        let op = self.ledger.exchanges[index].request.op;
        let next = self.step.move_for(op, self.counts[op as usize]);
        self.counts[op as usize] += 1;
        match (next, self.step.caller) {
            (Move::Fault, Caller::GivesUpFirst) => self.overdue = Some(index),
            (Move::Fault, Caller::ReleasesFirst | Caller::DropsFirst | Caller::CancelsFirst) => {
                self.act(harness)?;
                self.delayed.push((Instant::now() + PAUSE, index, self.fault));
            }
            (Move::Fault, caller) => {
                self.play(harness, server, index, self.fault);
                if caller == Caller::CancelsAfter {
                    self.act(harness)?;
                }
            }
            _ => self.play(harness, server, index, next),
        }
        if next == Move::Queue && server.dialect == Dialect::Extended {
            return self.next_move(harness, server, index);
        }
        Ok(())
    }

    /// Makes a move, or schedules it.
    fn play(&mut self, harness: &mut Harness, server: &mut Server, index: usize, next: Move) {
        let now = Instant::now();
        match next {
            Move::Slow => self.delayed.push((now + SLOW, index, Move::Success)),
            Move::Outage => self.delayed.push((now + PAUSE / 2, index, Move::Unknown)),
            Move::Deposed => {
                self.reply(harness, server, index, next);
                self.delayed.push((now + PAUSE, index, Move::Success));
            }
            Move::Stale => {
                server.restamp(self.ledger.exchanges[index].request.peer);
                self.reply(harness, server, index, next);
            }
            _ => self.reply(harness, server, index, next),
        }
    }

    /// Makes a move that needs no delay, unless the request can no longer be answered.
    fn reply(&mut self, harness: &mut Harness, server: &mut Server, index: usize, next: Move) {
        let exchange = &self.ledger.exchanges[index];
        if exchange.reply.is_some() || server.closed.contains(&exchange.request.peer) {
            return;
        }
        let request = exchange.request.clone();
        let next = self.ledger.consistent(&request, next);
        let withdrawn = self.ledger.exchanges.iter().position(|copy| request.withdraws(&copy.request));
        if let Some(copy) = withdrawn.filter(|_| matches!(next, Move::Success | Move::SuccessThenClose)) {
            self.reply(harness, server, copy, Move::TimedOut);
        }
        let token = match request.op {
            Op::Acquire => self.ledger.token_for(request.id, harness.token()),
            _ => request.token,
        };
        if let Some(ticket) = self.ticket.as_mut().filter(|_| next == Move::NotHeld) {
            ticket.refuted.get_or_insert(Instant::now());
        }
        self.ledger.record(server.dialect, index, next);
        server.perform(harness, &self.transcript, &request, next, token);
    }

    pub(super) fn on_response(
        &mut self,
        harness: &mut Harness,
        server: &Server,
        at: Instant,
        response: &ShimResponse,
    ) -> Verdict {
        let result = response.result.as_str();
        let position = self.pending.iter().position(|call| call.id == response.id);
        let call = position.map(|position| self.pending.swap_remove(position));
        let record = || self.transcript.event_at(at, "shim", format!("response {}", response.line));
        if result != "remaining" {
            record();
        }
        let may_have_expired = server.dialect == Dialect::Http && at >= self.surely_valid_until();
        match (result, call, &mut self.ticket) {
            ("remaining", Some(call), Some(ticket)) => {
                let remaining = response.remaining()?;
                if ticket.lost.is_some_and(|lost| lost < call.at) {
                    expect_eq("the validity after the loss", &remaining, &Duration::ZERO)
                        .inspect_err(|_| record())?;
                }
                ticket.record_validity(call.at, remaining);
                self.ledger.check_validity(ticket.token, call.at, remaining).inspect_err(|_| record())
            }
            ("cancelled", Some(_), _) => {
                self.acquire_ended.get_or_insert(at);
                Ok(())
            }
            (_, Some(_), Some(ticket)) => {
                ticket.ended.get_or_insert(at);
                self.ledger.check_release(result, may_have_expired)
            }
            ("lost", None, Some(_)) => self.on_loss(at, response),
            ("ticket", None, None) => self.on_ticket(harness, at, response),
            _ => self.on_failure(server, at, result),
        }
    }

    fn on_ticket(&mut self, harness: &mut Harness, at: Instant, response: &ShimResponse) -> Verdict {
        let token = response.token.unwrap_or(0);
        self.ledger.check_ticket(token, self.step.budget)?;
        if !self.is_cancelled && self.ledger.exchanges.iter().any(|it| self.ledger.ends(&it.request, token)) {
            return Err(Stop::failed("a ticket for a hold that the client has given up", "no ticket"));
        }
        let granted = self.ledger.granted.unwrap_or(at);
        let remaining = response.remaining()?;
        self.ledger.check_validity(token, granted, remaining)?;
        self.acquire_ended.get_or_insert(at);
        // The grant has overtaken the cancellation, so the shim may or may not have kept the ticket.
        let is_kept = !self.is_cancelled;
        self.ticket = Some(Ticket {
            token,
            issued: at,
            reported_expiry: granted + remaining,
            renewing_since: None,
            is_kept,
            lost: None,
            ended: None,
            refuted: None,
            next_query: at,
        });
        match self.step.caller {
            Caller::Releases | Caller::Drops => self.act(harness),
            Caller::CancelsFirst => {
                self.note(Err(Stop::late("a ticket for a cancelled acquire", "no ticket")));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn on_failure(&mut self, server: &Server, at: Instant, result: &str) -> Verdict {
        self.acquire_ended.get_or_insert(at);
        // The result of a cancelled acquire reaches no caller.
        if self.is_cancelled {
            return Ok(());
        }
        self.ledger.check_failure(server, result)?;
        let may_be_final = match self.fault {
            Move::Error(reason) => !matches!(reason, "not_active" | "no_leader" | "too_many_connections"),
            Move::Superseded => server.dialect == Dialect::Extended,
            fault => matches!(fault, Move::TimedOut | Move::Busy | Move::Silence),
        };
        let is_hit = self.step.moves.contains(&(Op::Acquire, Move::Fault));
        let must_retry =
            server.dialect != Dialect::Base && self.recovers(Op::Acquire) && !(is_hit && may_be_final);
        if must_retry {
            self.note(Err(Stop::late(format!("the acquire returned {result}"), "a ticket")));
        }
        Ok(())
    }

    /// Returns whether requests of this op succeed after the fault.
    fn recovers(&self, op: Op) -> bool {
        self.step.move_for(op, usize::MAX) == Move::Success
    }

    fn on_loss(&mut self, at: Instant, response: &ShimResponse) -> Verdict {
        let surely_valid_until = self.surely_valid_until();
        let Some(ticket) = self.ticket.as_mut().filter(|ticket| ticket.is_kept) else { return Ok(()) };
        ticket.lost = Some(at);
        ticket.ended.get_or_insert(at);
        if self.ledger.has_replied(Op::Renew, Move::NotHeld) {
            return Ok(());
        }
        expect_eq("the reason of the loss", &response.reason.as_deref(), &Some("expired"))?;
        if at < surely_valid_until {
            return Err(Stop::failed("a loss while the ticket is valid", "retries until the validity ends"));
        }
        let delay = match self.fault {
            Move::Slow => SLOW,
            Move::Deposed => PAUSE,
            _ => Duration::ZERO,
        };
        let is_excused =
            ticket.renewing_since.is_some_and(|since| ticket.reported_expiry < since + delay + RECOVERY);
        if self.recovers(Op::Renew) && self.fault != Move::Silence && !is_excused {
            self.note(Err(Stop::late("the ticket expired", "a retry, which renews it")));
        }
        Ok(())
    }

    /// Makes the moves that are due, and queries the ticket's validity.
    pub(super) fn tick(&mut self, harness: &mut Harness, server: &mut Server) -> Verdict {
        let now = Instant::now();
        let due: Vec<_> = self.delayed.extract_if(.., |(at, ..)| *at <= now).collect();
        for (_, index, next) in due {
            self.play(harness, server, index, next);
        }
        let renews = self.renews(server.dialect);
        let Some(ticket) = self.ticket.as_mut().filter(|ticket| ticket.is_kept && ticket.next_query <= now)
        else {
            return Ok(());
        };
        ticket.next_query = now + PAUSE;
        let expiry = self.ledger.valid_until(ticket.token);
        let loss_due =
            ticket.refuted.into_iter().chain(expiry).min().filter(|_| renews && ticket.lost.is_none());
        if loss_due.is_some_and(|due| now > due + harness.settings.tolerance) {
            self.note(Err(Stop::late("no report of the loss", "a report when the ticket is lost")));
        }
        // Only shims for the extension and for HTTP have this command.
        if server.dialect == Dialect::Base || !self.pending.is_empty() {
            return Ok(());
        }
        self.command(harness, "remaining", |id, of| Command::Remaining { id, of })
    }

    /// Returns what the scenario still waits for.
    pub(super) fn awaited(&self, server: &Server) -> Option<&'static str> {
        let Some(acquire_ended) = self.acquire_ended else { return Some("a result for the acquire") };
        let ticket = self.ticket.as_ref();
        let kept = ticket.filter(|ticket| ticket.is_kept || self.is_cancelled).map(|ticket| ticket.token);
        if self.ledger.has_leak(server, kept) {
            return Some("a release or a cancel, because the lock may be held");
        }
        // The shim protocol has no result for a refused release, so a shim may send none.
        let is_refused = self.ledger.of(Op::Release).any(|it| matches!(it.reply, Some(Move::Error(_))));
        let quiet_since = match ticket {
            Some(_) if kept.is_none() && !self.pending.is_empty() && !is_refused => None,
            Some(Ticket { ended: Some(ended), .. }) => Some(*ended),
            Some(ticket) if self.step.auto_renew => {
                let is_renewed = ticket.refuted.is_none() && self.recovers(Op::Renew);
                is_renewed.then(|| ticket.issued + LEASE + PAUSE - LINGER)
            }
            _ => Some(acquire_ended),
        };
        let Some(quiet_since) = quiet_since else { return Some("a result for the release, or a loss") };
        let last_stray = self.strays.iter().take(3).next_back();
        let quiet_since = last_stray.map_or(quiet_since, |&index| self.ledger.exchanges[index].request.at);
        (quiet_since.elapsed() < LINGER).then_some("the end of the scenario")
    }
}
