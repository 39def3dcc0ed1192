//! Deferred results in any protocol.

use alloc::collections::VecDeque;

use super::{Answer, Caller, Completion, Grant, Operation, Outcome, Status};
use crate::id::RequestId;

/// An empty queue is freed if its capacity exceeds this.
const MAX_IDLE_CAPACITY: usize = 2048;

/// A deferred result. It may have to wait until its effect is durable.
#[derive(Debug)]
pub(super) enum Reply {
    Base(Answer),
    Extended(Pending),
}

/// A completion, and the data needed to check it again after it was withheld.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    pub(super) completion: Completion,
    /// The request id and token of the hold that the completion confirms, if any.
    pub(super) hold: Option<(RequestId, u64)>,
    /// Whether the completion decides the request of a [shared copy](super::Resumable::SHARED_ATTEMPT).
    pub(super) is_shared: bool,
}

impl Pending {
    pub(super) const fn new(caller: Caller<'_>, operation: &Operation<'_>, status: Status) -> Self {
        let hold = match (operation, status) {
            (
                Operation::Acquire(copy),
                Status::Granted { grant: Grant { token, .. }, .. } | Status::Found(token),
            ) => Some((copy.request, token.value())),
            (&Operation::Renew { request, token, .. }, Status::Renewed) => Some((request, token)),
            _ => None,
        };
        let is_shared = matches!(operation, Operation::Acquire(copy) if copy.is_shared());
        Self { completion: Completion::new(caller, operation.kind(), status), hold, is_shared }
    }

    /// Replaces the result with one that confirms no hold.
    pub(super) const fn failed(self, status: Status) -> Self {
        Self { completion: Completion { status, ..self.completion }, hold: None, ..self }
    }
}

/// Translates a result for the base protocols. Returns `None` for a queued acquire.
#[inline]
pub(super) const fn outcome_of(status: Status) -> Option<Outcome> {
    Some(match status {
        Status::Queued(_) => return None,
        Status::Granted { grant, .. } => Outcome::Granted(grant),
        Status::TimedOut => Outcome::TimedOut,
        Status::Superseded => Outcome::TakenOver,
        Status::Released => Outcome::Released,
        Status::NotHeld => Outcome::NotHeld,
        Status::Mismatch => Outcome::OtherKeys,
        _ => Outcome::Busy,
    })
}

/// The queue of results that are ready. It keeps the protocols apart, because callers poll each on its own.
#[derive(Default, Debug)]
pub(super) struct Results {
    answers: VecDeque<Answer>,
    completions: VecDeque<Pending>,
}

impl Results {
    #[inline]
    pub(super) fn push(&mut self, reply: Reply) {
        match reply {
            Reply::Base(answer) => self.answers.push_back(answer),
            Reply::Extended(pending) => self.completions.push_back(pending),
        }
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<Reply> {
        self.pop_answer().map(Reply::Base).or_else(|| pop(&mut self.completions).map(Reply::Extended))
    }

    #[inline]
    pub(super) fn pop_answer(&mut self) -> Option<Answer> {
        pop(&mut self.answers)
    }

    #[inline]
    pub(super) fn pop_completion(&mut self) -> Option<Completion> {
        pop(&mut self.completions).map(|pending| pending.completion)
    }
}

/// Takes the first value of `queue`. With the last one, frees the memory that a burst has left.
#[inline]
pub(super) fn pop<T>(queue: &mut VecDeque<T>) -> Option<T> {
    if queue.is_empty() {
        return None;
    }
    if queue.capacity() > MAX_IDLE_CAPACITY && queue.len() == 1 {
        shrink(queue);
    }
    queue.pop_front()
}

#[cold]
fn shrink<T>(queue: &mut VecDeque<T>) {
    queue.shrink_to_fit();
}
