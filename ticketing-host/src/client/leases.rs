//! The core's holds, and the wakers that their events make due.

use std::task::Waker;

use ticketing_proto::client::Loss;
use ticketing_proto::client::internal::{HoldEvent, HoldTracker};
use ticketing_proto::time::Instant;

use super::watchers::Watchers;

/// The recipients of a client's probes and of the calls for its standby. Neither waker may block.
#[derive(Debug)]
pub(super) struct Backup {
    pub(super) probe: Waker,
    pub(super) standby: Waker,
}

#[derive(Default, Debug)]
pub(super) struct Leases {
    pub(super) holds: HoldTracker,
    pub(super) watchers: Watchers,
    backup: Option<Backup>,
    /// The wakers to call once no mutex is locked.
    pub(super) woken: Vec<Waker>,
}

impl Leases {
    pub(super) fn set_backup(&mut self, backup: Backup) {
        self.holds.enable_standby();
        self.backup = Some(backup);
    }

    /// Handles the events of the holds, and moves every waker that is due to `woken`.
    pub(super) fn take_woken(&mut self, woken: &mut Vec<Waker>) {
        while let Some(event) = self.holds.poll_event() {
            match event {
                HoldEvent::Changed(ticket) => self.watchers.take_ticket(Some(ticket), woken),
                HoldEvent::Released => self.watchers.take_ticket(None, woken),
                HoldEvent::Probe => woken.extend(self.backup.as_ref().map(|it| it.probe.clone())),
                HoldEvent::Standby => woken.extend(self.backup.as_ref().map(|it| it.standby.clone())),
            }
        }
        if !self.woken.is_empty() {
            woken.append(&mut self.woken);
        }
    }

    /// Signals all work, and ends the pauses.
    pub(super) fn close(&mut self, now: Instant) {
        self.holds.close(now);
        self.watchers.take_ticket(None, &mut self.woken);
    }

    /// Ends the watched tickets early.
    pub(super) fn expire_watched(&mut self, now: Instant) {
        for ticket in self.watchers.tickets() {
            self.holds.lose(now, ticket, Loss::Expired);
        }
    }
}
