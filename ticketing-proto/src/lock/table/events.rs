//! Lock events, which are collected only while the table is [watched](crate::lock::Locks::watch).

use core::time::Duration;

use super::Table;
use super::release::End;
use crate::id::ConnectionId;
use crate::key::KeyRef;
use crate::label::Label;
use crate::limits::LeaseSecs;
use crate::lock::record::Record;
use crate::lock::{Acquire, Event, Journal, Notice, Status};

impl<J: Journal> Table<J> {
    /// Reports the immediate result of an acquire.
    #[cold]
    pub(super) fn note_acquire(
        &mut self,
        acquire: Acquire,
        keys: &[KeyRef<'_>],
        label: Option<&Label>,
        status: Status,
    ) {
        let event = match status {
            Status::Queued(_) => Event::Queued { wait: acquire.wait },
            Status::Granted { .. } | Status::TimedOut | Status::Busy | Status::StorageFailed => {
                event_of(status, acquire.lease, Duration::ZERO)
            }
            _ => return,
        };
        self.note_keys(keys, acquire.connection, event, label);
    }

    /// Reports the result of a waiter that is still in its queues.
    #[cold]
    pub(super) fn note_waiter(&mut self, waiter: u32, status: Status) {
        let Some(events) = &mut self.events else { return };
        let waited = Duration::from_nanos(self.waiting.waited(self.leases.now(), waiter));
        let event = event_of(status, self.waiting.lease_of(waiter), waited);
        let connection = Some(self.waiting.origin(waiter).0);
        let keys = self.waiting.keys_of(waiter).map(|key| self.leases.holds.key(key).clone());
        let label = self.waiting.label_of(waiter);
        events.extend(keys.map(|key| Notice { key, connection, event, label: label.clone() }));
    }

    /// Reports the release or expiry of a hold that is about to be removed.
    #[cold]
    pub(super) fn note_end(&mut self, hold: Record, reason: End, held: Duration) {
        match reason {
            End::Released(by) => {
                self.note_hold(hold, Some(by), Event::Released { token: hold.token.value(), held });
            }
            End::Expired => self.note_hold(hold, None, Event::Expired { token: hold.token, held }),
            End::Broken | End::Revoked | End::Replaced => {}
        }
    }

    /// Reports `event` for every key of a hold.
    #[cold]
    pub(super) fn note_hold(&mut self, hold: Record, connection: Option<ConnectionId>, event: Event) {
        let Some(events) = &mut self.events else { return };
        let keys = self.leases.holds.keys(&hold).iter().map(|&key| self.leases.holds.key(key).clone());
        let label = self.leases.holds.label(hold).cloned().unwrap_or_default();
        events.extend(keys.map(|key| Notice { key, connection, event, label: label.clone() }));
    }

    /// Reports `event` for every key of a request.
    pub(super) fn note_keys(
        &mut self,
        keys: &[KeyRef<'_>],
        connection: ConnectionId,
        event: Event,
        label: Option<&Label>,
    ) {
        let Some(events) = &mut self.events else { return };
        for key in keys {
            let label = label.cloned().unwrap_or_default();
            events.push(Notice { key: key.to_key(), connection: Some(connection), event, label });
        }
    }
}

/// Returns the event for the final result of an acquire.
const fn event_of(status: Status, lease: LeaseSecs, waited: Duration) -> Event {
    match status {
        Status::Granted { grant, .. } => Event::Granted { token: grant.token, lease, waited },
        Status::TimedOut => Event::TimedOut { waited },
        Status::Superseded => Event::TakenOver { waited },
        Status::Finished => Event::Cancelled { waited },
        _ => Event::Busy,
    }
}
