//! Fair queueing of a trunk's output, so that a renewal does not wait behind the backlog of other streams.

use std::collections::BTreeMap;

use bytes::Bytes;

/// The ticks of virtual time per byte. They keep one stream's share of a short frame above zero.
const TICKS_PER_BYTE: u64 = 1 << 16;

/// A frame's virtual finish time, and a serial number that breaks ties.
type Turn = (u64, u64);

/// Sends frames in the order in which they would finish if all streams with output shared the link equally.
#[derive(Default)]
pub(super) struct Schedule {
    /// Each frame, with its stream.
    frames: BTreeMap<Turn, (u64, Bytes)>,
    /// The last turn of each stream that has frames.
    last: BTreeMap<u64, Turn>,
    now: u64,
    serial: u64,
}

impl Schedule {
    pub(super) fn push(&mut self, stream: u64, frame: Bytes) {
        let start = self.last.get(&stream).map_or(self.now, |&(finish, _)| finish.max(self.now));
        self.serial += 1;
        let turn = (start + frame.len() as u64 * TICKS_PER_BYTE, self.serial);
        self.last.insert(stream, turn);
        self.frames.insert(turn, (stream, frame));
    }

    pub(super) fn pop(&mut self) -> Option<Bytes> {
        let Some((turn, (stream, frame))) = self.frames.pop_first() else {
            self.now = 0;
            return None;
        };
        self.now += frame.len() as u64 * TICKS_PER_BYTE / self.last.len() as u64;
        if self.last.get(&stream) == Some(&turn) {
            self.last.remove(&stream);
        }
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    #[test]
    fn a_short_frame_overtakes_the_backlog_of_other_streams_but_not_of_its_own() {
        let mut schedule = Schedule::default();
        for stream in (1..=1000).cycle().take(8000) {
            schedule.push(stream, vec![0; 2048].into());
        }
        schedule.push(1, "last of 1".into());
        assert_eq!(from_fn(|| schedule.pop()).take(500).count(), 500);
        schedule.push(1001, "renewal".into());
        assert_eq!(schedule.pop().unwrap(), "renewal");
        assert_eq!(from_fn(|| schedule.pop()).last().unwrap(), "last of 1");
    }

    #[test]
    fn a_steady_flow_of_short_frames_does_not_starve_a_long_one() {
        let mut schedule = Schedule::default();
        schedule.push(1, vec![0; 2048].into());
        let mut step = || {
            schedule.push(2, vec![0; 64].into());
            schedule.pop().unwrap().len()
        };
        assert!((0..100).any(|_| step() == 2048));
    }
}
