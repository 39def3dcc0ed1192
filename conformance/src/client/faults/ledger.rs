//! What the server has told the client about one key, and what the client may therefore claim.
//!
//! A violation of safety contradicts an earlier reply or an earlier statement of the client, so no scheduling delay
//! can cause one. Whatever a delay could explain is late instead.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use super::super::harness::{ROUNDING, secs};
use super::server::{Request, Server};
use super::table::{Dialect, LEASE, Move, Op};
use crate::case::{Stop, Verdict, expect_eq};

/// A request and its reply.
pub(super) struct Exchange {
    pub(super) request: Request,
    /// The final reply. A move that ends the connection instead is none.
    pub(super) reply: Option<Move>,
}

/// The history of one key.
#[derive(Default)]
pub(super) struct Ledger {
    pub(super) exchanges: Vec<Exchange>,
    /// The token of each request id.
    tokens: HashMap<u128, u64>,
    /// The request ids that hold nothing, and never will.
    finished: HashSet<u128>,
    /// For each token, the latest end of its validity that the replies allow.
    valid_until: HashMap<u64, Instant>,
    /// When the first grant was sent.
    pub(super) granted: Option<Instant>,
    /// The longest validity that a reply left when it was sent.
    best_validity: Duration,
}

impl Ledger {
    /// Checks and records a request, and returns its index.
    pub(super) fn receive(&mut self, server: &Server, request: Request) -> Result<usize, Stop> {
        match request.op {
            Op::Acquire => self.check_copy(server, &request)?,
            Op::Renew => {
                expect_eq("the token and request id of a renewal match", &self.is_of_hold(&request), &true)?;
            }
            Op::Release if self.id_of(request.token).is_none() => {
                return Err(Stop::failed(
                    format!("a release with token {}", request.token),
                    "a granted token",
                ));
            }
            Op::Release | Op::Cancel => {}
        }
        self.exchanges.push(Exchange { request, reply: None });
        Ok(self.exchanges.len() - 1)
    }

    fn is_of_hold(&self, request: &Request) -> bool {
        self.tokens.get(&request.id) == Some(&request.token)
    }

    fn check_copy(&self, server: &Server, copy: &Request) -> Verdict {
        expect_eq("the lease of an acquire", &copy.lease, &LEASE)?;
        let is_executed = |it: &Request| !server.redirected.contains(&it.peer);
        if server.dialect == Dialect::Base
            && is_executed(copy)
            && self.of(Op::Acquire).any(|it| is_executed(&it.request) || it.reply == Some(Move::Success))
        {
            return Err(Stop::failed("a resend of an acquire that was not redirected", "no resend (CA-3)"));
        }
        if let Some(frame) = copy.frame() {
            if frame.stamp > server.stamp(copy.peer) {
                return Err(Stop::failed(
                    format!("stamp {}", frame.stamp),
                    "a stamp of that connection (XA-4)",
                ));
            }
            let mut earlier = self.copies(copy.id).filter(|it| it.reply != Some(Move::Stale));
            if earlier.any(|it| it.request.frame().is_some_and(|other| other.attempt == frame.attempt)) {
                return Err(Stop::failed(
                    format!("attempt {} twice", frame.attempt),
                    "a higher attempt (XA-2)",
                ));
            }
        }
        Ok(())
    }

    /// Returns the exchanges with this op.
    pub(super) fn of(&self, op: Op) -> impl Iterator<Item = &Exchange> {
        self.exchanges.iter().filter(move |it| it.request.op == op)
    }

    fn copies(&self, id: u128) -> impl Iterator<Item = &Exchange> {
        self.of(Op::Acquire).filter(move |it| it.request.id == id)
    }

    fn id_of(&self, token: u64) -> Option<u128> {
        self.tokens.iter().find(|(_, other)| **other == token).map(|(&id, _)| id)
    }

    /// Returns the token of a request id, which is `unused` if it has none yet.
    pub(super) fn token_for(&mut self, id: u128, unused: u64) -> u64 {
        *self.tokens.entry(id).or_insert(unused)
    }

