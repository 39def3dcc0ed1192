//! Verifies that no key has two valid holds at once and that fencing tokens increase.
//!
//! The checks use only the local clock and the observed replies, so network delay cannot cause a false alarm.
//! A hold starts when its grant is read, and ends when its release is sent or its lease expires.

use std::fmt;

use ticketing_program::Escaped;
use ticketing_proto::key::Key;
use ticketing_tokio::Instant;

/// An observed grant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Grant {
    /// 0 means no grant.
    pub(super) token: u64,
    /// The index of the key.
    pub(super) key: u32,
    /// The time at which the reply was read.
    pub(super) at: Instant,
}

/// The placeholder for a missing grant.
pub(super) const NO_GRANT: Grant = Grant { token: 0, key: 0, at: Instant::ORIGIN };

/// The kind of a safety violation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// The key was granted again while an unreleased hold was valid until `until`.
    HeldTwice { until: Instant },
    /// The token is not greater than an earlier one.
    NotIncreasing,
    /// The same token was granted twice.
    Repeated,
}

/// A safety violation and the two grants that prove it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Violation {
    pub(super) fault: Fault,
    pub(super) earlier: Grant,
    pub(super) later: Grant,
}

/// The state that the server is expected to preserve across restarts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub(crate) enum Preserved {
    /// Nothing
    #[default]
    #[value(skip)]
    Nothing,
    /// Fencing tokens keep increasing
    Tokens,
    /// Fencing tokens keep increasing, and no lock is granted while an earlier hold is valid
    Holds,
}

/// The latest hold of a key.
#[derive(Clone, Copy)]
struct Hold {
    grant: Grant,
    until: Instant,
    /// The round in which the hold was released, or [`NOT_RELEASED`].
    released: u64,
}

const NOT_RELEASED: u64 = u64::MAX;

/// Checks each grant against the earlier ones.
pub(super) struct Checker {
    /// Indexed by key.
    holds: Vec<Hold>,
    /// The most recent grants, indexed by the low bits of their tokens.
    recent: Vec<Grant>,
    highest: Grant,
    round: u64,
    preserved: Preserved,
}

impl Checker {
    /// Creates a checker for `keys` keys and up to `in_flight` concurrent acquires.
    pub(super) fn new(keys: usize, in_flight: usize, preserved: Preserved) -> Self {
        let hold = Hold { grant: NO_GRANT, until: Instant::ORIGIN, released: 0 };
        let recent = (2 * in_flight).next_power_of_two().max(1024);
        Self {
            holds: vec![hold; keys],
            recent: vec![NO_GRANT; recent],
            highest: NO_GRANT,
            round: 1,
            preserved,
        }
    }

    /// Returns the grant with the highest token so far. Any acquire sent later must get a higher one.
    pub(super) const fn highest(&self) -> Grant {
        self.highest
    }

    /// Checks a grant that was just read. `highest` is the highest grant seen when its acquire was sent. The
    /// lease is valid until `until`; a grant that arrives after that does not count as a hold.
    pub(super) fn grant(&mut self, later: Grant, highest: Grant, until: Instant) -> Result<(), Violation> {
        let violation = |fault, earlier| Err(Violation { fault, earlier, later });
        let index = later.token as usize & (self.recent.len() - 1);
        let recent = std::mem::replace(&mut self.recent[index], later);
        if recent.token == later.token {
            return violation(Fault::Repeated, recent);
        }
        if later.token <= highest.token {
            return violation(Fault::NotIncreasing, highest);
        }
        if later.at < until {
            let hold = &mut self.holds[later.key as usize];
            // A release from the current round has not been sent yet, so the server cannot have seen it.
            if hold.released >= self.round && later.at < hold.until {
                return violation(Fault::HeldTwice { until: hold.until }, hold.grant);
            }
            if later.token <= hold.grant.token {
                return violation(Fault::NotIncreasing, hold.grant);
            }
            *hold = Hold { grant: later, until, released: NOT_RELEASED };
        }
        if later.token > self.highest.token {
            self.highest = later;
        }
        Ok(())
    }

    /// Records a release that will be sent at the end of the current round.
    pub(super) fn release(&mut self, key: u32, token: u64) {
        let hold = &mut self.holds[key as usize];
        if hold.grant.token == token {
            hold.released = hold.released.min(self.round);
        }
    }

    /// Marks the current round's requests as sent.
    pub(super) const fn end_round(&mut self) {
        self.round += 1;
    }

    /// Forgets the state that a server restart may reset. Called when all connections are lost.
    pub(super) fn handle_restart(&mut self) {
        if self.preserved == Preserved::Holds {
            return;
        }
        for hold in &mut self.holds {
            hold.released = 0;
            if self.preserved == Preserved::Nothing {
                hold.grant = NO_GRANT;
            }
        }
        if self.preserved == Preserved::Nothing {
            self.recent.fill(NO_GRANT);
            self.highest = NO_GRANT;
        }
    }
}

/// Formats a violation with key names, and times in seconds since the start.
pub(super) struct Evidence<'a> {
    pub(super) violation: Violation,
    pub(super) keys: &'a [Key],
    pub(super) start: Instant,
}

impl Evidence<'_> {
    pub(super) fn key(&self, grant: Grant) -> &str {
        self.keys.get(grant.key as usize).map_or_default(Key::as_str)
    }

    pub(super) fn seconds(&self, at: Instant) -> f64 {
        at.saturating_since(self.start).as_secs_f64()
    }
}

