//! For how long holds may outlive a server: the next life of it must know, so it is on record before any client relies
//! on it (`FI-8`).

use alloc::collections::VecDeque;
use core::mem::take;
use core::time::Duration;

use super::sweep::Sweep;
use super::{BUDGET, Table};
use crate::id::ConnectionId;
use crate::key::KeyRef;
use crate::limits::{EXPIRY_SWEEP, LeaseSecs};
use crate::lock::encoding::rounded_up;
use crate::lock::operation::Pending;
use crate::lock::{Acquire, Answer, Asked, Grant, Inheritance, Journal, Locks as _, Outcome, Status};
use crate::time::Instant;

/// What is on record is lowered when no longer lease was granted for so long.
const LOOK: Duration = Duration::from_secs(300);

/// A result that waits for its lease to be persisted.
#[derive(Debug)]
enum Withheld {
    Base(Answer),
    Extended(Pending),
}

/// The longest lease that clients may hear of, and the grants that they may not hear of yet. In seconds.
///
/// What is on record only has to change when a lease is longer than those of the last minutes. So who keeps it is hardly
/// ever asked, and a grant costs one comparison.
#[derive(Debug)]
pub(super) struct Record {
    /// The longest lease that was granted since the last look. Only longer ones are judged.
    pub(super) longest: u16,
    /// Clients may hear of leases up to this.
    limit: u16,
    /// What is on record: not less than the limit.
    recorded: u16,
    kept_back: VecDeque<(LeaseSecs, Withheld)>,
    /// The longest lease that was refused because it could not be put on record; 0 when that can be done. It is wanted until then,
    /// also where nobody asks any more: whoever looks at the server is to see when it is well again.
    refused: u16,
    /// `None`: nobody keeps a record.
    next_look: Option<Instant>,
    /// The holds of the server's earlier life are over then.
    pub(super) earlier_until: Instant,
    /// Whether the latest attempt to reserve tokens failed.
    pub(super) is_unreserved: bool,
}

impl Record {
    /// Nobody keeps one: there is no limit.
    pub(super) const NONE: Self = Self {
        longest: u16::MAX,
        limit: u16::MAX,
        recorded: u16::MAX,
        kept_back: VecDeque::new(),
        refused: 0,
        next_look: None,
        earlier_until: Instant::ORIGIN,
        is_unreserved: false,
    };

    /// There is one, and this is in it.
    pub(super) fn new(now: Instant, earlier: Duration) -> Self {
        let secs = secs_of(earlier);
        Self {
            longest: 0,
            limit: secs,
            recorded: secs,
            next_look: Some(now + earlier.max(LOOK)),
            earlier_until: now + earlier,
            ..Self::NONE
        }
    }

    /// Gives back the answer, a grant with a lease longer than those before, or keeps it if its client may not hear of it
    /// yet.
    #[cold]
    pub(super) fn judge(&mut self, lease: LeaseSecs, answer: Answer) -> Option<Answer> {
        if !self.covers(lease) {
            self.kept_back.push_back((lease, Withheld::Base(answer)));
            return None;
        }
        Some(answer)
    }

    /// Returns whether `lease` may be confirmed now, and if so counts it as recently used.
    #[inline(always)]
    pub(super) fn covers(&mut self, lease: LeaseSecs) -> bool {
        let is_covered = lease.secs() <= self.limit;
        if is_covered {
            self.longest = self.longest.max(lease.secs());
        }
        is_covered
    }

    /// Keeps a confirmation until `lease` is persisted (`XR-2`).
    #[cold]
    pub(super) fn withhold(&mut self, lease: LeaseSecs, pending: Pending) {
        self.kept_back.push_back((lease, Withheld::Extended(pending)));
    }

    /// What is to be on record, if that is something else.
    pub(super) fn wanted(&self) -> Option<Duration> {
        let longer = self.kept_back.iter().map(|(lease, _)| lease.secs()).chain([self.refused]).max();
        let wanted = longer
            .filter(|&longer| longer > 0)
            .or_else(|| (self.limit < self.recorded).then_some(self.limit))?;
        Some(Duration::from_secs(wanted.into()))
    }

    /// Whether [`wanted`](Self::wanted) has something.
    #[inline]
    pub(super) fn is_wanting(&self) -> bool {
        self.limit < self.recorded || !self.kept_back.is_empty() || self.is_refusing()
    }

    /// Whether it can't be written.
    pub(super) const fn is_refusing(&self) -> bool {
        self.refused > 0
    }

    /// Whether a lease is too long for as long as it can't.
    #[inline(always)]
    pub(super) const fn refuses(&self, lease: LeaseSecs) -> bool {
        self.is_refusing() && lease.secs() > self.limit
    }

    /// This is on record now: gives what may be heard of.
    fn changed(&mut self, longest: Duration) -> impl Iterator<Item = (LeaseSecs, Withheld)> + use<> {
        (self.limit, self.recorded) = (secs_of(longest), secs_of(longest));
        if self.refused <= self.recorded {
            self.refused = 0;
        }
        let is_on_record = |(lease, _): &(LeaseSecs, Withheld)| lease.secs() <= self.limit;
        let (told, kept_back): (VecDeque<_>, _) =
            take(&mut self.kept_back).into_iter().partition(is_on_record);
        self.kept_back = kept_back;
        told.into_iter()
    }

    /// Something that was kept back, and can't be put on record.
    fn give_up(&mut self) -> Option<Withheld> {
        let (lease, answer) = self.kept_back.pop_front()?;
        self.refused = self.refused.max(lease.secs());
        Some(answer)
    }

    /// What the latest acquire is to hear later, if it is this one.
    pub(super) fn kept_back_for(&self, connection: ConnectionId, id: u64) -> Option<Outcome> {
        let (_, Withheld::Base(latest)) = self.kept_back.back()? else { return None };
        ((latest.connection, latest.id) == (connection, id)).then_some(latest.outcome)
    }

