//! Acquires, their copies and the queues.

use std::time::Duration;

use super::super::step::{Name, Op};
use super::super::trace::{Call, Reply};
use super::{Checked, Deadline, Hold, Model, Waiter, at_least, is_valid_lease};
use crate::wire::extended::SHARING;

/// The rank of an acquire that presents no position.
const LAST: usize = usize::MAX;

impl Model<'_> {
    pub(super) fn acquire(&mut self, call: usize) -> Checked {
        let request = self.request(call);
        if self.call(call).is_extended() {
            if self.accept_if(call, |reply| reply.op == b'S' && reply.fields.len() == 4) {
                return Ok(());
            }
            if !is_valid_lease(request.lease) {
                return self.expect(call, b'E', b"bad_lease", "XF-2", "E, bad_lease");
            }
            if let Some(hold) = self.hold_of(request.name) {
                return self.resume_hold(call, hold);
            }
            if let Some(waiter) = self.waiter_of(request.name) {
                return self.resume_waiter(call, waiter);
            }
            if self.state.finished.contains_key(&request.name) && self.accept(call, b'F', &[]) {
                return Ok(());
            }
        }
        // Other clients may have closed a gate (`AD-1`).
        if self.accept(call, b'B', &[]) {
            self.finish_by_reply(call);
            return Ok(());
        }
        self.expect_unfinished(call)?;
        let rank = self.presented_rank(call);
        // An acquire that gets `Q` has joined the queue, even if it is granted immediately (`XA-7`).
        if self.fits(call, rank) && !self.reports_position(call) {
            return self.grant(call, self.call(call).sent);
        }
        self.enqueue(call, rank, self.blocking_clause(call))
    }

    /// Executes an acquire that is granted, and whose reply reports that the hold has already ended.
    pub(super) fn grant_briefly(&mut self, call: usize) -> Checked {
        let name = self.request(call).name;
        let is_known = self.hold_of(name).is_some() || self.waiter_of(name).is_some();
        if is_known || !self.fits(call, self.presented_rank(call)) {
            return self.execute(call);
        }
        self.state.executed[call] = true;
        self.expect_unfinished(call)?;
        self.add_hold(call, None, self.call(call).sent).unanswered.push(call);
        Ok(())
    }

    /// Checks that the server may treat the request id of an acquire as unknown.
    fn expect_unfinished(&mut self, call: usize) -> Checked {
        let stamps = self.state.finished.remove(&self.request(call).name).unwrap_or(0);
        match self.call(call).is_extended() && self.call(call).stamp < stamps {
            true => Err(self.mismatch(call, "XA-4", "F: the request id is finished")),
            false => Ok(()),
        }
    }

    fn presented_rank(&self, call: usize) -> usize {
        self.call(call).earlier.and_then(|earlier| self.state.ranks.get(&earlier).copied()).unwrap_or(LAST)
    }

    fn is_same_request(&self, call: usize, other: usize) -> bool {
        let [one, other] = [call, other].map(|call| self.request(call));
        one.keys == other.keys && one.limit == other.limit
    }

    fn expect_request_mismatch(&mut self, call: usize) -> Checked {
        self.expect(call, b'E', b"request_mismatch", "XF-2", "E, request_mismatch")
    }

    fn resume_hold(&mut self, call: usize, index: usize) -> Checked {
        let hold = &self.state.holds[index];
        if !self.is_same_request(call, hold.call) {
            return self.expect_request_mismatch(call);
        }
        let request = self.request(call);
        let grant = self.peek(call).and_then(Reply::grant).filter(|grant| {
            hold.token.is_none_or(|token| token == grant.token)
                && grant.slot == hold.slot
                && grant.queued.is_zero()
        });
        if let Some(grant) = grant {
            self.extend(index, call, request.lease);
            self.state.consumed[call] += 1;
            self.state.holds[index].token = Some(grant.token);
        } else if self.reports_lost_grant(call) {
            self.fail_at_end(index, call, request.lease);
        } else {
            let expected = format!("the hold's token, slot {} and a queued time of 0", hold.slot);
            return Err(self.mismatch(call, "XA-2", expected));
        }
        self.state.holds[index].finishes |= request.attempt > 0;
        Ok(())
    }

    fn resume_waiter(&mut self, call: usize, index: usize) -> Checked {
        let waiter = self.state.queue[index];
        let is_superseded = self.request(waiter.call).attempt > self.request(call).attempt;
        if is_superseded && self.accept(call, b'U', &[]) {
            return Ok(());
        }
        if !self.is_same_request(call, waiter.call) {
            return self.expect_request_mismatch(call);
        }
        if is_superseded {
            return Err(self.mismatch(call, "XA-2", "U: the waiter has a higher attempt"));
        }
        self.state.queue.remove(index);
        self.enqueue(call, waiter.rank, "XA-2")?;
        self.expect(waiter.call, b'U', &[], "XA-2", "U: a later copy has replaced this one")
    }

    /// Queues an acquire, unless its wait is 0.
    fn enqueue(&mut self, call: usize, rank: usize, clause: &'static str) -> Checked {
        let wait = self.request(call).wait;
        if wait == 0 {
            self.finish_by_reply(call);
            return self.expect_timeout(call, rank, clause);
        }
        let rank = rank.min(self.state.ranks.len());
        let deadline = Deadline::after(self.call(call).sent, self.trace.executed_by(call), wait);
        // The session requires a `Q` unless the final reply comes first.
        self.state.consumed[call] += u8::from(self.reports_position(call));
        self.state.ranks.insert(call, rank);
        let index = self.state.queue.partition_point(|waiter| waiter.rank < rank);
        self.state.queue.insert(index, Waiter { call, rank, deadline });
        Ok(())
    }

    /// Returns whether an acquire has a wait, and its next reply is a `Q`.
    fn reports_position(&self, call: usize) -> bool {
        self.request(call).wait > 0
            && self.peek(call).is_some_and(|reply| reply.op == b'Q' && reply.fields.len() == 16)
    }

    /// Returns whether an acquire with this rank can be granted (`SH-2`, `W3-7`).
    fn fits(&self, call: usize, rank: usize) -> bool {
        let request = self.request(call);
        request.keys.iter().all(|key| {
            let limits = self.holds_of(key).map(|hold| self.request(hold.call).limit);
            let limit = limits.fold(request.limit, u16::min);
            self.holds_of(key).count() < usize::from(limit) && !self.has_waiter_ahead(key, rank)
        })
    }

    pub(super) fn has_waiter_ahead(&self, key: u8, rank: usize) -> bool {
        self.waiters_of(key).any(|waiter| waiter.rank < rank)
    }

    /// Returns the clause that keeps an acquire from being granted.
    pub(super) fn blocking_clause(&self, call: usize) -> &'static str {
        let request = self.request(call);
        let holds: Vec<_> = request.keys.iter().flat_map(|key| self.holds_of(key)).collect();
        let is_set = |call| self.request(call).keys.is_set();
        let mut heads = request.keys.iter().filter_map(|key| self.waiters_of(key).next());
        if holds.iter().any(|hold| hold.is_renewed()) {
            "XR-1"
        } else if holds.iter().any(|hold| is_set(call) || is_set(hold.call)) {
            "XS-1"
        } else if holds.is_empty() && heads.any(|head| is_set(call) || is_set(head.call)) {
            "XS-2"
        } else if request.limit > 1 || holds.iter().any(|hold| self.request(hold.call).limit > 1) {
            "SH-2"
        } else if request.wait == 0 && !holds.is_empty() {
            "OP-2"
        } else {
            "OP-9"
        }
    }

    /// Returns the index of the waiter that is granted next. Waiters of different keys may be granted in any
    /// order, which their tokens reveal.
    pub(super) fn next_grantee(&self) -> Option<usize> {
        let fitting = self.state.queue.iter().enumerate().filter(|(_, it)| self.fits(it.call, it.rank));
        let first = fitting.min_by_key(|(_, waiter)| self.call(waiter.call).grant().map(|grant| grant.token));
        first.map(|(index, _)| index)
    }

    pub(super) fn grant_waiter(&mut self, index: usize) -> Checked {
        let call = self.state.queue.remove(index).call;
        let now = self.state.now;
        if self.reports_lost_grant(call) {
            self.add_hold(call, None, now).unanswered.push(call);
            return Ok(());
        }
        let is_disconnect = |other: &&Call| other.op == Op::Disconnect;
        let mut disconnects = self.trace.calls[call..].iter().filter(is_disconnect);
        let disconnect = disconnects.find(|other| other.connection == self.call(call).connection);
        match disconnect.filter(|_| self.peek(call).is_none()) {
            // The grant was never written, so the disconnect revokes it (`TR-10`).
            Some(disconnect) => {
                let closed = disconnect.replies.first().map_or(self.trace.now, |reply| reply.at);
                let hold = self.add_hold(call, None, now);
                hold.deadline =
                    Deadline { earliest: disconnect.sent.min(hold.deadline.earliest), latest: closed };
                hold.finishes = false;
                Ok(())
            }
            None => self.grant(call, now),
        }
    }

    /// Returns whether the next reply is one for a grant that ended before it was durable (`XA-2`).
    pub(in super::super) fn reports_lost_grant(&self, call: usize) -> bool {
        let ops: &[u8] = if self.call(call).is_extended() { b"FU" } else { b"B" };
        self.peek(call).is_some_and(|reply| ops.contains(&reply.op) && reply.fields.is_empty())
    }

    /// Grants an acquire no earlier than `since`, and checks the reply.
    fn grant(&mut self, call: usize, since: Duration) -> Checked {
        if self.is_in_transit(call) {
            self.add_hold(call, None, since);
            return Ok(());
        }
        let clause = if self.request(call).limit > 1 { "SH-2" } else { "OP-1" };
        let Some((reply, grant)) = self.peek(call).and_then(|reply| Some((reply, reply.grant()?))) else {
            return Err(self.mismatch(call, clause, "a grant: no hold or waiter is ahead"));
        };
        let slot = self.free_slot(call);
        let sent = self.call(call).sent;
        let lease_start = sent + at_least(grant.queued);
        if grant.token <= self.state.last_token {
            return Err(self.mismatch(call, "FI-6", format!("a token above {}", self.state.last_token)));
        }
        if grant.slot != slot {
            return Err(self.mismatch(call, "SH-4", format!("slot {slot}")));
        }
        if reply.op == b'G' && self.call(call).features & SHARING == 0 {
            return Err(self.mismatch(call, "SH-10", "A: the connection has not selected sharing"));
        }
        if lease_start > reply.at {
            let expected = format!("a queued time of at most {} ms", (reply.at - sent).as_millis());
            return Err(self.mismatch(call, "XA-6", expected));
        }
        self.add_hold(call, Some(grant.token), since.max(lease_start));
        self.state.last_token = grant.token;
        self.state.consumed[call] += 1;
        Ok(())
    }

    fn free_slot(&self, call: usize) -> u16 {
        let key = self.request(call).keys.first();
        let is_free = |slot: &u16| self.holds_of(key).all(|hold| hold.slot != *slot);
        (0..u16::MAX).find(is_free).expect("a sequence has few holds")
    }

    fn add_hold(&mut self, call: usize, token: Option<u64>, since: Duration) -> &mut Hold {
        let request = self.request(call);
        self.state.holds.push(Hold {
            call,
            token,
            slot: self.free_slot(call),
            since,
            deadline: Deadline::after(since, self.answered_by(call), request.lease),
            renewed_by: None,
            has_reported: false,
            finishes: request.attempt > 0,
            unanswered: Vec::new(),
        });
        self.state.holds.last_mut().expect("the hold was just added")
    }

    pub(super) fn time_out(&mut self, index: usize) -> Checked {
        let waiter = self.state.queue.remove(index);
        self.finish_by_reply(waiter.call);
        self.expect_timeout(waiter.call, waiter.rank, "OP-3")
    }

    /// Finishes the request id of an acquire that failed. That is durable for a shared copy (`XA-4`).
    fn finish_by_reply(&mut self, call: usize) {
        let request = self.request(call);
        if self.call(call).is_extended() {
            self.finish(request.name, if request.attempt == u16::MAX { usize::MAX } else { self.stamps() });
        }
    }

    pub(super) fn finish(&mut self, name: Name, stamps: usize) {
        let known = self.state.finished.entry(name).or_default();
        *known = stamps.max(*known);
    }

    /// Returns how many stamps have certainly been issued.
    pub(super) fn stamps(&self) -> usize {
        self.trace.stamps.partition_point(|&issued| issued <= self.state.now)
    }

    pub(super) fn hold_of(&self, name: Name) -> Option<usize> {
        self.state.holds.iter().position(|hold| self.has_id(hold.call, name))
    }

    pub(super) fn waiter_of(&self, name: Name) -> Option<usize> {
        self.state.queue.iter().position(|waiter| self.has_id(waiter.call, name))
    }
}
