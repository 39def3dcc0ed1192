//! Notices of what a table does, as long as somebody wants them.

use alloc::vec::Vec;
use core::time::Duration;

use super::Table;
use crate::id::{ConnectionId, Token};
use crate::key::KeyRef;
use crate::lock::{Acquire, Event, Journal, Notice, Outcome, Release, Resumable, Status};

/// What has happened since somebody has last asked. `None`: nobody does.
#[derive(Default, Debug)]
pub(super) struct Notices(Option<Vec<Notice>>);

impl Notices {
    /// Whether somebody wants to know.
    #[inline(always)]
    pub(super) const fn are_wanted(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn want(&mut self, are_wanted: bool) {
        self.0 = are_wanted.then(|| self.0.take().unwrap_or_default());
    }

    pub(super) fn take(&mut self) -> Vec<Notice> {
        self.0.as_mut().map(core::mem::take).unwrap_or_default()
    }

    fn add(&mut self, notice: Notice) {
        self.0.as_mut().expect("somebody wants it").push(notice);
    }
}

impl<J: Journal> Table<J> {
    /// How an acquire was answered at once, or that it was not.
    #[cold]
    pub(super) fn note_acquire(&mut self, acquire: Acquire, key: KeyRef<'_>, outcome: Option<Outcome>) {
        let Acquire { connection, id, wait, lease } = acquire;
        let waited = Duration::ZERO;
        let event = match outcome.or_else(|| self.record.kept_back_for(connection, id)) {
            Some(Outcome::Granted(grant)) => Event::Granted { token: grant.token, lease, waited },
            Some(Outcome::TimedOut) => Event::TimedOut { waited },
            Some(_) => Event::Busy,
            None => Event::Queued { wait },
        };
        self.notices.add(Notice { key: key.to_key(), connection: Some(connection), event });
    }

    /// How a waiter is answered, who has not left its queues yet.
    #[cold]
    pub(super) fn note_waiter(&mut self, waiter: u32, outcome: Outcome) {
        let lease = self.waiting.lease_of(waiter);
        self.note_departure(waiter, |waited| match outcome {
            Outcome::Granted(grant) => Event::Granted { token: grant.token, lease, waited },
            Outcome::TimedOut => Event::TimedOut { waited },
            Outcome::TakenOver => Event::TakenOver { waited },
            _ => Event::Busy,
        });
    }

    /// Reports the immediate result of a resumable acquire.
    #[cold]
    pub(super) fn note_resumable(&mut self, connection: ConnectionId, copy: &Resumable<'_>, status: Status) {
        let event = match status {
            Status::Granted { grant, queued } => {
                Event::Granted { token: grant.token, lease: copy.lease, waited: queued }
            }
            Status::Queued(_) => Event::Queued { wait: Some(copy.wait) },
            Status::TimedOut => Event::TimedOut { waited: Duration::ZERO },
            Status::Busy | Status::StorageFailed => Event::Busy,
            _ => return,
        };
        for key in copy.keys.as_slice() {
            self.notices.add(Notice { key: key.to_key(), connection: Some(connection), event });
        }
    }

    /// Reports `event` for every key of a hold.
    #[cold]
    pub(super) fn note_hold(&mut self, connection: ConnectionId, slot: u32, token: Token, event: Event) {
        for &slot in self.leases.holds().slots_of(token, &slot) {
            let key = self.leases.slot(slot).key.clone();
            self.notices.add(Notice { key, connection: Some(connection), event });
        }
    }

    /// Reports an event, built from the time waited, for every key of a waiter that is about to leave.
    #[cold]
    pub(super) fn note_departure(&mut self, waiter: u32, event: impl FnOnce(Duration) -> Event) {
        let event = event(Duration::from_nanos(self.waiting.waited(self.leases.now(), waiter)));
        let connection = Some(self.waiting.connection_of(waiter));
        for slot in self.waiting.slots_of(waiter) {
            let key = self.leases.slot(slot).key.clone();
            self.notices.add(Notice { key, connection, event });
        }
    }

    /// How a release is about to end. The slot is one whose hold would end, if the token is current.
    #[cold]
    pub(super) fn note_release(&mut self, release: Release, key: KeyRef<'_>, slot: Option<u32>) {
        let Release { connection, token, .. } = release;
        let now = self.leases.now();
        let is_current = |slot: &u32| {
            let held = self.leases.slot(*slot);
            let deadline = held.attached.deadline;
            held.token.is_some_and(|current| current.value() == token) && deadline > now
        };
        let event = match slot.filter(is_current) {
            Some(slot) => {
                Event::Released { token, held: Duration::from_nanos(self.leases.held_for(now, slot)) }
            }
            None => Event::NotHeld { token },
        };
        self.notices.add(Notice { key: key.to_key(), connection: Some(connection), event });
    }

    /// A hold has reached its deadline.
    #[cold]
    pub(super) fn note_expiry(&mut self, slot: u32) {
        let held = self.leases.slot(slot);
        if let Some(token) = held.token {
            let total = Duration::from_nanos(self.leases.held_for(held.attached.deadline, slot));
            let event = Event::Expired { token, held: total };
            let key = held.key.clone();
            self.notices.add(Notice { key, connection: None, event });
        }
    }
}