    /// Whether it is time for a [look](Self::look).
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.next_look.is_some_and(|at| at <= now) && !self.is_wanting()
    }

    /// Lowers the limit to what was granted since the last look, and to what the holds that there are have `left`.
    pub(super) fn look(&mut self, now: Instant, left: Duration) {
        self.limit = self.limit.min(self.longest.max(secs_of(left)));
        self.longest = 0;
        self.next_look = Some(now + LOOK);
    }

    /// Whether no look would find anything to lower.
    pub(super) const fn is_at_rest(&self) -> bool {
        self.next_look.is_none() || self.recorded == 0
    }
}

impl<J: Journal> Table<J> {
    /// Enables persistence of the maximum lease duration, which determines the quarantine after a crash
    /// (`FI-8`).
    ///
    /// `earlier` is the value persisted before this start. Grants with a longer lease are withheld until
    /// [`handle_recorded`](Self::handle_recorded) covers them.
    pub fn keep_record(&mut self, now: Instant, earlier: Duration) {
        let now = self.leases.advance_clock(now);
        self.record = Record::new(now, earlier);
        self.sweep = Sweep::At(now + EXPIRY_SWEEP);
    }

    /// Restores the complete set of holds saved before a restart (`FI-8`), and swaps the previous state into
    /// `with`. Call it after [`keep_record`](Self::keep_record) and before serving requests.
    pub fn go_on_with(&mut self, now: Instant, with: &mut Inheritance) {
        self.restart(now, with);
        self.record.earlier_until = Instant::ORIGIN;
    }

    /// Returns the maximum lease duration to persist next, in whole seconds, if it needs to change.
    #[must_use]
    pub fn to_record(&self) -> Option<Duration> {
        self.record.wanted()
    }

    /// Reports that `longest` was durably persisted.
    pub fn handle_recorded(&mut self, now: Instant, longest: Duration) {
        self.advance_clock(now);
        for (lease, withheld) in self.record.changed(longest) {
            match withheld {
                Withheld::Base(answer) => self.answers.push_back(self.as_it_is_now(answer)),
                Withheld::Extended(pending) => {
                    let pending = self.confirm_recorded(pending, lease);
                    self.completions.push_back(pending);
                }
            }
        }
    }

    /// Reports that persisting failed and only `on_record` is durable. Requests with a longer lease fail until
    /// [`handle_recorded`](Self::handle_recorded) covers them: with [`Status::StorageFailed`], or with
    /// [`Outcome::Busy`] on the base protocols.
    pub fn handle_not_recorded(&mut self, now: Instant, on_record: Duration) {
        self.handle_recorded(now, on_record);
        // Each key goes to its next waiter, who may want too much as well: some of them are refused with the next try.
        for _ in 0..self.record.kept_back.len() + BUDGET {
            match self.record.give_up() {
                Some(Withheld::Base(answer)) => {
                    if let Outcome::Granted(grant) = answer.outcome {
                        self.take_back(now, grant);
                    }
                    self.answers.push_back(Answer { outcome: Outcome::Busy, ..answer });
                }
                Some(Withheld::Extended(pending)) => {
                    let failure = self.fail_unrecorded(now, pending);
                    self.completions.push_back(failure);
                }
                None => return,
            }
            self.statistics.storage_failures += 1;
        }
    }

    /// Reports that no more tokens could be reserved. Once the remaining ones are used, requests fail as after
    /// [`handle_not_recorded`](Self::handle_not_recorded), until [`extend_tokens`](Self::extend_tokens) adds some.
    pub const fn handle_not_reserved(&mut self) {
        self.record.is_unreserved = true;
    }

    /// Returns `StorageFailed` if a failed write rules out `lease`, and `otherwise` if the refusal has another cause.
    #[cold]
    pub(super) fn refusal(&mut self, lease: LeaseSecs, otherwise: Status) -> Status {
        let is_failing = self.record.is_unreserved || self.record.is_refusing();
        if self.record.refuses(lease) || is_failing && self.tokens_left() == 0 {
            self.statistics.storage_failures += 1;
            return Status::StorageFailed;
        }
        otherwise
    }

    /// Like [`refusal`](Self::refusal), for the base protocols, which can only say `Busy`.
    #[cold]
    pub(super) fn refuse_base(&mut self, lease: LeaseSecs) -> Outcome {
        self.refusal(lease, Status::Busy);
        Outcome::Busy
    }

    /// An answer that was kept back. If it is a grant whose hold has ended meanwhile, be it with its lease, it is `B`: another one
    /// may have the key, and not all clients look at how long an answer took.
    #[inline(always)]
    pub(in crate::lock) fn as_it_is_now(&self, answer: Answer) -> Answer {
        match answer.outcome {
            Outcome::Granted(grant) if !self.leases.lasts(grant) => {
                Answer { outcome: Outcome::Busy, ..answer }
            }
            _ => answer,
        }
    }

    /// Tells of a grant with a lease longer than those before, now or when that is on record.
    #[cold]
    pub(super) fn grant_longer(
        &mut self,
        acquire: Acquire,
        key: KeyRef<'_>,
        is_set: bool,
        grant: Grant,
    ) -> Option<Outcome> {
        let Acquire { connection, id, lease, .. } = acquire;
        let outcome = Outcome::Granted(grant);
        let answer = Answer { connection, asked: Asked::Acquire, id, key: key.to_key(), is_set, outcome };
        self.record.judge(lease, answer).map(|answer| answer.outcome)
    }
}

/// Rounded up.
fn secs_of(span: Duration) -> u16 {
    rounded_up(span).map_or(0, LeaseSecs::secs)
}
