//! Event counts, with which tests check that their runs exercised enough.

use std::ops::AddAssign;

/// The event counts of one or more runs.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Tally {
    /// Committed log entries.
    pub entries: u64,
    /// Committed grants.
    pub grants: u64,
    /// Committed grants with a limit above 1.
    pub shared_grants: u64,
    /// Tickets that were issued while another client relied on the same key.
    pub concurrent_tickets: u64,
    /// Holds with a slot above 0 that nodes loaded from snapshots.
    pub restored_slots: u64,
    /// Replies to queries.
    pub queries: u64,
    /// Numbers that a client ran, and those that it found recorded.
    pub numbers_run: u64,
    pub numbers_skipped: u64,
    /// Confirmed failures of jobs.
    pub failures_recorded: u64,
    /// Scoped calls that succeeded with nothing to record.
    pub scopes_succeeded: u64,
    /// Signals to work whose ticket was still valid.
    pub graces: u64,
    /// Committed renewals, including holds found by a resumed acquire.
    pub renewals: u64,
    /// Acquires that clients sent again.
    pub resumes: u64,
    /// Expired leases.
    pub expiries: u64,
    /// Grants that became tickets.
    pub tickets: u64,
    /// Indeterminate acquires.
    pub unknown: u64,
    /// Base acquires that failed as busy, because their lease expired before their grant was committed.
    pub expired_grants: u64,
    /// Leader epochs.
    pub leaderships: u64,
    /// Elections that followers started because the leader often replied late.
    pub suspects: u64,
    /// Snapshots that nodes loaded.
    pub snapshots: u64,
    /// Process exits, including clean ones.
    pub crashes: u64,
    /// Process crashes that left unsynced writes in the page cache.
    pub unsynced_restarts: u64,
    /// Starts that failed because the log had lost synced changes.
    pub refused_logs: u64,
    /// Completed leadership transfers.
    pub transfers: u64,
    /// Completed membership changes.
    pub member_changes: u64,
    /// Grants that a follower passed on to a forwarded client.
    pub forwarded_grants: u64,
    /// Grants that reached HTTP callers.
    pub http_tickets: u64,
    /// Long polls that ended with `still_waiting`.
    pub http_polls: u64,
    /// Definite failures of HTTP acquires.
    pub http_refusals: u64,
    /// Confirmed cancels of HTTP acquires.
    pub http_cancels: u64,
    /// Answered HTTP batches of several operations.
    pub http_batches: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.entries += other.entries;
        self.grants += other.grants;
        self.shared_grants += other.shared_grants;
        self.concurrent_tickets += other.concurrent_tickets;
        self.restored_slots += other.restored_slots;
        self.queries += other.queries;
        self.numbers_run += other.numbers_run;
        self.numbers_skipped += other.numbers_skipped;
        self.failures_recorded += other.failures_recorded;
        self.scopes_succeeded += other.scopes_succeeded;
        self.graces += other.graces;
        self.renewals += other.renewals;
        self.resumes += other.resumes;
        self.expiries += other.expiries;
        self.tickets += other.tickets;
        self.unknown += other.unknown;
        self.expired_grants += other.expired_grants;
        self.leaderships += other.leaderships;
        self.suspects += other.suspects;
        self.snapshots += other.snapshots;
        self.crashes += other.crashes;
        self.unsynced_restarts += other.unsynced_restarts;
        self.refused_logs += other.refused_logs;
        self.transfers += other.transfers;
        self.member_changes += other.member_changes;
        self.forwarded_grants += other.forwarded_grants;
        self.http_tickets += other.http_tickets;
        self.http_polls += other.http_polls;
        self.http_refusals += other.http_refusals;
        self.http_cancels += other.http_cancels;
        self.http_batches += other.http_batches;
    }
}
