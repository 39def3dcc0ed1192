//! An independent definition of the frame headers (`FR-2`, `FR-8`), which shares no code with the crate.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// From client to server.
    Up,
    Down,
}

/// Returns the fixed header length of `op`, or `None` if it is unknown.
pub const fn header_len(direction: Direction, op: u8) -> Option<usize> {
    match (direction, op) {
        (Direction::Up, b'A') => Some(10),
        (Direction::Down, b'A') => Some(16),
        (Direction::Up, b'R') | (Direction::Down, b'T' | b'B' | b'R' | b'N') => Some(8),
        (Direction::Down, b'M' | b'L' | b'E') => Some(0),
        _ => None,
    }
}
