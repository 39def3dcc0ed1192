//! Derives each hold's lifetime from the records that mention it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::server::workload::record::{Action, Answer, Record};

/// A hold whose grant a client received.
pub(super) struct Hold<'a> {
    pub(super) token: u64,
    pub(super) slot: u16,
    /// The first reply with this token.
    pub(super) grant: &'a Record,
    /// When the first copy of the acquire was sent.
    pub(super) requested: Instant,
    /// Whether no earlier copy can have caused the grant.
    pub(super) is_granted_to_its_copy: bool,
    /// The requests that found the hold.
    pub(super) alive: Vec<&'a Record>,
    /// The first reply that shows that the hold has ended.
    pub(super) gone: Option<&'a Record>,
    /// The hold cannot have ended before this time.
    pub(super) certain_until: Instant,
    /// The request from which `certain_until` follows.
    pub(super) witness: &'a Record,
}

pub(super) struct Index<'a> {
    /// The records of each claim, by send time.
    pub(super) claims: BTreeMap<u64, Vec<&'a Record>>,
    /// By ascending token.
    pub(super) holds: Vec<Hold<'a>>,
    /// The positions in `holds` of each key's holds.
    by_key: BTreeMap<&'a [u8], Vec<usize>>,
}

impl<'a> Index<'a> {
    pub(super) fn new(history: &'a [Record]) -> Self {
        let mut claims: BTreeMap<u64, Vec<&Record>> = BTreeMap::new();
        let mut queries: BTreeMap<&[u8], Vec<&Record>> = BTreeMap::new();
        let mut grants: BTreeMap<(u64, u64), (&Record, u16)> = BTreeMap::new();
        for record in history {
            claims.entry(record.claim.id).or_default().push(record);
            match record.answer {
                Answer::Granted { token, slot, .. } => {
                    grants.entry((token, record.claim.id)).or_insert((record, slot));
                }
                Answer::Holders(_) => queries.entry(&record.claim.keys[0]).or_default().push(record),
                _ => {}
            }
        }
        let mut holds = Vec::new();
        let mut by_key: BTreeMap<&[u8], Vec<usize>> = BTreeMap::new();
        for ((token, claim), (grant, slot)) in grants {
            let keys = &grant.claim.keys;
            keys.iter().for_each(|key| by_key.entry(key).or_default().push(holds.len()));
            let queries = keys.iter().filter_map(|key| queries.get(&key[..])).flatten().copied();
            holds.push(Hold::new(token, slot, grant, &claims[&claim], queries));
        }
        Self { claims, holds, by_key }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.by_key.keys().copied()
    }

    /// Returns the holds of a key by ascending token.
    pub(super) fn holds_of(&self, key: &[u8]) -> impl Iterator<Item = &Hold<'a>> {
        self.by_key.get(key).into_iter().flatten().map(|&position| &self.holds[position])
    }
}

impl<'a> Hold<'a> {
    fn new(
        token: u64,
        slot: u16,
        grant: &'a Record,
        records: &[&'a Record],
        queries: impl Iterator<Item = &'a Record>,
    ) -> Self {
        let concerns_hold = |record: &&Record| {
            record.action != Action::Query && record.action.token().is_none_or(|it| it == token)
        };
        let own: Vec<&Record> = records.iter().copied().filter(concerns_hold).collect();
        let mut alive = Vec::new();
        let mut gone: Option<&Record> = None;
        for record in own.iter().copied().chain(queries) {
            if finds(record, token) {
                alive.push(record);
            }
            if shows_end(record, token, grant) && gone.is_none_or(|gone| record.ended < gone.ended) {
                gone = Some(record);
            }
        }
        // The hold lasts for its longest confirmed lease, unless a request may have ended it sooner. A later
        // request that found it proves that it lasted until then.
        let leased = alive.iter().filter_map(|&record| Some((valid_until(record)?, record)));
        let leased = leased.max_by_key(|&(until, _)| until).unwrap_or((grant.began, grant));
        let ending = own.iter().find(|record| may_end(record)).map(|&record| (record.began, record));
        let promised = ending.filter(|ending| ending.0 < leased.0).unwrap_or(leased);
        let found = alive.iter().map(|&record| (record.began, record));
        let (certain_until, witness) =
            found.chain([promised]).max_by_key(|&(until, _)| until).unwrap_or(promised);
        let is_copy = |record: &&&Record| matches!(record.action, Action::Acquire { .. });
        let first = own.iter().find(is_copy).copied().unwrap_or(grant);
        Self {
            token,
            slot,
            grant,
            requested: first.began,
            is_granted_to_its_copy: std::ptr::eq(first, grant),
            alive,
            gone,
            certain_until,
            witness,
        }
    }
}

/// Returns whether the hold existed when the request took effect.
fn finds(record: &Record, token: u64) -> bool {
    match &record.answer {
        Answer::Granted { token: granted, .. } => *granted == token,
        Answer::Confirmed => record.action != Action::Cancel,
        Answer::Checkpoint { .. } => true,
        Answer::Holders(state) => state.holders.iter().any(|holder| holder.token == token),
        _ => false,
    }
}

/// Returns whether the hold had ended when the reply arrived.
fn shows_end(record: &Record, token: u64, grant: &Record) -> bool {
    let follows_grant = record.began >= grant.ended;
    match &record.answer {
        Answer::NotHeld => true,
        Answer::Confirmed => matches!(record.action, Action::Release { .. } | Action::Cancel),
        Answer::Finished => follows_grant,
        Answer::Granted { .. } => follows_grant && !finds(record, token),
        Answer::Holders(state) => {
            follows_grant && usize::from(state.holds) == state.holders.len() && !finds(record, token)
        }
        _ => false,
    }
}

fn may_end(record: &Record) -> bool {
    matches!(record.action, Action::Release { .. } | Action::Cancel)
        && matches!(record.answer, Answer::Confirmed | Answer::Unknown(_))
}

/// Returns the end of the lease that a grant or renewal guarantees, less the drift allowance (`CD-3`, `XA-6`).
fn valid_until(record: &Record) -> Option<Instant> {
    let millis = match (record.action, &record.answer) {
        (_, Answer::Granted { queued_ms, .. }) => {
            u64::from(*queued_ms) + u64::from(record.claim.lease) * 1000
        }
        (Action::Renew { lease, .. }, _) => u64::from(lease) * 1000,
        _ => return None,
    };
    // A server may round its clock to milliseconds.
    Some(record.began + Duration::from_micros(millis * 999) - Duration::from_millis(2))
}
