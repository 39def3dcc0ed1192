//! The invariants of shared holds and of queries.

use std::time::Duration;

use super::{MAX_GRANT_DELAY, MAX_RECONNECT_TIME, Oracle, Ticket};
use crate::model::Share;

/// What a continuous watcher believes.
pub(super) struct Watch {
    key: String,
    /// `None` until the first reply.
    seen: Option<Vec<Share>>,
    /// Since when the committed holds have differed from `seen`.
    outdated_since: Option<Duration>,
}

impl Oracle {
    fn shares(&self, key: &str) -> Vec<Share> {
        self.model().map_or_default(|model| model.shares(key.as_bytes()))
    }

    /// Checks a new ticket against the others of its key, by what their clients were told (`SH-2`, `SH-4`).
    pub(super) fn check_sharing(&mut self, Ticket { client, key, share, until }: &Ticket) {
        let now = self.now();
        let others = self.tickets.values().filter(|other| other.key == *key && other.until > now);
        let others: Vec<Share> = others.map(|other| other.share).collect();
        self.tally.concurrent_tickets += u64::from(!others.is_empty());
        let limit = others.iter().map(|other| other.limit).fold(share.limit, u16::min);
        if others.len() >= limit.into() || others.iter().any(|other| other.slot == share.slot) {
            self.fail(format_args!(
                "client {client} gets key {key:?} as {share:?}, but others hold it: {others:?}"
            ));
        }
        let committed = self.shares(key);
        if *until > now && !committed.contains(share) {
            self.fail(format_args!("client {client} was told {share:?}, but the holds are {committed:?}"));
        }
    }

    /// Returns the index of the latest committed entry. The reply to a query that starts now must reflect it.
    pub(crate) fn start_query(&self) -> u64 {
        self.log.last_key_value().map_or(0, |(&index, _)| index)
    }

    /// Checks that a reply shows a committed state that is no older than its query (`WA-3`). A watcher with one query
    /// at a time therefore never goes back.
    pub(crate) fn queried(&mut self, client: u64, key: &str, since: u64, seen: &[Share]) {
        self.tally.queries += 1;
        // An entry is a batch, and a reply may show a state between two of its commands.
        let shown = self.log.iter().rev().find_map(|(&index, (_, model))| {
            let is_step = model.steps.iter().any(|(of, shares)| of == key.as_bytes() && shares == seen);
            if model.shares(key.as_bytes()) == seen { Some(index) } else { is_step.then(|| index - 1) }
        });
        match shown {
            Some(index) if index >= since => {}
            Some(index) => self.fail(format_args!(
                "client {client} queried {key:?} after entry {since}, but sees the holds of entry {index}: {seen:?}"
            )),
            None => self.fail(format_args!("client {client} sees uncommitted holds of {key:?}: {seen:?}")),
        }
    }

    /// Records what a continuous watcher believes from now on.
    pub(crate) fn watched(&mut self, client: u64, key: &str, seen: Option<Vec<Share>>) {
        self.watches.insert(client, Watch { key: key.to_owned(), seen, outdated_since: None });
        self.mark_outdated_watches(self.now());
    }

    pub(super) fn mark_outdated_watches(&mut self, now: Duration) {
        let mut watches = std::mem::take(&mut self.watches);
        for watch in watches.values_mut() {
            let is_outdated = watch.seen != Some(self.shares(&watch.key));
            watch.outdated_since = is_outdated.then(|| watch.outdated_since.unwrap_or(now));
        }
        self.watches = watches;
    }

    /// Checks that every watcher keeps up once the faults have ended (`WA-2`).
    pub(crate) fn check_watches(&mut self, now: Duration) {
        let Some(calm) = self.calm_since else { return };
        let oldest = self.watches.iter().filter_map(|(&client, it)| Some((it.outdated_since?, client))).min();
        if let Some((since, client)) = oldest
            && now > since.max(calm + MAX_RECONNECT_TIME) + MAX_GRANT_DELAY + self.slack
        {
            self.fail(format_args!("watcher {client} has missed a change since {since:?}"));
        }
    }

    /// Returns whether every watcher has seen the latest state.
    pub(crate) fn are_watches_current(&self) -> bool {
        self.watches.values().all(|watch| watch.outdated_since.is_none())
    }
}
