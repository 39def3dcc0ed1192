//! The replies that describe a key: `O` and `D`.

use std::time::Duration;

use super::super::step::{Op, label};
use super::super::trace::Reply;
use super::{Checked, Deadline, Hold, Mismatch, Model, Query, at_least};
use crate::transcript::readable;
use crate::wire::extended::{Blocker, Holder, KeyState, SHARING};

/// How far a holder's age may be off, because the server may read it from a coarse clock.
const AGE_SLACK: Duration = Duration::from_millis(200);

impl Model<'_> {
    pub(super) fn query(&mut self, call: usize, wait: u8) {
        let may_wait = self.call(call).may_wait();
        if may_wait && self.accept(call, b'B', &[]) {
            return;
        }
        let deadline = Deadline::after(self.call(call).sent, self.trace.executed_by(call), wait);
        self.state.queries.push(Query {
            call,
            deadline: may_wait.then_some(deadline),
            has_timed_out: !may_wait,
            has_matched_holders: false,
            has_matched_queue: false,
        });
    }

    pub(super) fn end_watch(&mut self, index: usize) {
        let query = &mut self.state.queries[index];
        query.deadline = None;
        query.has_timed_out = true;
    }

    pub(super) fn stop(&mut self, call: usize) -> Checked {
        // A query that may be answered can still be waiting, until the change is committed.
        let is_waiting = |query: &Query| {
            query.deadline.is_some() || self.peek(query.call).is_some_and(|reply| reply.op == b'T')
        };
        let queries = &self.state.queries;
        let Some(index) = queries.iter().position(|it| self.names(call, it.call) && is_waiting(it)) else {
            return self.expect(call, b'C', &[0], "WA-6", "C, nothing changed");
        };
        let query = self.state.queries.remove(index);
        self.expect(call, b'C', &[1], "WA-6", "C, waiter removed")?;
        self.expect(query.call, b'T', &[], "WA-6", "T: the query was stopped")
    }

    /// Ends the waits of queries whose key has changed, and consumes the replies that match the state.
    pub(in super::super) fn answer_queries(&mut self) {
        for mut query in std::mem::take(&mut self.state.queries) {
            if query.deadline.is_some() && self.has_changed(query.call) {
                query.deadline = None;
            }
            let reply = self.peek(query.call).filter(|_| query.deadline.is_none());
            if let Some(state) = reply.and_then(Reply::key_state) {
                query.has_matched_holders |= self.matches_holders(query.call, &state);
                query.has_matched_queue |= (state.waiters, state.needs) == self.queue_of(query.call);
            }
            if query.has_matched_holders && query.has_matched_queue {
                self.state.consumed[query.call] += 1;
            } else {
                self.state.queries.push(query);
            }
        }
    }

    /// Checks that no query must have been answered. A change that was undone need not be reported (`WA-2`).
    pub(in super::super) fn expect_no_due_query(&self) -> Checked {
        let is_due = |query: &&Query| query.has_timed_out || self.has_changed(query.call);
        match self.state.queries.iter().filter(is_due).find(|query| !self.is_in_transit(query.call)) {
            Some(query) => Err(self.expected_state(query)),
            None => Ok(()),
        }
    }

    /// Describes the reply that a query may get in this state.
    pub(super) fn expected_state(&self, query: &Query) -> Mismatch {
        let call = query.call;
        let key = self.queried_key(call);
        if query.deadline.is_some() {
            return self.mismatch(call, "WA-2", "no reply before the holds change or the wait ends");
        }
        let state = self.peek(call).and_then(Reply::key_state);
        if state.as_ref().is_some_and(|state| !self.has_consistent_version(call, state)) {
            return self.mismatch(call, "WA-5", "a version that is equal exactly for equal holds");
        }
        let holders: Vec<_> = self.holds_of(key).map(|hold| self.describe(hold)).collect();
        let (waiters, needs) = self.queue_of(call);
        let needs: Vec<_> = needs.iter().map(|key| readable(key)).collect();
        let expected = format!(
            "O with waiters {waiters}, needs [{}], holders [{}]",
            needs.join(", "),
            holders.join("; ")
        );
        self.mismatch(call, if state.is_some() { "WA-1" } else { "WA-2" }, expected)
    }

    fn queried_key(&self, call: usize) -> u8 {
        match self.call(call).op {
            Op::Query { key, .. } => key,
            _ => unreachable!("the call is a query"),
        }
    }

    /// Returns whether the holds differ from those of the version that a query presents.
    fn has_changed(&self, call: usize) -> bool {
        let known = self.call(call).earlier.and_then(|earlier| self.call(earlier).replies[0].key_state());
        let tokens = self.holds_of(self.queried_key(call)).map(|hold| hold.token);
        known.is_none_or(|known| !tokens.eq(known.tokens().into_iter().map(Some)))
    }

    fn has_consistent_version(&self, call: usize, state: &KeyState) -> bool {
        let mut earlier =
            self.trace.key_states(self.queried_key(call)).take_while(|(other, _)| *other < call);
        earlier.all(|(_, other)| (other.version == state.version) == (other.tokens() == state.tokens()))
    }

    fn matches_holders(&self, call: usize, state: &KeyState) -> bool {
        let holds: Vec<_> = self.holds_of(self.queried_key(call)).collect();
        usize::from(state.holds) == holds.len()
            && state.holders.len() == holds.len()
            && holds.iter().zip(&state.holders).all(|(hold, holder)| self.matches_holder(call, hold, holder))
            && self.has_consistent_version(call, state)
    }

    /// Returns the number of waiters and the needs of a query's key (`WA-1`).
    fn queue_of(&self, call: usize) -> (u32, Vec<Vec<u8>>) {
        let key = self.queried_key(call);
        let mut needs = Vec::new();
        if let Some(head) = self.waiters_of(key).next() {
            let others = self.request(head.call).keys.iter().filter(|&other| other != key);
            let needed =
                others.filter(|&other| self.is_held(other) || self.has_waiter_ahead(other, head.rank));
            needs.extend(needed.map(|other| self.trace.key(other).to_vec()));
        }
        (self.waiters_of(key).count() as u32, needs)
    }

    fn is_held(&self, key: u8) -> bool {
        self.holds_of(key).next().is_some()
    }

    fn label_of(&self, hold: &Hold) -> Vec<u8> {
        if self.call(hold.call).is_extended() { label(self.request(hold.call).name) } else { Vec::new() }
    }

    /// Returns whether `holder`, from the next reply of a call, describes `hold`.
    fn matches_holder(&self, call: usize, hold: &Hold, holder: &Holder) -> bool {
        let granted_by = self.call(hold.call).replies.last().filter(|reply| reply.op != b'Q').map(|it| it.at);
        let min_age = self.call(call).sent.saturating_sub(granted_by.unwrap_or(self.trace.now));
        let max_age = self.answered_by(call).saturating_sub(hold.since);
        let has_right_flags = match holder.flags {
            0 => hold.renewed_by.is_none_or(|confirmed| confirmed > self.call(call).sent),
            1 => hold.may_be_renewed(),
            _ => false,
        };
        let age = Duration::from_millis(holder.age_ms);
        hold.token.is_none_or(|token| token == holder.token)
            && holder.slot == hold.slot
            && holder.limit == self.request(hold.call).limit
            && has_right_flags
            && holder.label == self.label_of(hold)
            && at_least(min_age) <= age + AGE_SLACK
            && at_least(age) <= max_age + AGE_SLACK
    }

    fn describe(&self, hold: &Hold) -> String {
        format!(
            "token {}, slot {}, limit {}, age about {} ms, {}, label {}",
            hold.token.map_or_else(|| "unknown".to_owned(), |token| token.to_string()),
            hold.slot,
            self.request(hold.call).limit,
            self.state.now.saturating_sub(hold.since).as_millis(),
            if hold.is_renewed() { "renewed" } else { "not renewed" },
            readable(&self.label_of(hold)),
        )
    }

    /// Requires `T`, or a `D` that names the cause, for an acquire with this rank that is in no queue.
    pub(super) fn expect_timeout(&mut self, call: usize, rank: usize, clause: &'static str) -> Checked {
        let may_explain = self.call(call).features & SHARING != 0;
        let Some(reply) = self.peek(call).filter(|reply| may_explain && reply.op == b'D') else {
            return self.expect(call, b'T', &[], clause, "T: a hold or a waiter is ahead");
        };
        let keys = self.request(call).keys;
        let held = keys.iter().find(|&key| self.is_held(key));
        let key = held.or_else(|| keys.iter().find(|&key| self.has_waiter_ahead(key, rank)));
        let key = key.expect("a waiter that nothing blocks is granted");
        let holds = self.holds_of(key).count();
        let waiters = self.waiters_of(key).count();
        let strictest = self.holds_of(key).find(|hold| usize::from(self.request(hold.call).limit) == holds);
        let hold = strictest.or_else(|| self.holds_of(key).next());
        let is_cause = Blocker::decode(&reply.fields).is_some_and(|blocker| {
            blocker.key == self.trace.key(key)
                && usize::from(blocker.holds) == holds
                && blocker.waiters as usize == waiters
                && blocker.flags == u8::from(holds == 0)
                && hold.zip(blocker.holder).is_none_or(|(hold, it)| self.matches_holder(call, hold, &it))
        });
        if !is_cause {
            let cause = hold.map_or_else(|| "reserved".to_owned(), |hold| self.describe(hold));
            let key = readable(self.trace.key(key));
            let expected = format!("T, or D for {key} with holds {holds}, waiters {waiters}, {cause}");
            return Err(self.mismatch(call, "SH-13", expected));
        }
        self.state.consumed[call] += 1;
        Ok(())
    }
}
