//! Schedules the expiry thread's checks that the runtime still runs the driver's [task](super::task).

use std::sync::{Arc, Weak};
use std::time::Duration;

use ticketing_proto::time::Instant;

use super::task::DriverTask;

/// A renewal is due after a third of the lease, and the longest grace starts after half of it. Two probes notice a
/// stall, and take less than half of the time in between.
const PROBES_PER_LEASE: u32 = 32;
pub(super) const LONGEST_INTERVAL: Duration = Duration::from_millis(500);

/// The times of a client's probes. There are none unless a ticket renews automatically.
#[derive(Default, Debug)]
pub(super) struct Probes {
    /// Dangles if the client has no standby, or the driver has stopped.
    pub(super) driver: Weak<DriverTask>,
    /// The number of tickets that renew.
    tickets: usize,
    /// The shortest interval that a ticket has needed since there was none.
    interval: Duration,
    next: Option<Instant>,
}

impl Probes {
    /// Counts a ticket that renews this `lease`. Returns whether the expiry thread must be armed, because the next
    /// deadline is new or has been missed.
    pub(super) fn add_ticket(&mut self, now: Instant, lease: Duration) -> bool {
        let previous = self.next;
        let interval = LONGEST_INTERVAL.min(lease / PROBES_PER_LEASE);
        if self.tickets == 0 || interval < self.interval {
            self.interval = interval;
            self.next = self.next.into_iter().chain([now + interval]).min();
        }
        self.tickets += 1;
        self.next_deadline().is_some_and(|next| Some(next) != previous || next <= now)
    }

    /// Keeps the next deadline, so that a series of short holds does not restart the expiry thread for each.
    pub(super) const fn remove_ticket(&mut self) {
        self.tickets -= 1;
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.driver.strong_count() == 0 { None } else { self.next }
    }

    /// Returns the driver if its probe is due, and schedules the next one.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Arc<DriverTask>> {
        self.next.take_if(|next| *next <= now)?;
        if self.tickets == 0 {
            return None;
        }
        self.next = Some(now + self.interval);
        self.driver.upgrade()
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::future::pending;

    use super::*;
    use crate::client::task::Owner;

    const LONG: Duration = Duration::from_secs(30);
    const SHORT: Duration = Duration::from_millis(3200);

    fn at(millis: u64) -> Instant {
        Instant::from_origin(Duration::from_millis(millis))
    }

    /// Returns the probes of an idle driver, and its task.
    fn idle() -> (Probes, Owner) {
        let task = Owner::first(Box::pin(pending()), None, Box::new(|_| {}));
        (Probes { driver: task.probed(), ..Probes::default() }, task)
    }

    #[test]
    fn the_shortest_lease_sets_the_interval_until_no_ticket_renews() {
        let (mut probes, _task) = idle();
        assert_eq!(probes.next_deadline(), None);
        probes.add_ticket(at(0), LONG);
        assert_eq!(probes.next_deadline(), Some(at(500)));
        probes.add_ticket(at(50), SHORT);
        probes.add_ticket(at(60), LONG);
        assert!(probes.take_due(at(149)).is_none());
        assert!(probes.take_due(at(150)).is_some());
        assert_eq!(probes.next_deadline(), Some(at(250)));

        (0..3).for_each(|_| probes.remove_ticket());
        assert!(probes.take_due(at(250)).is_none());
        assert_eq!(probes.next_deadline(), None);
        probes.add_ticket(at(300), LONG);
        assert_eq!(probes.next_deadline(), Some(at(800)));
    }

    #[test]
    fn only_a_new_or_missed_deadline_arms_the_thread() {
        let (mut probes, _task) = idle();
        assert!(probes.add_ticket(at(0), LONG));
        probes.remove_ticket();
        assert!(!probes.add_ticket(at(10), LONG));
        assert!(probes.add_ticket(at(20), SHORT));
        assert!(!probes.add_ticket(at(119), SHORT));
        assert!(probes.add_ticket(at(120), SHORT));
    }

    #[test]
    fn a_stopped_driver_has_no_probes() {
        let (mut probes, task) = idle();
        drop(task);
        assert!(!probes.add_ticket(at(0), LONG));
        assert_eq!(probes.next_deadline(), None);
    }
}