    /// Returns whether a request of this op got this reply.
    pub(super) fn has_replied(&self, op: Op, reply: Move) -> bool {
        self.of(op).any(|it| it.reply == Some(reply))
    }

    /// Returns the reply that a correct server must send instead of `next`, because of its earlier replies.
    pub(super) fn consistent(&self, request: &Request, next: Move) -> Move {
        let is_success = matches!(next, Move::Success | Move::SuccessThenClose);
        let id = if request.op == Op::Release { self.id_of(request.token) } else { Some(request.id) };
        let is_finished = id.is_some_and(|id| self.finished.contains(&id));
        match request.op {
            Op::Acquire if is_finished && is_success => Move::Finished,
            Op::Release if is_finished && is_success => Move::NotHeld,
            Op::Renew if is_finished && (is_success || self.has_replied(Op::Renew, Move::NotHeld)) => {
                Move::NotHeld
            }
            _ => next,
        }
    }

    /// Records the effect of a move, which is about to be performed.
    pub(super) fn record(&mut self, dialect: Dialect, index: usize, next: Move) {
        let exchange = &mut self.exchanges[index];
        exchange.reply = match next {
            Move::SuccessThenClose => Some(Move::Success),
            Move::Queue if dialect == Dialect::Extended => return,
            Move::Deposed | Move::Silence | Move::Close | Move::Reset => return,
            Move::Truncated | Move::Fatal(_) | Move::Garbage => return,
            _ => Some(next),
        };
        let reply = exchange.reply.unwrap_or(next);
        let request = exchange.request.clone();
        match (request.op, reply) {
            (Op::Acquire | Op::Renew, Move::Success) => self.confirm(dialect, &request),
            (Op::Release, Move::Success | Move::NotHeld) => self.finished.extend(self.id_of(request.token)),
            (Op::Cancel, Move::Success) if request.is_withdrawal() && !self.is_of_hold(&request) => {}
            (Op::Cancel, Move::Success) | (Op::Renew, Move::NotHeld) | (Op::Acquire, Move::Finished) => {
                self.finished.insert(request.id);
            }
            // Only over HTTP are these final for all copies (`HA-5`, `XA-4`).
            (Op::Acquire, Move::TimedOut | Move::Busy | Move::Error("storage_failed"))
                if dialect == Dialect::Http =>
            {
                self.finished.insert(request.id);
            }
            _ => {}
        }
    }

    fn confirm(&mut self, dialect: Dialect, request: &Request) {
        // An HTTP server has already subtracted the drift allowance.
        let lease = if dialect == Dialect::Http { request.lease } else { request.lease * 999 / 1000 };
        let until = request.at + lease;
        self.granted.get_or_insert_with(Instant::now);
        let latest = self.valid_until.entry(self.tokens[&request.id]).or_insert(until);
        *latest = until.max(*latest);
        self.best_validity = self.best_validity.max(until.saturating_duration_since(Instant::now()));
    }

    /// Returns the latest end of a token's validity, or `None` if no grant of it was sent.
    pub(super) fn valid_until(&self, token: u64) -> Option<Instant> {
        self.valid_until.get(&token).copied()
    }

    /// Returns whether a request releases or cancels the hold with this token.
    pub(super) fn ends(&self, request: &Request, token: u64) -> bool {
        match request.op {
            Op::Cancel if !request.is_withdrawal() => self.id_of(token) == Some(request.id),
            Op::Cancel | Op::Release => request.token == token,
            Op::Acquire | Op::Renew => false,
        }
    }

    /// Checks that the client may issue a ticket with this token and work budget.
    pub(super) fn check_ticket(&self, token: u64, budget: Duration) -> Verdict {
        if self.valid_until(token).is_none() {
            return Err(Stop::failed(format!("a ticket with token {token}"), "a ticket only for a grant"));
        }
        if self.best_validity + ROUNDING < budget {
            let got = format!("a ticket with at most {} ms left", self.best_validity.as_millis());
            return Err(Stop::failed(got, "a ticket only if the work budget is left"));
        }
        Ok(())
    }

