//! The state of one acquire: its deadline, its progress on the wire, and its caller's result.

use core::time::Duration;
use core::{iter, mem};

use super::copies::Copies;
use super::error::{AcquireError, Failure, Unreached};
use super::event::CallId;
use super::frame_id::FrameId;
use super::link::retry_delay;
use super::links::Links;
use super::terms::{Grant, Terms, less_drift};
use super::timers::PauseTolerance;
use crate::id::{ConnectionId, Owner};
use crate::key::{Key, Keys};
use crate::limits::{Lease, Wait, whole_secs_up};
use crate::time::Instant;
use crate::wire::{self, extended};

/// The timeout of an acquire with a wait of zero (`CA-6`).
pub(super) const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a queued copy may need for the grant of a key that was only reserved: the resume period of a new
/// leader (`XA-7`), and a commit.
const RESERVATION_TIME: Duration = Duration::from_millis(1500);
/// The most time for a reply after a deadline that was extended.
const EXTENDED_GRACE: Duration = Duration::from_millis(500);
/// The longest wait for the connection to the leader to be established (`CC-2`).
const LONGEST_WAIT_FOR_LEADER: Duration = Duration::from_millis(250);
/// The shortest interval between two checks of the leader timeout.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Acquire {
    pub(super) terms: Terms,
    /// The deadline of the whole operation (`CA-1`).
    pub(super) deadline: Instant,
    pub(super) tolerance: PauseTolerance,
    /// The deadline before any [extension](Self::extend_deadline).
    pub(super) wait_ends_at: Instant,
    /// Whether the deadline is extended only until a server has queued the acquire.
    is_deadline_provisional: bool,
    called_at: Instant,
    pub(super) stage: Stage,
    pub(super) caller: Caller,
    /// The retry rule. With `Some`, the acquire is resent under one request ID (`XA-2`). With `None`, it is
    /// never resent once a server may have executed it (`CA-3`).
    pub(super) copies: Option<Copies>,
    /// The number of consecutive retries that reached no serving node.
    pub(super) pauses: u32,
    pub(super) timer: Option<Instant>,
    /// The lease that replaces the one in `terms` when the next copy is sent.
    pub(super) next_lease: Option<Lease>,
    /// The time of the call, or the latest time at which a leader was known to have the acquire.
    confirmed_at: Instant,
    /// When to check the leader timeout next, if the acquire has one.
    pub(super) check_at: Option<Instant>,
    /// The session count at the call, if no connection was usable then.
    sessions_before: Option<u64>,
    has_waited_for_leader: bool,
}

/// The progress of an acquire on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// Waiting for capacity under the in-flight limit (`CC-5`).
    HeldBack,
    /// Waiting for a connection.
    Pending,
    /// Waiting for the connection to the leader to be established (`CC-2`).
    AwaitingLeader {
        until: Instant,
    },
    /// Backing off before a retry.
    Pausing {
        until: Instant,
    },
    /// Passed to the base connection with this index, whose sender knows whether it was written.
    SentOnce {
        link: usize,
    },
    /// Waiting for the reply to the copy with this number.
    CopySent(u64),
    /// Abandoned by a gateway's caller. Its waiter or grant is kept for a retry, but no copy is sent.
    Lingering {
        until: Instant,
    },
    /// Waiting for the final replies to the withdrawn copies.
    Withdrawing {
        until: Instant,
    },
    Cancelling(CallId),
    /// Granted, but not claimed yet.
    Granted,
    /// Claimed. The acquire is kept to recognize replies to its other copies (`XA-5`).
    Claimed {
        until: Instant,
    },
    /// Complete, and kept only until the caller claims its error.
    Done,
}

/// The caller's view of an acquire. The acquire can outlive its caller, to clean up on the server (`CA-11`).
#[derive(Debug)]
pub(super) enum Caller {
    Waiting,
    /// The grant is unclaimed. The client releases it if it stays so.
    Granted {
        grant: Grant,
        from: ConnectionId,
    },
    /// The error is unclaimed.
    Failed(AcquireError),
    /// The caller has cancelled the acquire or claimed its result.
    Gone,
}

impl Stage {
    /// Returns whether the acquire counts towards `max_in_flight` (`CC-5`).
    pub(super) const fn is_in_flight(self) -> bool {
        !matches!(self, Self::HeldBack | Self::Granted | Self::Claimed { .. } | Self::Done)
    }

