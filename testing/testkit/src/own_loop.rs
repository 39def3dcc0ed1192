//! An application-owned mio event loop, for testing the embedding API.

use std::sync::Arc;

use mio::{Events, Poll, Token, Waker};

pub struct Loop {
    pub poll: Poll,
    pub events: Events,
    pub waker: Arc<Waker>,
}

impl Loop {
    /// Creates a loop with a deliberately small event buffer.
    pub fn start() -> Self {
        let poll = Poll::new().unwrap();
        let waker = Arc::new(Waker::new(poll.registry(), Token(0)).unwrap());
        Self { poll, events: Events::with_capacity(8), waker }
    }
}