    /// Checks a validity that the client computed after `asked`.
    pub(super) fn check_validity(&self, token: u64, asked: Instant, remaining: Duration) -> Verdict {
        let until = self.valid_until(token).unwrap_or(asked);
        let excess = remaining.saturating_sub(until.saturating_duration_since(asked));
        match excess <= ROUNDING {
            true => Ok(()),
            false => Err(Stop::failed(
                format!("a validity that is {} ms too long", excess.as_millis()),
                "a validity counted from the send of the last confirmed request",
            )),
        }
    }

    /// Returns the copies that hold the lock, or that may.
    fn doubts<'a>(&'a self, server: &'a Server) -> impl Iterator<Item = &'a Exchange> {
        self.of(Op::Acquire).filter(|copy| !self.finished.contains(&copy.request.id)).filter(
            |copy| match copy.reply {
                None => !server.redirected.contains(&copy.request.peer),
                Some(reply) => {
                    matches!(
                        reply,
                        Move::Success | Move::Unknown | Move::Superseded | Move::Queue | Move::Page(_)
                    )
                }
            },
        )
    }

    /// Checks a result of the acquire that is not a ticket.
    pub(super) fn check_failure(&self, server: &Server, result: &str) -> Verdict {
        let may_hold = match result {
            "indeterminate" => false,
            // The release of that grant may still be queued.
            "insufficient_lease" if !self.valid_until.is_empty() => false,
            _ => self.doubts(server).next().is_some(),
        };
        match may_hold {
            true => Err(Stop::failed(format!("{result}, although the lock may be held"), "indeterminate")),
            false => Ok(()),
        }
    }

    /// Checks the result of a release.
    pub(super) fn check_release(&self, result: &str, may_have_expired: bool) -> Verdict {
        let is_released = self.has_replied(Op::Release, Move::Success);
        let is_not_held = self.has_replied(Op::Release, Move::NotHeld);
        let is_justified = match result {
            // An earlier copy may have ended the hold.
            "released" => is_released || is_not_held && self.of(Op::Release).count() > 1,
            "not_held" => is_not_held || self.has_replied(Op::Renew, Move::NotHeld) || may_have_expired,
            _ => true,
        };
        match is_justified {
            true => Ok(()),
            false => Err(Stop::failed(
                format!("a release returned {result}"),
                "only a result that a reply confirms",
            )),
        }
    }

    /// Returns whether the lock may be held, other than by the ticket `kept`, although the client has not tried to
    /// release or cancel it.
    pub(super) fn has_leak(&self, server: &Server, kept: Option<u64>) -> bool {
        self.doubts(server).any(|copy| {
            let id = copy.request.id;
            let token = self.tokens.get(&id).copied();
            let is_granted = copy.reply == Some(Move::Success);
            // The base protocol has no cancel, so a client can only release a grant that it has received.
            let is_unreachable =
                server.dialect == Dialect::Base && (!is_granted || server.reset.contains(&copy.request.peer));
            let is_given_up = self.exchanges.iter().map(|it| &it.request).any(|request| {
                let cancels = request.op == Op::Cancel && request.id == id && !request.is_withdrawal();
                let releases = token.is_some_and(|token| self.ends(request, token));
                cancels || releases || request.withdraws(&copy.request) && !is_granted
            });
            !(is_unreachable || is_given_up || kept.is_some() && kept == token)
        })
    }

    /// Checks that a copy carries no more than the remainder of `wait`, for a delay of at most `delay`.
    pub(super) fn check_wait(&self, copy: &Request, wait: Duration, delay: Duration) -> Verdict {
        let started = self.of(Op::Acquire).next().map_or(copy.at, |first| first.request.at);
        let left = (started + wait + delay).saturating_duration_since(copy.at).min(wait);
        match copy.wait <= secs(left.as_millis().div_ceil(1000) as u64) {
            true => Ok(()),
            false => Err(Stop::late(
                format!("a copy with a wait of {} s", copy.wait.as_secs()),
                "the remaining wait",
            )),
        }
    }
}
