//! How much has happened, so that nobody trusts runs in which nothing has.

use std::ops::AddAssign;

/// What has happened in a run, or in several.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Tally {
    /// Entries of the log.
    pub entries: u64,
    /// Locks that were granted.
    pub grants: u64,
    /// Committed renewals, including holds found by a resumed acquire.
    pub renewals: u64,
    /// Acquires that clients sent again.
    pub resumes: u64,
    /// Leases that ran out.
    pub expiries: u64,
    /// Locks that clients relied on.
    pub tickets: u64,
    /// Acquires of which nobody knows whether they were granted.
    pub unknown: u64,
    /// Times at which a node began to lead.
    pub leaderships: u64,
    /// Snapshots that a node has read.
    pub snapshots: u64,
    /// Processes that ended, however.
    pub crashes: u64,
    /// Process crashes that left unsynced writes in the page cache.
    pub unsynced_restarts: u64,
    /// Starts that failed because the log had lost synced changes.
    pub refused_logs: u64,
    /// Leads that were handed over.
    pub transfers: u64,
    /// Members that have come or gone.
    pub member_changes: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.entries += other.entries;
        self.grants += other.grants;
        self.renewals += other.renewals;
        self.resumes += other.resumes;
        self.expiries += other.expiries;
        self.tickets += other.tickets;
        self.unknown += other.unknown;
        self.leaderships += other.leaderships;
        self.snapshots += other.snapshots;
        self.crashes += other.crashes;
        self.unsynced_restarts += other.unsynced_restarts;
        self.refused_logs += other.refused_logs;
        self.transfers += other.transfers;
        self.member_changes += other.member_changes;
    }
}
