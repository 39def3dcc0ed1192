//! Correlation IDs of extended frames, and the generator of request IDs.

use core::fmt;

use sha2::{Digest, Sha256};

use crate::id::RequestId;

/// The ID of an extended frame. The low two bits name the component that sent it, so each component can
/// number its frames independently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::client) enum FrameId {
    Copy(u64),
    Call(u64),
    Release(u64),
    Probe,
}

impl FrameId {
    pub(in crate::client) const fn encode(self) -> u64 {
        match self {
            Self::Copy(number) => number << 2,
            Self::Call(number) => number << 2 | 1,
            Self::Release(number) => number << 2 | 2,
            Self::Probe => 3,
        }
    }

    pub(in crate::client) const fn decode(id: u64) -> Option<Self> {
        match (id & 3, id >> 2) {
            (3, 0) => Some(Self::Probe),
            (3, _) | (_, 0) => None,
            (0, number) => Some(Self::Copy(number)),
            (1, number) => Some(Self::Call(number)),
            (_, number) => Some(Self::Release(number)),
        }
    }
}

/// Derives request IDs by hashing a secret seed and a counter, so one ID reveals nothing about another
/// (`XA-1`).
#[derive(Default)]
pub(super) struct RequestIds {
    seed: [u8; 32],
    counter: u64,
}

impl RequestIds {
    pub(super) const fn new(seed: [u8; 32]) -> Self {
        Self { seed, counter: 0 }
    }

    pub(super) fn next(&mut self) -> RequestId {
        loop {
            self.counter += 1;
            let digest =
                Sha256::new().chain_update(self.seed).chain_update(self.counter.to_be_bytes()).finalize();
            if let Some(id) = digest.first_chunk().copied().and_then(RequestId::from_bytes) {
                return id;
            }
        }
    }
}

impl fmt::Debug for RequestIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestIds").finish_non_exhaustive()
    }
}