    /// Returns whether the acquire's next frame has no connection yet.
    pub(super) const fn is_unsent(self) -> bool {
        matches!(self, Self::HeldBack | Self::Pending | Self::AwaitingLeader { .. } | Self::Pausing { .. })
    }

    /// Returns whether the acquire may still send a frame that requests the lock.
    pub(super) const fn is_active(self) -> bool {
        self.is_unsent() || matches!(self, Self::CopySent(_))
    }

    pub(super) const fn is_granted(self) -> bool {
        matches!(self, Self::Granted | Self::Claimed { .. })
    }
}

impl Acquire {
    pub(super) fn new(
        now: Instant,
        terms: Terms,
        sessions_before: Option<u64>,
        tolerance: PauseTolerance,
    ) -> Self {
        let wait = terms.extras.as_ref().map_or(terms.wait.duration(), |extras| extras.wait);
        let deadline = now + if terms.wait == Wait::NONE { IMMEDIATE_TIMEOUT } else { wait };
        Self {
            tolerance,
            deadline,
            wait_ends_at: deadline,
            is_deadline_provisional: false,
            called_at: now,
            confirmed_at: now,
            check_at: terms.leader_timeout().map(|timeout| now + timeout / 2),
            terms,
            stage: Stage::Pending,
            caller: Caller::Waiting,
            copies: None,
            pauses: 0,
            timer: None,
            next_lease: None,
            sessions_before,
            has_waited_for_leader: false,
        }
    }

    pub(super) const fn has_caller(&self) -> bool {
        matches!(self.caller, Caller::Waiting)
    }

    /// Returns whether a gateway's caller chose the request ID, so that other acquires may share it.
    pub(super) fn is_shared(&self) -> bool {
        self.terms.request().is_some()
    }

    /// Returns the link of the unclaimed grant, or else of the latest unanswered copy.
    pub(super) fn last_link(&self, links: &Links) -> Option<usize> {
        match self.caller {
            Caller::Granted { from, .. } => links.find(from),
            _ => Some(self.copies.as_ref()?.sent.last()?.link),
        }
    }

    /// Returns whether the deadline has passed. The acquire is then neither sent nor given a ticket (`CA-4`,
    /// `CA-7`).
    pub(super) fn is_late(&self, now: Instant) -> bool {
        self.deadline <= now
    }

    /// Returns the most time that a backlog leaves for the reply. If short waits failed without queueing, their window
    /// would see no backlog, and open in the middle of an overload.
    pub(super) fn max_reply_time(&self) -> Duration {
        self.deadline.saturating_since(self.called_at) / 7 * 6
    }

    /// Returns the deadline for the reply to a sent acquire (`CA-12`).
    pub(super) fn answer_by(&self) -> Instant {
        (self.wait_ends_at + self.terms.grace).max(self.deadline + self.terms.grace.min(EXTENDED_GRACE))
    }

    /// Gives a short wait the time that an immediate attempt has to outlast a backlog or a slow commit (`XA-3`).
    /// A plain acquire keeps its deadline (`CA-1`).
    pub(super) fn allow_for_first_reply(&mut self) {
        if self.terms.awaits_first_reply() && self.deadline < self.called_at + IMMEDIATE_TIMEOUT {
            self.extend_deadline(self.called_at + IMMEDIATE_TIMEOUT);
            self.is_deadline_provisional = true;
        }
    }

