//! The client cases, grouped by topic.

mod certainty;
mod connections;
mod deadline;
mod durations;
mod ending;
mod extension;
mod frames;
mod grace;
mod handshake;
mod keys;
mod owners;
mod reconnects;
mod redirects;
mod release;
mod renewal;
mod sharing;
mod slow;
mod tls;

use super::harness::Harness;
use crate::case::Case;

/// Returns all cases in report order.
pub(super) fn all() -> impl Iterator<Item = Case<Harness>> {
    let groups = [
        durations::CASES,
        keys::CASES,
        deadline::CASES,
        grace::CASES,
        certainty::CASES,
        redirects::CASES,
        release::CASES,
        connections::CASES,
        reconnects::CASES,
        handshake::CASES,
        frames::CASES,
        owners::CASES,
        ending::CASES,
        tls::CASES,
        slow::CASES,
        extension::CASES,
        renewal::CASES,
        sharing::CASES,
        super::faults::CASES,
    ];
    groups.into_iter().flatten().copied()
}
