//! Who waits for several keys, or for one where an ordinary waiter would not do.

use alloc::boxed::Box;

use super::{Acquire, Left, Links, NONE, Queue, Waiter, Waiting};
use crate::time::Instant;

/// Why somebody has seats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::lock) enum Kind {
    /// One key, which is free, but kept for somebody who waits for others as well.
    One,
    /// A set, be it of one key.
    Set,
    /// One key, and who asks for it with the same id takes over.
    Once,
}

/// The places of one waiter in the queues of its keys, in the order of these.
#[derive(Debug)]
pub(in crate::lock) struct Seats {
    pub(in crate::lock) kind: Kind,
    pub(in crate::lock) places: Box<[u32]>,
}

impl Waiting {
    /// Whether anybody has seats.
    #[inline]
    pub(in crate::lock) fn has_seats(&self) -> bool {
        !self.seated.is_empty()
    }

    /// Somebody begins to wait who is to have seats. `None`: there is a greatest number of different waits.
    pub(in crate::lock) fn arrive_seated(&mut self, now: Instant, acquire: Acquire) -> Option<u32> {
        self.arrive(now, NONE, acquire)
    }

    /// A new place at the end of a slot's queue.
    pub(in crate::lock) fn take_seat(&mut self, queue: &mut Queue, slot: u32, waiter: u32) -> u32 {
        let seat = Waiter {
            id: waiter.into(),
            connection: NONE,
            slot,
            in_queue: Links::NONE,
            in_connection: Links::NONE,
            in_timeouts: Links::NONE,
            ..self.waiters[waiter]
        };
        let place = self.waiters.insert(seat);
        self.line_up(queue, place);
        place
    }

    /// These are all seats of a waiter.
    pub(in crate::lock) fn sit(&mut self, waiter: u32, seats: Seats) {
        if seats.kind == Kind::Once {
            self.once.insert(self.name_of(waiter, &seats), waiter);
        }
        self.seated.insert(waiter, seats);
    }

    /// The seats of a waiter that has some.
    pub(in crate::lock) fn seats_of(&self, waiter: u32) -> &Seats {
        &self.seated[&waiter]
    }

    /// The slot in whose queue a seat is.
    pub(in crate::lock) fn slot_of_seat(&self, place: u32) -> u32 {
        self.waiters[place].slot
    }

    /// A waiter gives up its seats, which are to [be left](Self::leave_seat).
    pub(in crate::lock) fn rise(&mut self, waiter: u32) -> (Left, Seats) {
        let seats = self.seated.remove(&waiter).expect("it has seats");
        if seats.kind == Kind::Once {
            self.once.remove(&self.name_of(waiter, &seats));
        }
        self.unregister(waiter, &seats.places);
        (self.depart(waiter).0, seats)
    }

    pub(in crate::lock) fn leave_seat(&mut self, queue: &mut Queue, place: u32) {
        let links = self.waiters[place].in_queue;
        self.waiters.remove(place);
        self.step_out(queue, links);
    }

    /// Who waits for a slot with this id, and may be taken over.
    pub(in crate::lock) fn find_once(&self, slot: u32, id: u64) -> Option<u32> {
        self.once.get(&(slot, id)).copied()
    }

    /// Somebody who has just come takes the seats of a waiter, which leaves.
    pub(in crate::lock) fn take_over(&mut self, waiter: u32, next: u32) -> Left {
        self.order.transfer(waiter, next);
        let (left, seats) = self.rise(waiter);
        let Waiter { deadline, list, lease, .. } = self.waiters[next];
        for &place in &seats.places {
            let seat = &mut self.waiters[place];
            (seat.id, seat.deadline, seat.list, seat.lease) = (next.into(), deadline, list, lease);
        }
        self.sit(next, seats);
        left
    }

    fn name_of(&self, waiter: u32, seats: &Seats) -> (u32, u64) {
        (self.waiters[seats.places[0]].slot, self.waiters[waiter].id)
    }
}
