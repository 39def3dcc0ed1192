//! A timestamped, annotated log of a case's traffic.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::case::Failure;
pub use crate::show::{hex, readable};

/// The [`Line::who`] of a line that records a retry.
const RETRY: &str = "retry";
/// The maximum number of lines kept. The oldest lines are dropped first.
const MAX_LINES: usize = 200;
/// The maximum number of bytes kept per line.
const MAX_BYTES: usize = 256;

/// The direction of a transcript entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// Sent by the suite.
    Sent,
    /// Received by the suite.
    Received,
    /// An event that carries no data.
    Event,
}

/// One line of a transcript.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Line {
    /// The time since the case started.
    pub at: Duration,
    /// The name of the connection or process.
    pub who: String,
    /// The direction of the data.
    pub direction: Direction,
    /// The data, truncated to 256 bytes.
    pub bytes: Vec<u8>,
    /// The length of the data before truncation.
    pub len: usize,
    /// A description of the data or event.
    pub meaning: String,
    /// Whether the line belongs to a successful handshake, which reports may abbreviate.
    pub is_handshake: bool,
}

impl Line {
    /// Creates the line that records why an earlier attempt was retried.
    pub(crate) fn retry(cause: &Failure) -> Self {
        Self {
            at: Duration::ZERO,
            who: RETRY.to_owned(),
            direction: Direction::Event,
            bytes: Vec::new(),
            len: 0,
            meaning: format!("{}; expected: {}", cause.got, cause.right.join(", or: ")),
            is_handshake: false,
        }
    }

    pub(crate) fn is_retry(&self) -> bool {
        self.who == RETRY
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arrow = match self.direction {
            Direction::Sent => "->",
            Direction::Received => "<-",
            Direction::Event => "--",
        };
        write!(f, "{:8.3} s  {} {arrow} {}", self.at.as_secs_f64(), self.who, self.meaning)?;
        if self.len > 0 {
            write!(f, "\n              {}", hex(&self.bytes))?;
        }
        if self.len > self.bytes.len() {
            write!(f, " ... ({} bytes)", self.len)?;
        }
        Ok(())
    }
}

/// Records the lines of one case. Clones share the same log.
#[derive(Clone, Debug)]
pub struct Transcript {
    start: Instant,
    lines: Arc<Mutex<VecDeque<Line>>>,
    is_final: Arc<AtomicBool>,
}

impl Transcript {
    /// Creates an empty transcript with timestamps relative to now.
    #[must_use]
    pub fn new() -> Self {
        Self { start: Instant::now(), lines: Arc::default(), is_final: Arc::default() }
    }

    /// Records bytes that the suite sent.
    pub fn sent(&self, who: &str, bytes: &[u8], meaning: impl Into<String>) {
        self.add(Instant::now(), who, Direction::Sent, bytes, meaning.into());
    }

    /// Records bytes that the suite received at `at`.
    pub fn received(&self, at: Instant, who: &str, bytes: &[u8], meaning: impl Into<String>) {
        self.add(at, who, Direction::Received, bytes, meaning.into());
    }

    /// Records an event that carries no data.
    pub fn event(&self, who: &str, meaning: impl Into<String>) {
        self.add(Instant::now(), who, Direction::Event, &[], meaning.into());
    }

    /// Records an event that happened at `at`.
    pub(crate) fn event_at(&self, at: Instant, who: &str, meaning: String) {
        self.add(at, who, Direction::Event, &[], meaning);
    }

    /// Returns the recorded lines.
    #[must_use]
    pub fn lines(&self) -> Vec<Line> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    /// Marks all lines recorded so far for `who` as a successful handshake.
    pub(crate) fn authenticated(&self, who: &str) {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        for line in lines.iter_mut().filter(|line| line.who == who) {
            line.is_handshake = true;
        }
    }

    /// Records that the attempt has done something irreversible, so that the case cannot be retried.
    pub(crate) fn mark_final(&self) {
        self.is_final.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_final(&self) -> bool {
        self.is_final.load(Ordering::Relaxed)
    }

    /// Discards the recorded lines without resetting the clock.
    pub(crate) fn clear(&self) {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Replaces the recorded lines with those of `other`, in time order.
    pub(crate) fn replace_with(&self, other: &Self) {
        let mut lines = other.lines();
        lines.sort_by_key(|line| line.at);
        *self.lines.lock().unwrap_or_else(PoisonError::into_inner) = lines.into();
    }

    fn add(&self, at: Instant, who: &str, direction: Direction, bytes: &[u8], meaning: String) {
        let line = Line {
            at: at.saturating_duration_since(self.start),
            who: who.to_owned(),
            direction,
            bytes: bytes[..bytes.len().min(MAX_BYTES)].to_vec(),
            len: bytes.len(),
            meaning,
            is_handshake: false,
        };
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.len() == MAX_LINES {
            lines.pop_front();
        }
        lines.push_back(line);
    }
}

impl Default for Transcript {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_shows_time_direction_meaning_and_bytes() {
        let transcript = Transcript::new();
        transcript.sent("C1", b"A\n", "half an acquire");
        let line = transcript.lines()[0].to_string();
        assert!(line.ends_with(" s  C1 -> half an acquire\n              41 0a"), "{line}");
    }

    #[test]
    fn long_data_is_truncated_and_shows_its_length() {
        let transcript = Transcript::new();
        transcript.sent("C1", &[b'x'; 1000], "a flood");
        assert!(transcript.lines()[0].to_string().ends_with("78 78 ... (1000 bytes)"));
    }

    #[test]
    fn only_the_last_lines_are_kept() {
        let transcript = Transcript::new();
        (0..=MAX_LINES).for_each(|n| transcript.event("C1", n.to_string()));
        let lines = transcript.lines();
        assert_eq!((lines.len(), lines[0].meaning.as_str()), (MAX_LINES, "1"));
    }

    #[test]
    fn untrusted_bytes_are_escaped() {
        assert_eq!(readable(b"a\x1b\"\n\xc3"), r#""a\x1b\"\n\xc3""#);
    }
}
