//! Tracks how much of a leader's log a follower has acknowledged as durable.

use std::sync::Mutex;

use crate::record::{Ballot, Place};

/// The last acknowledged index, and the ballot of the leader that it was acknowledged to.
#[derive(Debug, Default)]
pub(crate) struct Confirmed(Mutex<Option<(Ballot, u64)>>);

impl Confirmed {
    pub(super) fn advance(&self, ballot: Ballot, to: Option<Place>) {
        let Some(Place { index, .. }) = to else { return };
        let mut confirmed = self.0.lock().expect("no holder of the lock panics");
        if confirmed.is_none_or(|(by, last)| (by.term, last) < (ballot.term, index)) {
            *confirmed = Some((ballot, index));
        }
    }

    /// Returns whether the log up to `place` was acknowledged under `ballot`. This always holds for the empty
    /// log.
    pub(super) fn covers(&self, ballot: Ballot, place: Option<Place>) -> bool {
        let confirmed = *self.0.lock().expect("no holder of the lock panics");
        place.is_none_or(|place| confirmed.is_some_and(|(by, last)| by == ballot && place.index <= last))
    }
}
