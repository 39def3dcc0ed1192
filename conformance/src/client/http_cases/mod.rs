//! The cases for HTTP clients, grouped by topic.

mod acquire;
mod arguments;
mod batch;
mod cancel;
mod once;
mod release;
mod renewal;
mod security;
mod transport;
mod watch;

use super::harness::Harness;
use crate::case::Case;

/// Returns all cases in report order.
pub(super) fn all() -> impl Iterator<Item = Case<Harness>> {
    let groups = [
        transport::CASES,
        security::CASES,
        arguments::CASES,
        acquire::CASES,
        cancel::CASES,
        renewal::CASES,
        release::CASES,
        watch::CASES,
        batch::CASES,
        once::CASES,
        super::faults::HTTP_CASES,
    ];
    groups.into_iter().flatten().copied()
}
