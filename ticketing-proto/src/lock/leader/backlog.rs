//! The acquires that a leader has postponed, and the window that decides when (`XO-3`).

use alloc::collections::VecDeque;
use core::time::Duration;

use super::turns::Turns;
use crate::time::Instant;
use crate::window::{Replies, Settings, Window};

/// How long acquires may delay the other commands in a congested log. Clients that have a window yield before that.
const QUEUE_DELAY: Duration = Duration::from_millis(300);

/// The acquires whose replies wait for one log entry.
#[derive(Clone, Copy, Debug)]
struct Uncommitted {
    entry: u64,
    since: Instant,
    count: usize,
}

#[derive(Default, Debug)]
pub(super) struct Backlog {
    /// `None` if nothing is postponed, however slow commits are.
    window: Option<Window>,
    uncommitted: VecDeque<Uncommitted>,
    in_flight: usize,
    pub(super) turns: Turns,
}

impl Backlog {
    pub(super) const fn enable(&mut self, floor: u32) {
        let resting = floor.saturating_mul(floor);
        let settings = Settings {
            floor,
            resting,
            shared_allowance: None,
            queue_delay: QUEUE_DELAY,
            is_for_holds: false,
        };
        self.window = Some(Window::new(settings));
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    #[inline]
    fn has_room(&self) -> bool {
        self.window.as_ref().is_none_or(|window| self.in_flight < window.limit())
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.window.as_ref().is_some_and(Window::is_overloaded)
    }

    /// Returns whether a new acquire may be executed immediately.
    #[inline]
    pub(super) fn admits(&self) -> bool {
        self.is_empty() && self.has_room()
    }

    /// Returns whether a postponed acquire may be executed.
    #[inline]
    pub(super) fn is_due(&self) -> bool {
        !self.is_empty() && self.has_room()
    }

    /// Counts an acquire whose reply waits for `entry`.
    #[inline]
    pub(super) fn count(&mut self, now: Instant, entry: u64) {
        self.in_flight += 1;
        match self.uncommitted.back_mut() {
            Some(last) if last.entry == entry => last.count += 1,
            _ => self.uncommitted.push_back(Uncommitted { entry, since: now, count: 1 }),
        }
    }

    pub(super) fn handle_committed(&mut self, now: Instant, entry: u64) {
        while let Some(Uncommitted { since, count, .. }) =
            self.uncommitted.pop_front_if(|first| first.entry <= entry)
        {
            if let Some(window) = &mut self.window {
                let has_backlog = !self.turns.is_empty();
                window.handle_replies(
                    now,
                    Replies { sent_at: since, count, in_flight: self.in_flight, has_backlog },
                );
            }
            self.in_flight -= count;
        }
    }

    /// Forgets the entries of a leader epoch that has ended.
    pub(super) fn abandon_entries(&mut self) {
        self.uncommitted.clear();
        self.in_flight = 0;
    }
}