impl fmt::Display for Evidence<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { fault, earlier, later } = self.violation;
        let first = Escaped(self.key(earlier));
        let second = Escaped(self.key(later));
        let one = self.seconds(earlier.at);
        let other = self.seconds(later.at);
        match fault {
            Fault::HeldTwice { until } => write!(
                f,
                "{first} had two holders: token {} (granted at {one:.6} s, unreleased, valid until \
                 {:.6} s) and token {} (granted at {other:.6} s)",
                earlier.token,
                self.seconds(until),
                later.token,
            ),
            Fault::NotIncreasing => write!(
                f,
                "tokens did not increase: {first} was granted with token {} at {one:.6} s, then \
                 {second} with token {} at {other:.6} s",
                earlier.token, later.token,
            ),
            Fault::Repeated => write!(
                f,
                "token {} was granted twice: for {first} at {one:.6} s, and for {second} at {other:.6} s",
                later.token,
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_origin(Duration::from_millis(millis))
    }

    const fn grant(token: u64, key: u32, at: Instant) -> Grant {
        Grant { token, key, at }
    }

    fn fault(result: Result<(), Violation>) -> Option<Fault> {
        result.err().map(|violation| violation.fault)
    }

    #[test]
    fn a_hold_lasts_until_its_release_is_sent_or_its_lease_expires() {
        let mut checker = Checker::new(2, 2, Preserved::Nothing);
        assert_eq!(checker.grant(grant(5, 0, at(10)), NO_GRANT, at(100)), Ok(()));
        assert_eq!(checker.grant(grant(6, 1, at(10)), NO_GRANT, at(100)), Ok(()), "another key");
        checker.release(0, 5);
        let held_twice = Some(Fault::HeldTwice { until: at(100) });
        assert_eq!(fault(checker.grant(grant(7, 0, at(20)), NO_GRANT, at(110))), held_twice, "not sent yet");
        checker.end_round();
        assert_eq!(checker.grant(grant(8, 0, at(20)), NO_GRANT, at(110)), Ok(()));
        assert_eq!(fault(checker.grant(grant(9, 1, at(99)), NO_GRANT, at(200))), held_twice);
        assert_eq!(checker.grant(grant(10, 1, at(100)), NO_GRANT, at(200)), Ok(()), "the lease has expired");
    }

    #[test]
    fn a_grant_that_arrives_after_expiry_is_not_a_hold() {
        let mut checker = Checker::new(1, 2, Preserved::Nothing);
        assert_eq!(checker.grant(grant(6, 0, at(50)), NO_GRANT, at(100)), Ok(()));
        assert_eq!(checker.grant(grant(5, 0, at(60)), NO_GRANT, at(40)), Ok(()), "delayed in transit");
    }

    #[test]
    fn tokens_must_increase_across_ordered_acquires_and_holds() {
        let mut checker = Checker::new(3, 2, Preserved::Nothing);
        assert_eq!(checker.grant(grant(5, 0, at(10)), NO_GRANT, at(100)), Ok(()));
        let highest = checker.highest();
        assert_eq!(
            checker.grant(grant(3, 1, at(10)), NO_GRANT, at(100)),
            Ok(()),
            "requested before the higher grant"
        );
        assert_eq!(fault(checker.grant(grant(4, 2, at(10)), highest, at(100))), Some(Fault::NotIncreasing));
        checker.release(0, 5);
        checker.end_round();
        assert_eq!(fault(checker.grant(grant(2, 0, at(10)), NO_GRANT, at(100))), Some(Fault::NotIncreasing));
        assert_eq!(fault(checker.grant(grant(3, 2, at(10)), NO_GRANT, at(100))), Some(Fault::Repeated));
    }

    #[test]
    fn only_the_preserved_state_is_checked_across_a_restart() {
        for (preserved, lower, higher) in [
            (Preserved::Nothing, None, None),
            (Preserved::Tokens, Some(Fault::NotIncreasing), None),
            (
                Preserved::Holds,
                Some(Fault::HeldTwice { until: at(100) }),
                Some(Fault::HeldTwice { until: at(100) }),
            ),
        ] {
            for (token, expected) in [(4, lower), (6, higher)] {
                let mut checker = Checker::new(1, 2, preserved);
                assert_eq!(checker.grant(grant(5, 0, at(10)), NO_GRANT, at(100)), Ok(()));
                checker.handle_restart();
                assert_eq!(
                    fault(checker.grant(grant(token, 0, at(20)), NO_GRANT, at(110))),
                    expected,
                    "{preserved:?}"
                );
            }
        }
    }

    #[test]
    fn the_evidence_names_key_tokens_and_times() {
        let mut checker = Checker::new(1, 2, Preserved::Nothing);
        assert_eq!(checker.grant(grant(5, 0, at(1010)), NO_GRANT, at(1100)), Ok(()));
        let violation = checker.grant(grant(6, 0, at(1020)), NO_GRANT, at(1110)).expect_err("held");
        let keys = [Key::new(b"k").expect("a key")];
        assert_eq!(
            Evidence { violation, keys: &keys, start: at(1000) }.to_string(),
            "k had two holders: token 5 (granted at 0.010000 s, unreleased, valid until 0.100000 s) \
             and token 6 (granted at 0.020000 s)"
        );
    }
}
