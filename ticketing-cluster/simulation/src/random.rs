//! Random numbers derived from the run's seed.

use std::cell::RefCell;

use ticketing_cluster::inject::Randomness;

/// SplitMix64.
#[derive(Clone, Debug)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns an independent generator.
    pub(crate) fn split(&mut self) -> Self {
        Self(self.next())
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// Returns a number in `least..=most`.
    pub(crate) fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most - least + 1)
    }

    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub(crate) fn pick<T: Clone>(&mut self, of: &[T]) -> T {
        of[self.below(of.len() as u64) as usize].clone()
    }
}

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
