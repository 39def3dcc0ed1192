//! Admission limits with hysteresis (`AD-1`).

/// The usage of one admission limit (`AD-1`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GateUsage {
    /// The current usage.
    pub used: u64,
    /// The hard limit.
    pub limit: u32,
    /// Whether admission has stopped. It stops at 90% of the limit and resumes below 75%.
    pub is_closed: bool,
}

/// A usage counter that closes at 90% of its limit and reopens below 75%. Every change checks the thresholds.
#[derive(Clone, Debug)]
pub(super) struct Gate {
    used: u64,
    limit: u32,
    is_closed: bool,
    /// The lowest usage that closes the gate.
    closes_at: u64,
    /// The lowest usage that keeps a closed gate closed.
    opens_below: u64,
}

impl Gate {
    pub(super) const fn new(limit: u32) -> Self {
        let closes_at = (limit as u64 * 9).div_ceil(10);
        let opens_below = (limit as u64 * 3).div_ceil(4);
        Self { used: 0, limit, is_closed: false, closes_at, opens_below }
    }

    #[inline]
    pub(super) const fn raise(&mut self) {
        self.used += 1;
        self.is_closed |= self.used >= self.closes_at;
    }

    pub(super) const fn raise_by(&mut self, count: u64) {
        self.used += count;
        self.is_closed |= self.used >= self.closes_at;
    }

    /// Decreases the usage.
    ///
    /// # Panics
    /// If `count` exceeds the usage.
    #[inline]
    pub(super) const fn lower(&mut self, count: u64) {
        self.used = self.used.checked_sub(count).expect("usage does not drop below zero");
        self.is_closed &= self.used >= self.opens_below;
    }

    pub(super) const fn used(&self) -> u64 {
        self.used
    }

    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) const fn usage(&self) -> GateUsage {
        GateUsage { used: self.used, limit: self.limit, is_closed: self.is_closed }
    }

    /// Returns whether the gate is closed, or adding `count` would close it.
    #[inline]
    pub(super) const fn is_tight_for(&self, count: u64) -> bool {
        self.is_closed || self.used + count >= self.closes_at
    }

    /// Returns whether the gate is open and adding `count` stays within the hard limit.
    #[inline]
    pub(super) const fn has_room_for(&self, count: u64) -> bool {
        // An open gate always has room for one.
        !self.is_closed && (count == 1 || self.used + count <= self.limit as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(limit: u32, used: u64) -> Gate {
        let mut gate = Gate::new(limit);
        for _ in 0..used {
            gate.raise();
        }
        gate
    }

    #[test]
    fn closes_at_90_percent_and_opens_below_75() {
        let mut gate = filled(100, 89);
        assert!(!gate.is_closed() && gate.is_tight_for(1));
        gate.raise();
        assert!(gate.is_closed());
        gate.lower(15);
        assert!(gate.is_closed(), "75 is not below 75");
        gate.lower(1);
        assert!(!gate.is_closed());
        assert_eq!(gate.used(), 74);
    }

    #[test]
    fn the_bounds_are_exact_for_every_limit() {
        for limit in 1..=1000_u32 {
            let mut gate = Gate::new(limit);
            while !gate.is_closed() {
                gate.raise();
                assert_eq!(gate.is_closed(), gate.used() * 10 >= u64::from(limit) * 9);
            }
            assert!(gate.used() <= u64::from(limit), "it closes before or at the limit");
            while gate.is_closed() {
                gate.lower(1);
                assert_eq!(gate.is_closed(), gate.used() * 4 >= u64::from(limit) * 3);
            }
        }
    }

    #[test]
    fn the_maximum_limit_does_not_overflow() {
        let mut gate = Gate { used: u64::from(u32::MAX) * 9 / 10, ..Gate::new(u32::MAX) };
        assert!(!gate.is_closed() && gate.is_tight_for(1));
        gate.raise();
        assert!(gate.is_closed());
        gate.lower(u64::from(u32::MAX) / 2);
        assert!(!gate.is_closed());
    }

    #[test]
    #[should_panic(expected = "below zero")]
    fn lowering_below_zero_panics() {
        filled(10, 1).lower(2);
    }
}