    pub(super) const fn move_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
        self.is_deadline_provisional = false;
    }

    /// Undoes [`allow_for_first_reply`](Self::allow_for_first_reply).
    pub(super) const fn restore_deadline(&mut self) {
        if mem::replace(&mut self.is_deadline_provisional, false) && self.stage.is_active() {
            self.deadline = self.wait_ends_at;
        }
    }

    /// Gives a short wait the time that an immediate attempt has to outlast a leader change (`XA-3`).
    pub(super) fn allow_for_redirect(&mut self) {
        self.is_deadline_provisional = false;
        self.extend_deadline(self.called_at + IMMEDIATE_TIMEOUT);
    }

    /// Gives a short wait whose copy has just been queued the time to outlast a reservation (`XA-3`).
    pub(super) fn allow_for_reservation(&mut self, now: Instant) {
        self.restore_deadline();
        self.extend_deadline((now + RESERVATION_TIME).min(self.called_at + IMMEDIATE_TIMEOUT));
    }

    fn extend_deadline(&mut self, until: Instant) {
        // An exact wait below 1 s follows an immediate attempt, which has had that time.
        let follows_attempt = self.wait_ends_at < self.called_at + Duration::from_secs(1);
        if self.stage.is_active() && !self.terms.grace.is_zero() && !follows_attempt {
            self.deadline = self.deadline.max(until);
        }
    }

    /// Returns whether the leader timeout has expired.
    pub(super) fn is_cut_off(&self, now: Instant) -> bool {
        self.terms.leader_timeout().is_some_and(|timeout| self.confirmed_at + timeout <= now)
    }

    /// Records that a leader had the acquire at `at`. An expired leader timeout stays expired: input that is
    /// read after a pause of this process may be arbitrarily old.
    pub(super) fn confirm(&mut self, now: Instant, at: Instant) {
        if !self.is_cut_off(now) {
            self.confirmed_at = self.confirmed_at.max(at);
        }
    }

    /// Counts any reply on the connection of a waiting copy as a confirmation, and schedules the next check.
    pub(super) fn check_leader(&mut self, now: Instant, links: &mut Links) {
        let Some(timeout) = self.terms.leader_timeout() else { return };
        let queued = self.copies.iter().flat_map(|copies| &copies.sent).filter(|copy| copy.is_queued);
        if let Some(at) = queued.filter_map(|copy| links.probe(copy.link).last_input).max() {
            self.confirm(now, at);
        }
        let next = (self.confirmed_at + timeout / 2).max(now + MIN_CHECK_INTERVAL);
        self.check_at = Some(next.min(self.confirmed_at + timeout));
    }

    pub(super) fn wakes_at(&self) -> Option<Instant> {
        let ends_at = self.stage_ends_at();
        match self.check_at.filter(|_| self.stage.is_active()) {
            Some(check_at) => Some(ends_at.map_or(check_at, |at| at.min(check_at))),
            None => ends_at,
        }
    }

    fn stage_ends_at(&self) -> Option<Instant> {
        let answer_by = || self.has_caller().then(|| self.answer_by());
        match self.stage {
            // Other gateways may have copies too. Only the server's own timeout finishes the ID for them
            // (XA-4).
            Stage::CopySent(_) if self.is_shared() => answer_by(),
            Stage::HeldBack
            | Stage::Pending
            | Stage::SentOnce { .. }
            | Stage::CopySent(_)
            | Stage::Granted => Some(self.deadline),
            Stage::AwaitingLeader { until } | Stage::Pausing { until } => Some(until.min(self.deadline)),
            Stage::Withdrawing { until } => Some(answer_by().map_or(until, |at| at.min(until))),
            Stage::Cancelling(_) => answer_by(),
            Stage::Lingering { until } | Stage::Claimed { until } => Some(until),
            Stage::Done => None,
        }
    }

    /// Returns the stage in which to back off after a node did not serve the acquire.
    pub(super) fn back_off(&mut self, now: Instant) -> Stage {
        let until = now + retry_delay(self.pauses);
        self.pauses = self.pauses.saturating_add(1);
        self.has_waited_for_leader = false;
        Stage::Pausing { until }
    }

    /// Returns the stage in which to wait for the connection to the leader. An acquire does so once per
    /// redirect, for a tenth of its remaining wait (`CC-2`). An immediate attempt never does.
    pub(super) fn wait_for_leader(&mut self, now: Instant) -> Option<Stage> {
        if self.terms.wait == Wait::NONE || mem::replace(&mut self.has_waited_for_leader, true) {
            return None;
        }
        let until = now + (self.deadline.saturating_since(now) / 10).min(LONGEST_WAIT_FOR_LEADER);
        Some(Stage::AwaitingLeader { until })
    }

    /// Returns the remaining wait in seconds (`CA-2`), or `None` if the acquire must no longer be sent.
    fn wait_to_send(&self, now: Instant) -> Option<u64> {
        let left = whole_secs_up(self.wait_ends_at.saturating_since(now));
        (self.has_caller() && !self.is_late(now) && !self.is_cut_off(now))
            .then_some(if self.terms.wait == Wait::NONE { 0 } else { left })
    }

    pub(super) fn base_frame(&self, now: Instant, owner: Owner) -> Option<wire::Request<'_>> {
        let wait = Wait::from_secs(u8::try_from(self.wait_to_send(now)?).unwrap_or(u8::MAX));
        let Terms { key, lease, .. } = &self.terms;
        Some(wire::Request::Acquire(wire::Acquire { wait, lease: *lease, owner, key: key.as_key_ref() }))
    }

    /// Returns the frame of a copy, unless the copy is no longer wanted.
    pub(super) fn copy_frame(&self, now: Instant, number: u64, stamp: u32) -> Option<extended::Request<'_>> {
        let copies = self.copies.as_ref().filter(|_| self.stage == Stage::CopySent(number))?;
        let Terms { key, lease, extras, .. } = &self.terms;
        let keys = match extras.as_ref().filter(|extras| !extras.more_keys.is_empty()) {
            Some(extras) => {
                Keys::set(iter::once(key).chain(&extras.more_keys).map(Key::as_key_ref).collect()).ok()?
            }
            None => Keys::one(key.as_key_ref()),
        };
        let acquire = extended::Acquire {
            id: FrameId::Copy(number).encode(),
            stamp,
            request: copies.request,
            attempt: copies.sent.last()?.attempt,
            wait: u16::try_from(self.wait_to_send(now)?).unwrap_or(u16::MAX),
            lease: *lease,
            label: extras.as_ref().map_or_default(|extras| extras.label.clone()),
            keys,
            position: copies.position,
        };
        Some(match self.terms.sharing_limit() {
            Some(limit) => extended::Request::AcquireLimited { acquire, limit },
            None => extended::Request::Acquire(acquire),
        })
    }

    /// Returns the end of a copy's grant, or `None` if the hold should be renewed first (`XA-6`).
    pub(super) fn validity(&self, now: Instant, sent_at: Instant, queued: Duration) -> Option<Instant> {
        let lease = self.terms.lease.duration();
        // The lease cannot have started after the reply arrived, whatever the server reports.
        let valid_until = (sent_at + less_drift(queued + lease)).min(now + less_drift(lease));
        let drift = (queued + lease) / 1000;
        let left = valid_until.saturating_since(now);
        let budget = self.terms.budget;
        let lacks_budget = left <= budget && budget < less_drift(lease);
        let is_used_up = lacks_budget || self.can_restore_grace(now, left);
        let needs_renewal = drift > lease / 10 || is_used_up && self.copies.as_ref()?.token.is_none();
        (!needs_renewal).then_some(valid_until)
    }

    /// Returns whether a grant with `left` of its validity came too late for the grace of a scoped call, and a renewal
    /// that is twice as slow would still meet the deadline.
    fn can_restore_grace(&self, now: Instant, left: Duration) -> bool {
        let Some(grace) = self.terms.work_grace() else { return false };
        let lease = self.terms.lease.duration();
        let delay = lease.saturating_sub(left);
        left < self.terms.budget + grace && delay > lease / 10 && !self.is_late(now + 2 * delay)
    }

    /// Returns the error for an acquire that holds nothing at its deadline. If no connection could carry it,
    /// the error gives that cause, which is more useful than a plain timeout.
    pub(super) fn timeout_error(&self, links: &Links) -> AcquireError {
        let failure = links.last_failure();
        // The last node that received the acquire redirected it.
        let was_redirected = self.pauses > 0;
        match failure.filter(|_| !links.is_any_ready()) {
            _ if links.is_locked_out() => AcquireError::Auth,
            Some(Failure::Protocol(error)) => AcquireError::Protocol(error),
            Some(Failure::Tls(error)) => AcquireError::Protocol(error.into()),
            Some(Failure::HandshakeRefused) => {
                AcquireError::Protocol(extended::Malformed::HandshakeRefused.into())
            }
            _ if was_redirected && !links.are_all_down() => {
                let unreached = Unreached {
                    connect_error: None,
                    failure: links.restriction().or(Some(Failure::Redirected)),
                    unknown_leader: links.unknown_leader().filter(|_| links.restriction().is_none()),
                };
                AcquireError::Timeout { unreached: Some(unreached) }
            }
            _ => {
                let is_unreached = was_redirected || self.sessions_before == Some(links.sessions);
                let connect_error = links.connect_error.clone();
                let unknown_leader = links.unknown_leader().filter(|_| failure == Some(Failure::Redirected));
                let unreached = Unreached { connect_error, failure, unknown_leader };
                AcquireError::Timeout { unreached: is_unreached.then_some(unreached) }
            }
        }
    }
}
