//! Listing locks, in small steps between which the server goes on.

use std::cmp::{Ordering, Reverse};
use std::str::FromStr;
use std::thread;
use std::time::Duration;

use ticketing_host::server::Overseen;
use ticketing_proto::label::Label;
use ticketing_proto::lock::HoldView;

pub(super) type Hold = (HoldView, Option<Label>);

/// How many holds a step may find.
const STEP: usize = 1024;
/// Between two steps: some times as long as a step, so that whoever wants the server's lock has it for most of the time.
const PAUSE: Duration = Duration::from_micros(100);

/// What comes first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Order {
    /// The least key.
    Key,
    /// What has been held longest.
    Age,
    /// What most wait for.
    Queue,
    /// What is over first.
    Lease,
}

impl FromStr for Order {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "key" => Ok(Self::Key),
            "age" => Ok(Self::Age),
            "queue" => Ok(Self::Queue),
            "lease" => Ok(Self::Lease),
            _ => Err(format!("`{text}` is not one of key, age, queue, lease")),
        }
    }
}

impl Order {
    fn compare(self, (one, _): &Hold, (other, _): &Hold) -> Ordering {
        let order = match self {
            Self::Key => one.key.cmp(&other.key),
            Self::Age => other.held_for.cmp(&one.held_for),
            Self::Queue => {
                let rank = |hold: &HoldView| Reverse((hold.waiters, hold.oldest_wait));
                rank(one).cmp(&rank(other))
            }
            Self::Lease => one.lease_left.cmp(&other.lease_left),
        };
        order.then(one.token.cmp(&other.token))
    }
}

/// So many locks whose keys begin so, from this place on, and where the next ones are. Blocks.
pub(super) fn page(server: &dyn Overseen, prefix: &str, from: u32, limit: usize) -> (Vec<Hold>, Option<u32>) {
    let (mut found, mut next) = (Vec::new(), Some(from));
    while let Some(place) = next.filter(|_| found.len() < limit) {
        next = step(server, prefix, place, &mut found);
    }
    if found.len() > limit {
        found.truncate(limit);
        next = found.last().map(|(last, _)| last.place + 1);
    }
    (found, next)
}

/// Some of all locks whose keys begin so.
#[derive(Default)]
pub(super) struct Found {
    pub(super) holds: Vec<Hold>,
    /// How many have a key that was to be left out.
    pub(super) before: usize,
    /// How many more there are.
    pub(super) behind: usize,
}

/// The first so many of all locks whose keys begin so and are greater than `after`. Blocks: a million takes some tenths of
/// a second.
pub(super) fn first(
    server: &dyn Overseen,
    prefix: &str,
    order: Order,
    after: Option<&str>,
    limit: usize,
) -> Found {
    let (mut found, mut next, mut fresh) = (Found::default(), Some(0), Vec::new());
    while let Some(place) = next {
        next = step(server, prefix, place, &mut fresh);
        let seen = fresh.len();
        fresh.retain(|(hold, _)| after.is_none_or(|after| hold.key.as_bytes() > after.as_bytes()));
        found.before += seen - fresh.len();
        found.holds.append(&mut fresh);
        if found.holds.len() > limit + STEP {
            found.holds.select_nth_unstable_by(limit, |one, other| order.compare(one, other));
            found.cut(limit);
        }
    }
    found.holds.sort_unstable_by(|one, other| order.compare(one, other));
    found.cut(limit);
    found
}

impl Found {
    fn cut(&mut self, limit: usize) {
        self.behind += self.holds.len().saturating_sub(limit);
        self.holds.truncate(limit);
    }
}

fn step(server: &dyn Overseen, prefix: &str, from: u32, found: &mut Vec<Hold>) -> Option<u32> {
    // Not while the server waits.
    found.reserve(STEP);
    let next = server.list_labeled(from, prefix.as_bytes(), found);
    thread::sleep(PAUSE);
    next
}
