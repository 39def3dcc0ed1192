//! Checks the replies that clients receive, across all runs of the server.

use std::collections::BTreeMap;
use std::time::Duration;

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::id::Token;
use ticketing_proto::sharing::Version;
use ticketing_proto::time::Instant;
use ticketing_proto::wire::extended::{Reason, Reply};

use super::disk::Disk;
use super::scope::Need;

const KEYS: [&str; 3] = ["a", "b", "a,b"];

pub(super) fn keys_of(request: u64) -> &'static str {
    KEYS[request as usize % KEYS.len()]
}

pub(super) fn limit_of(request: u64) -> u16 {
    if keys_of(request).len() > 1 { 1 } else { [1, 2, 3, u16::MAX][(request as usize - 1) / KEYS.len()] }
}

/// A longer lease than the stored one makes its grant wait for a write.
pub(super) fn lease_of(request: u64) -> Duration {
    Duration::from_secs([30, 30, 30, 5, 60][request as usize % 5])
}

/// A frame that has no final reply yet.
pub(super) struct Pending {
    pub(super) request: u64,
    pub(super) sent: Instant,
    pub(super) need: Need,
    /// Whether the connection has been allowed the need while the server could have executed the frame.
    pub(super) may_succeed: bool,
    /// Whether the connection has lacked any right since it sent the frame.
    pub(super) may_be_forbidden: bool,
    pub(super) is_queued: bool,
    /// The lowest number that a checkpoint in the reply may have.
    pub(super) least_number: u64,
}

/// A delivered grant, on which its client relies.
struct Ticket {
    request: u64,
    token: Token,
    slot: u16,
    until: Instant,
}

#[derive(Default)]
pub(super) struct Oracle {
    tickets: Vec<Ticket>,
    /// The last frame id that may have ended each request id's hold.
    given_up: BTreeMap<u64, u64>,
    /// The request id of every token that was granted.
    owners: BTreeMap<Token, u64>,
    /// The highest checkpoint that was received for each key.
    numbers: BTreeMap<&'static str, u64>,
    /// The version in the latest reply to a query.
    pub(super) version: Option<Version>,
}

impl Oracle {
    /// Returns the token of a request's latest ticket, or 0.
    pub(super) fn token(&self, request: u64) -> u64 {
        self.tickets.iter().rfind(|ticket| ticket.request == request).map_or(0, |ticket| ticket.token.value())
    }

    pub(super) fn number(&self, key: &str) -> u64 {
        self.numbers.get(key).copied().unwrap_or(0)
    }

    /// Notes that frame `id` may end the hold of `request`.
    pub(super) fn give_up(&mut self, request: u64, id: u64) {
        self.tickets.retain(|ticket| ticket.request != request);
        self.given_up.insert(request, id);
    }

    /// Checks a reply to the frame `pending`.
    pub(super) fn receive(&mut self, reply: Reply<'_>, pending: &Pending, disk: &Disk) {
        let is_executed = match reply {
            Reply::Acquired { id, token, queued_ms } => {
                self.grant(id, pending, (token, 0), queued_ms, disk);
                true
            }
            Reply::AcquiredSlot { id, token, queued_ms, slot } => {
                self.grant(id, pending, (token, slot), queued_ms, disk);
                true
            }
            Reply::Checkpoint { number, token, .. } => {
                let mut checkpoint = Checkpoint::default();
                checkpoint.number = number;
                checkpoint.token = token;
                self.advance(pending, &checkpoint, disk);
                true
            }
            Reply::Job { checkpoint, .. } => {
                self.advance(pending, &checkpoint.decode(), disk);
                true
            }
            Reply::Holders { state, .. } => {
                self.version = Some(state.decode().version);
                true
            }
            Reply::Queued { .. } | Reply::Blocked { .. } | Reply::Released { .. } | Reply::Renewed { .. } => {
                true
            }
            Reply::Error { reason: Reason::Forbidden, .. } => {
                assert!(pending.may_be_forbidden, "a client with all rights was refused");
                false
            }
            _ => false,
        };
        assert!(pending.may_succeed || !is_executed, "{reply:?} to a client without the right");
    }

    fn grant(
        &mut self,
        id: u64,
        pending: &Pending,
        (token, slot): (Token, u16),
        queued_ms: u32,
        disk: &Disk,
    ) {
        let Pending { request, sent, .. } = *pending;
        disk.check_token(token);
        assert_eq!(*self.owners.entry(token).or_insert(request), request, "token {token} was given twice");
        if self.given_up.get(&request) < Some(&id) {
            let until = sent + Duration::from_millis(queued_ms.into()) + lease_of(request);
            self.tickets.push(Ticket { request, token, slot, until });
        }
    }

    fn advance(&mut self, pending: &Pending, checkpoint: &Checkpoint, disk: &Disk) {
        let key = pending.need.keys;
        assert_eq!(limit_of(pending.request), 1, "a shared hold has advanced");
        assert!(
            checkpoint.number >= pending.least_number,
            "{checkpoint:?} is below {}",
            pending.least_number
        );
        disk.check_checkpoint(key, checkpoint);
        self.numbers.insert(key, self.number(key).max(checkpoint.number));
    }

    /// Checks that the tickets that are valid at `now` respect their limits and have different slots.
    pub(super) fn check_tickets(&mut self, now: Instant) {
        self.tickets.retain(|ticket| ticket.until > now);
        for key in ["a", "b"] {
            let holders = self.tickets.iter().filter(|ticket| keys_of(ticket.request).contains(key));
            let slots: BTreeMap<_, _> = holders.clone().map(|ticket| (ticket.slot, ticket.token)).collect();
            for ticket in holders {
                assert_eq!(slots[&ticket.slot], ticket.token, "two valid tickets for a slot of {key}");
                assert!(slots.len() <= limit_of(ticket.request).into(), "too many valid tickets for {key}");
            }
        }
    }
}
