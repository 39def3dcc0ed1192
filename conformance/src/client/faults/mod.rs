//! Every fault at every step of an acquire, a renewal and a release.
//!
//! [`table`] lists the steps and the faults. Each pair is a [`scenario`] with its own key, and all scenarios of a case
//! run concurrently on one client. No scenario expects particular requests. Its [`ledger`] records what the server has
//! confirmed and left in doubt, and checks each claim of the client against that. These checks stay valid when a fault
//! of another scenario breaks a shared connection.

mod driver;
mod ledger;
mod scenario;
mod server;
mod table;

use super::harness::Harness;
use crate::case::Case;
use driver::run;
use table::Dialect::{Base, Extended, Http};
use table::Kind::{Disconnects, Replies};
use table::{ACQUIRE, BASE, RELEASE, RENEWAL};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/faults/replies",
        &["CA-3", "CA-8", "CA-11", "CD-3", "CR-2", "CR-3"],
        "After any reply at any step, results and validity claim only what the server confirmed, and \
         unwanted grants are released.",
        |harness| run(harness, Base, BASE, Replies),
    )
    .slow(),
    Case::new(
        "client/faults/disconnects",
        &["CA-3", "CA-9", "CA-10", "CD-3", "CR-2", "CR-3"],
        "After a redirect or a lost connection at any step, results claim only what the server confirmed, \
         and an acquire that may have been executed is not resent.",
        |harness| run(harness, Base, BASE, Disconnects),
    )
    .slow(),
    Case::new(
        "client/extension/faults/acquire-replies",
        &["XA-2", "XA-3", "XA-4", "XA-5", "XA-6", "XF-2", "XC-2"],
        "After any reply at any step of an acquire, a ticket has a grant, a definite failure holds \
         nothing, and a possible grant is cancelled.",
        |harness| run(harness, Extended, ACQUIRE, Replies),
    )
    .slow(),
    Case::new(
        "client/extension/faults/acquire-disconnects",
        &["XA-2", "XA-3", "XA-4", "XA-6", "XF-3"],
        "After a lost connection at any step of an acquire, the client resumes or cancels it, and a \
         definite failure holds nothing.",
        |harness| run(harness, Extended, ACQUIRE, Disconnects),
    )
    .slow(),
    Case::new(
        "client/extension/faults/renewal-replies",
        &["XR-4", "XR-5", "XF-2"],
        "Only `K` extends a ticket, from when that renewal was sent. The client retries after any other \
         reply but `N`, and stops with the ticket.",
        |harness| run(harness, Extended, RENEWAL, Replies),
    )
    .slow(),
    Case::new(
        "client/extension/faults/renewal-disconnects",
        &["XR-4", "XR-5", "XF-3"],
        "A lost connection neither extends nor ends a ticket. The client renews on another connection, and \
         stops with the ticket.",
        |harness| run(harness, Extended, RENEWAL, Disconnects),
    )
    .slow(),
    Case::new(
        "client/extension/faults/release-replies",
        &["CR-2", "CR-3", "XR-5", "XF-2"],
        "Only `R` or `N` confirms a release. After any reply, a released or dropped ticket is not renewed.",
        |harness| run(harness, Extended, RELEASE, Replies),
    )
    .slow(),
    Case::new(
        "client/extension/faults/release-disconnects",
        &["CR-2", "CR-3", "XR-5", "XF-3"],
        "A lost connection confirms no release, and a released or dropped ticket is not renewed.",
        |harness| run(harness, Extended, RELEASE, Disconnects),
    )
    .slow(),
];

pub(super) const HTTP_CASES: &[Case<Harness>] = &[
    Case::new(
        "http/faults/acquire-replies",
        &["HT-1", "HA-5", "HA-6", "HA-7", "HA-8"],
        "After any response at any step of an acquire, a ticket has a grant, a definite failure holds \
         nothing, and a possible grant is cancelled.",
        |harness| run(harness, Http, ACQUIRE, Replies),
    )
    .slow(),
    Case::new(
        "http/faults/acquire-disconnects",
        &["HT-1", "HA-6", "HA-7", "HA-8"],
        "After a lost connection at any step of an acquire, the client repeats or cancels it, and a \
         definite failure holds nothing.",
        |harness| run(harness, Http, ACQUIRE, Disconnects),
    )
    .slow(),
    Case::new(
        "http/faults/renewal-replies",
        &["HR-1", "HR-2", "HR-3", "HR-5"],
        "Only a successful renewal extends a ticket, from when it was sent. The client retries after any \
         error but `not_held`, and stops with the ticket.",
        |harness| run(harness, Http, RENEWAL, Replies),
    )
    .slow(),
    Case::new(
        "http/faults/renewal-disconnects",
        &["HR-1", "HR-2", "HR-3", "HR-5"],
        "A lost connection neither extends nor ends a ticket. The client repeats the renewal, and stops \
         with the ticket.",
        |harness| run(harness, Http, RENEWAL, Disconnects),
    )
    .slow(),
    Case::new(
        "http/faults/release-replies",
        &["HR-5"],
        "No error confirms a release. After any response, a released ticket is not renewed.",
        |harness| run(harness, Http, RELEASE, Replies),
    )
    .slow(),
    Case::new(
        "http/faults/release-disconnects",
        &["HR-5"],
        "A lost connection confirms no release, and a released ticket is not renewed.",
        |harness| run(harness, Http, RELEASE, Disconnects),
    )
    .slow(),
];
