//! Random numbers derived from the run's seed.

use std::cell::RefCell;

use ticketing_cluster::inject::Randomness;
pub(crate) use ticketing_test_support::random::Random;

thread_local! {
    /// The generator that replaces OS randomness in this thread's run.
    static SYSTEM: RefCell<Random> = const { RefCell::new(Random::new(0)) };
}

/// Seeds this thread's generator for a new run.
pub(crate) fn seed(random: Random) {
    SYSTEM.set(random);
}

pub(crate) fn u64() -> u64 {
    SYSTEM.with_borrow_mut(Random::next)
}

/// Stands in for the OS random number generator.
pub(crate) struct Seeded;

impl Randomness for Seeded {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill_with(|| u64() as u8);
    }
}
