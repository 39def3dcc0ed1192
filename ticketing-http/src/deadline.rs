//! Computes `waited` and `valid_for`, from which a caller derives its deadline.
//!
//! The leader vouches for a lease from the moment when this node sent the copy that obtained it (`XA-6`). Only this
//! node has seen the time before that, such as a wait at an earlier leader, and its clock may run fast.

use std::ops::RangeInclusive;
use std::time::Duration;

use ticketing_proto::client::less_drift;
use ticketing_proto::time::Instant;

use crate::reply::Validity;

/// A result of [`Backend::peer_time`](crate::Backend::peer_time).
pub type PeerTime = Option<RangeInclusive<Duration>>;

/// The arrival of a request's headers. The caller sent the request before then.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    pub(crate) at: Instant,
    pub(crate) peer_time: PeerTime,
}

impl Arrival {
    /// Reports the validity of a grant. The time before `sent_at` counts as far as other clocks confirm it.
    pub(crate) fn granted(
        &self,
        sent_at: Instant,
        now: Instant,
        peer_time: &PeerTime,
        valid_until: Instant,
    ) -> Validity {
        let elapsed = now.saturating_since(self.at);
        let confirmed = match (&self.peer_time, peer_time) {
            (None, None) => elapsed,
            (Some(earlier), Some(later)) => later.start().saturating_sub(*earlier.end()),
            _ => Duration::ZERO,
        };
        validity(sent_at.min(self.at + elapsed.saturating_sub(confirmed)), now, valid_until)
    }

    /// Reports the validity of a renewal, which is at most one lease from its arrival.
    pub(crate) fn renewed(&self, now: Instant, valid_until: Instant, lease: Duration) -> Validity {
        validity(self.at, now, valid_until.min(self.at + lease))
    }
}

/// Splits the time from `start` to `valid_until` into the part that has passed and the part that remains.
///
/// Each part is rounded down, after deducting 0.1% for drift between the caller's clock and the gateway's (`CD-3`).
fn validity(start: Instant, now: Instant, valid_until: Instant) -> Validity {
    let seconds = |span: Duration| less_drift(span).as_millis() as f64 / 1000.0;
    Validity {
        waited: seconds(now.min(valid_until).saturating_since(start)),
        valid_for: seconds(valid_until.saturating_since(now)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_origin(Duration::from_secs(seconds))
    }

    fn peers(least: u64, most: u64) -> PeerTime {
        Some(Duration::from_secs(least)..=Duration::from_secs(most))
    }

    #[test]
    fn the_time_before_a_resend_counts_only_as_far_as_peers_confirm_it() {
        // By this node's clock, the acquire was resent after 90 s and granted 10 s later.
        let waited = |earlier, later| {
            let reported =
                Arrival { at: at(5), peer_time: earlier }.granted(at(95), at(105), &later, at(115));
            assert_eq!(reported.valid_for, 9.99);
            reported.waited
        };
        assert_eq!(waited(None, None), 99.9, "a standalone server");
        assert_eq!(waited(peers(6, 7), peers(106, 107)), 98.901, "a correct clock");
        assert_eq!(waited(peers(6, 7), peers(47, 48)), 39.96, "a fast clock");
        assert_eq!(waited(peers(6, 7), peers(307, 308)), 99.9, "a fast peer");
        assert_eq!(waited(peers(6, 7), peers(6, 6)), 9.99, "silent peers");
        assert_eq!(waited(None, peers(107, 107)), 9.99, "a first peer");
    }

    #[test]
    fn a_resent_renewal_promises_one_lease_from_its_arrival() {
        let reported = Arrival { at: at(5), peer_time: None }.renewed(at(9), at(19), Duration::from_secs(10));
        assert_eq!(reported, Validity { waited: 3.996, valid_for: 5.994 });
    }

    #[test]
    fn reported_validity_ends_before_the_hold_even_if_the_gateway_pauses() {
        assert_eq!(validity(at(5), at(1005), at(1015)), Validity { waited: 999.0, valid_for: 9.99 });
        assert_eq!(validity(at(5), at(60), at(15)), Validity { waited: 9.99, valid_for: 0.0 });
    }
}
