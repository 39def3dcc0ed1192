//! The clock of a server.

use ticketing_proto::time::Instant;

/// The monotonic clock that supplies the core's time (`OP-11`).
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: std::time::Instant,
}

impl Clock {
    pub(super) fn new() -> Self {
        Self { origin: std::time::Instant::now() }
    }

    /// Returns the current time.
    #[must_use]
    pub fn now(self) -> Instant {
        // Loom replays each model, so nothing in it may depend on real time.
        if cfg!(all(test, loom)) {
            return Instant::ORIGIN;
        }
        Instant::from_origin(self.origin.elapsed())
    }
}
