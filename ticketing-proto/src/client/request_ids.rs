//! Generates request IDs.

use core::fmt;

use sha2::{Digest, Sha256};

use crate::id::RequestId;

/// Derives request IDs by hashing a secret seed and a counter, so one ID reveals nothing about another
/// (`XA-1`).
#[derive(Default)]
pub(super) struct RequestIds {
    seed: [u8; 32],
    counter: u64,
    /// The unused half of the last digest.
    spare: Option<RequestId>,
}

impl RequestIds {
    pub(super) const fn new(seed: [u8; 32]) -> Self {
        Self { seed, counter: 0, spare: None }
    }

    pub(super) fn next(&mut self) -> RequestId {
        if let Some(id) = self.spare.take() {
            return id;
        }
        loop {
            self.counter += 1;
            let digest =
                Sha256::new().chain_update(self.seed).chain_update(self.counter.to_be_bytes()).finalize();
            self.spare = digest.last_chunk().copied().and_then(RequestId::from_bytes);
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
