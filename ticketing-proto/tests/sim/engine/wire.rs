//! The oracle's minimal frame decoder, which shares no code with the crate under test.

use std::rc::Rc;

pub(crate) use ticketing_test_support::ops::Direction;
use ticketing_test_support::ops::header_len;

pub(crate) type Key = Rc<str>;

/// A decoded frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Frame {
    Acquire {
        wait: u8,
        lease: u8,
        owner: u64,
        key: Key,
    },
    Release {
        token: u64,
        key: Key,
    },
    /// Like `ReleaseSet`, this is synthetic and never appears on the wire.
    AcquireSet {
        wait: u8,
        lease: u8,
        owner: u64,
        keys: Vec<Key>,
    },
    ReleaseSet {
        token: u64,
        keys: Vec<Key>,
    },
    Acquired {
        token: u64,
        owner: u64,
        key: Key,
    },
    TimedOut {
        owner: u64,
        key: Key,
    },
    Busy {
        owner: u64,
        key: Key,
    },
    Released {
        token: u64,
        key: Key,
    },
    NotHeld {
        token: u64,
        key: Key,
    },
    /// A redirect to the leader, which is the connection's final frame.
    Moved(Key),
    /// A leader change notification.
    Leader(Key),
    Error(Key),
}

/// Returns the length of the first frame in `bytes`, including its LF, or `None` if it is incomplete.
fn len(direction: Direction, bytes: &[u8]) -> Option<usize> {
    let &op = bytes.first()?;
    let header = header_len(direction, op).unwrap_or_else(|| panic!("an op of {op:#04x} goes {direction:?}"));
    let body = bytes.get(1 + header..)?;
    Some(1 + header + body.iter().position(|&byte| byte == b'\n')? + 1)
}

fn parse(direction: Direction, frame: &[u8]) -> Frame {
    let number = |at: usize| u64::from_be_bytes(frame[at..at + 8].try_into().expect("8 bytes"));
    let body = |at: usize| Key::from(str::from_utf8(&frame[at..frame.len() - 1]).expect("UTF-8"));
    match (direction, frame[0]) {
        (Direction::Up, b'A') => {
            Frame::Acquire { wait: frame[1], lease: frame[2], owner: number(3), key: body(11) }
        }
        (Direction::Up, _) => Frame::Release { token: number(1), key: body(9) },
        (Direction::Down, b'A') => Frame::Acquired { token: number(1), owner: number(9), key: body(17) },
        (Direction::Down, b'T') => Frame::TimedOut { owner: number(1), key: body(9) },
        (Direction::Down, b'B') => Frame::Busy { owner: number(1), key: body(9) },
        (Direction::Down, b'R') => Frame::Released { token: number(1), key: body(9) },
        (Direction::Down, b'N') => Frame::NotHeld { token: number(1), key: body(9) },
        (Direction::Down, b'M') => Frame::Moved(body(1)),
        (Direction::Down, b'L') => Frame::Leader(body(1)),
        (Direction::Down, _) => Frame::Error(body(1)),
    }
}

/// Splits the bytes read from a link into frames, skipping the handshake line.
pub(crate) struct Received {
    direction: Direction,
    pub(crate) is_greeted: bool,
    part: Vec<u8>,
}

impl Received {
    pub(crate) const fn new(direction: Direction) -> Self {
        Self { direction, is_greeted: false, part: Vec::new() }
    }

    pub(crate) fn push(&mut self, bytes: &[u8], frames: &mut Vec<Frame>) {
        self.part.extend_from_slice(bytes);
        let mut start = 0;
        if !self.is_greeted {
            let Some(end) = self.part.iter().position(|&byte| byte == b'\n') else { return };
            // An error sent instead of the challenge is skipped too. Nothing follows it.
            self.is_greeted = true;
            start = end + 1;
        }
        while let Some(len) = len(self.direction, &self.part[start..]) {
            frames.push(parse(self.direction, &self.part[start..start + len]));
            start += len;
        }
        self.part.drain(..start);
    }
}

/// A frame that a state machine has offered to its transport.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Offered {
    pub(crate) frame: Frame,
    pub(crate) len: usize,
}

/// Tracks the frames that a state machine offers, and how much of them the transport accepts.
pub(crate) struct Sent {
    direction: Direction,
    is_greeted: bool,
    /// The number of unwritten bytes of the current frame or handshake line.
    rest: usize,
    /// The partially written frame.
    begun: Option<Frame>,
    /// The frames of the latest offer that follow `begun`.
    pub(crate) waiting: Vec<Offered>,
}

impl Sent {
    pub(crate) const fn new(direction: Direction) -> Self {
        Self { direction, is_greeted: false, rest: 0, begun: None, waiting: Vec::new() }
    }

    /// Records a new offer, and returns the waiting frames of the previous one.
    pub(crate) fn offer(&mut self, bytes: &[u8]) -> Vec<Offered> {
        let mut start = self.rest;
        if !self.is_greeted && !bytes.is_empty() {
            let line = bytes.iter().position(|&byte| byte == b'\n').map_or(bytes.len(), |end| end + 1);
            self.is_greeted = true;
            self.rest = line;
            start = line;
        }
        let mut frames = Vec::new();
        while start < bytes.len() {
            let len = len(self.direction, &bytes[start..]).expect("only whole frames are offered");
            frames.push(Offered { frame: parse(self.direction, &bytes[start..start + len]), len });
            start += len;
        }
        std::mem::replace(&mut self.waiting, frames)
    }

    /// Records that `taken` bytes of the latest offer were written. Returns the frames that this started and
    /// the frames that it completed.
    pub(crate) fn take(&mut self, mut taken: usize) -> (Vec<Frame>, Vec<Frame>) {
        let (mut begun, mut done) = (Vec::new(), Vec::new());
        let mut frames = std::mem::take(&mut self.waiting).into_iter();
        while taken > 0 {
            if self.rest == 0 {
                let Offered { frame, len } = frames.next().expect("no more is taken than was offered");
                begun.push(frame.clone());
                self.begun = Some(frame);
                self.rest = len;
            }
            let step = self.rest.min(taken);
            self.rest -= step;
            taken -= step;
            if self.rest == 0 {
                done.extend(self.begun.take());
            }
        }
        self.waiting = frames.collect();
        (begun, done)
    }

    /// Returns the frames that were not fully written when the link closed.
    pub(crate) fn end(&mut self) -> Vec<Frame> {
        let waiting = std::mem::take(&mut self.waiting).into_iter().map(|offered| offered.frame);
        self.begun.take().into_iter().chain(waiting).collect()
    }
}
