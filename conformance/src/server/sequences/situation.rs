//! Classifies an operation by the state that it would meet, so that the generator can prefer rare cases.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::mem::discriminant;

use super::session::Session;
use super::step::{Keys, Name, Op};

/// How often each situation has been generated.
#[derive(Default)]
pub(super) struct Coverage(HashMap<u64, u32>);

impl Coverage {
    /// Returns the candidate whose situation is the rarest, and counts it.
    pub(super) fn choose(&mut self, session: &Session, candidates: &[(usize, Op)]) -> Option<(usize, Op)> {
        let classified = candidates.iter().map(|&(slot, op)| (situation(session, slot, op), slot, op));
        let (situation, slot, op) =
            classified.min_by_key(|(situation, ..)| self.0.get(situation).copied())?;
        *self.0.entry(situation).or_default() += 1;
        Some((slot, op))
    }
}

/// Hashes the properties of an operation and its target on which a server may branch.
fn situation(session: &Session, slot: usize, op: Op) -> u64 {
    let calls = &session.trace.calls;
    let name = op.names().next();
    let live = session.state.live_calls().find(|&call| calls[call].op.names().next() == name);
    let live = live.map(|call| &calls[call]);
    let target = live.and_then(|call| call.acquire());
    let hasher = &mut DefaultHasher::new();
    discriminant(&op).hash(hasher);
    if let Some(name) = name {
        hash_history(session, name, hasher);
    }
    match op {
        Op::Acquire(copy) => {
            (copy.wait == 0, copy.has_position, copy.keys.is_set(), copy.limit.min(4)).hash(hasher);
            target.map(|it| (it.attempt.cmp(&copy.attempt), it.keys == copy.keys)).hash(hasher);
        }
        Op::Release { key, .. } | Op::Renew { key, .. } | Op::Report { key, .. } => {
            target.map(|it| (it.keys.contains(key), it.keys.first() == key, op.grant() == name)).hash(hasher);
        }
        Op::Withdraw { copy, grant, .. } => {
            let is_own = live.map(|call| session.slot_of(call) == Some(slot));
            (copy, is_own, grant.map(|grant| Some(grant) == name)).hash(hasher);
        }
        Op::Query { key, wait, version } => {
            let seen = version.and_then(|version| session.trace.key_states(key).nth_back(version));
            let tokens =
                session.state.holds.iter().filter(|hold| touches(session, hold.call, Keys::one(key)));
            let is_current = seen.map(|(_, seen)| tokens.filter_map(|hold| hold.token).eq(seen.tokens()));
            (wait == 0, is_current).hash(hasher);
        }
        Op::Disconnect => {
            let own = session.state.queue.iter().map(|waiter| &calls[waiter.call]);
            for call in own.filter(|call| session.slot_of(call) == Some(slot)) {
                call.op.keys().inspect(|&keys| hash_keys(session, keys, hasher));
            }
        }
        Op::Cancel { .. } | Op::Stop { .. } | Op::Sentinel { .. } | Op::Ping => {}
    }
    if let Op::Report { grant, report, .. } = op {
        session.token_of(grant).map(|token| session.state.record.status(token)).hash(hasher);
        (report.result.map(|it| it as u8), report.number.cmp(&session.state.record.number)).hash(hasher);
    }
    if let Some(keys) = target.map(|it| it.keys).or(op.keys()) {
        hash_keys(session, keys, hasher);
    }
    hasher.finish()
}

/// Hashes the status of a name, and the latest thing that happened to it.
fn hash_history(session: &Session, name: Name, hasher: &mut DefaultHasher) {
    let calls = &session.trace.calls;
    let state = &session.state;
    let has_name = |call: usize| calls[call].op.names().next() == Some(name);
    let hold = state.holds.iter().find(|hold| has_name(hold.call));
    hold.map(|hold| (hold.is_renewed(), hold.deadline.earliest < session.trace.now)).hash(hasher);
    state.queue.iter().position(|waiter| has_name(waiter.call)).map(|index| index == 0).hash(hasher);
    state.finished.get(&name).map(|&stamps| stamps > 0).hash(hasher);
    let latest = (0..calls.len()).rfind(|&call| has_name(call)).map(|call| &calls[call]);
    latest.map(|call| (discriminant(&call.op), call.replies.last().map(|reply| reply.op))).hash(hasher);
}

/// Hashes the numbers of holds, waiters and watchers of these keys, and whether a set is involved.
fn hash_keys(session: &Session, keys: Keys, hasher: &mut DefaultHasher) {
    let calls = &session.trace.calls;
    let state = &session.state;
    state.holds.iter().filter(|hold| touches(session, hold.call, keys)).count().min(3).hash(hasher);
    state.queue.iter().filter(|waiter| touches(session, waiter.call, keys)).count().min(2).hash(hasher);
    let mut live = state.live_calls().filter(|&call| touches(session, call, keys));
    live.any(|call| calls[call].op.keys().is_some_and(Keys::is_set)).hash(hasher);
    let mut unanswered = calls.iter().filter(|call| !call.has_final_reply());
    unanswered.any(|call| call.watched_key().is_some_and(|key| keys.contains(key))).hash(hasher);
}

/// Returns whether an acquire names one of these keys.
fn touches(session: &Session, call: usize, keys: Keys) -> bool {
    session.trace.calls[call].op.keys().is_some_and(|own| own.overlaps(keys))
}
