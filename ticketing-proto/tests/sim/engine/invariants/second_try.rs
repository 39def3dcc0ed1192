//! A release that is unanswered for 1 s is also sent on another usable connection (CR-2), so that a half-dead
//! connection does not leave the lock held until its lease expires.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ticketing_proto::time::Instant;

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Event, Facts, LinkNo, ProcessNo};
use crate::engine::wire::Frame;

/// The maximum time between attempts: 1 s plus the longest retry delay.
const RETRY_INTERVAL: Duration = Duration::from_millis(1000 + 100);
/// The time after which a client abandons a release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct SecondTry {
    /// The earliest start of each token's release: when its grant arrived or its ticket was given up.
    since: BTreeMap<(ProcessNo, u64), Instant>,
    /// Unanswered releases.
    tried: BTreeMap<(ProcessNo, u64), Tries>,
    /// Each process's usable links at the end of its last turn, with the time at which each became usable.
    usable: BTreeMap<ProcessNo, BTreeMap<LinkNo, Instant>>,
}

struct Tries {
    links: BTreeSet<LinkNo>,
    latest: Instant,
    until: Instant,
}

impl Invariant for SecondTry {
    fn name(&self) -> &'static str {
        "second try"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        match event {
            Event::ClientReceived { process, now, frame: Frame::Acquired { token, .. }, .. } => {
                self.since.insert((*process, *token), *now);
            }
            Event::GaveUp { call, now } => {
                let call = &facts.calls[*call];
                if let Some(ticket) = &call.ticket
                    && !ticket.is_given_up
                {
                    self.since.insert((call.process, ticket.token), *now);
                }
            }
            Event::Begun { link, process, now, frame: Frame::Release { token, .. } } => {
                if let Some(&since) = self.since.get(&(*process, *token)) {
                    let until = since + RELEASE_TIMEOUT;
                    let first = Tries { links: BTreeSet::new(), latest: *now, until };
                    let tries = self.tried.entry((*process, *token)).or_insert(first);
                    tries.links.insert(*link);
                    tries.latest = *now;
                }
            }
            Event::ClientReceived {
                process,
                frame: Frame::Released { token, .. } | Frame::NotHeld { token, .. },
                ..
            } => {
                self.since.remove(&(*process, *token));
                self.tried.remove(&(*process, *token));
            }
            // A redirect is followed by its own retry delay (CC-2).
            Event::ClientReceived { link, process, now, frame: Frame::Error(_) } => {
                let of_process = self.tried.range_mut((*process, 0)..=(*process, u64::MAX));
                of_process
                    .filter(|(_, tries)| tries.links.contains(link))
                    .for_each(|(_, tries)| tries.latest = *now);
            }
            Event::Died { process } => {
                self.since.retain(|(other, _), _| other != process);
                self.tried.retain(|(other, _), _| other != process);
                self.usable.remove(process);
            }
            Event::ClientTurnEnds { process, now, is_idle, usable, .. } => {
                let before = self.usable.remove(process).unwrap_or_default();
                let since = |link: &LinkNo| (*link, before.get(link).copied().unwrap_or(*now));
                let usable: BTreeMap<_, _> = usable.iter().map(since).collect();
                self.tried.retain(|(other, _), tries| other != process || *now < tries.until);
                let of_process = self.tried.range((*process, 0)..=(*process, u64::MAX));
                for (&(_, token), tries) in of_process.filter(|_| *is_idle) {
                    let has_it = |link: &LinkNo, usable_since: Instant| {
                        tries.links.contains(link) || *now < usable_since.max(tries.latest) + RETRY_INTERVAL
                    };
                    let idle = usable.iter().find(|&(link, &since)| !has_it(link, since));
                    must!(
                        idle.is_none(),
                        "process {process} releases {token} over {:?} alone, and not over {idle:?}",
                        tries.links
                    );
                }
                self.usable.insert(*process, usable);
            }
            _ => {}
        }
        Ok(())
    }
}
