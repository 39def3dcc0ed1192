//! Lists locks in small batches, so that the server keeps serving during a scan.

use std::cmp::{Ordering, Reverse};
use std::str::FromStr;
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use ticketing_host::server::Overseen;
use ticketing_proto::label::Label;
use ticketing_proto::lock::HoldView;

pub(super) type Hold = (HoldView, Option<Label>);

/// The maximum number of holds in a batch.
const BATCH: usize = 1024;
/// The pause between batches. It is several times longer than a batch takes, so the server's mutex is free
/// most of the time.
const PAUSE: Duration = Duration::from_micros(100);

/// Selects the locks of a listing. The default selects all.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Filter {
    /// The start of the key.
    pub(super) prefix: String,
    /// A part of the holder's label, in lower case.
    #[serde(default)]
    label: String,
}

impl Filter {
    pub(super) fn new(prefix: String, label: &str) -> Self {
        Self { prefix, label: lower_case(label) }
    }

    fn accepts(&self, label: Option<&Label>) -> bool {
        self.label.is_empty() || label.is_some_and(|label| lower_case(label.as_str()).contains(&self.label))
    }
}

/// Converts each character on its own, so that a part of a text converts like the whole.
fn lower_case(text: &str) -> String {
    text.chars().flat_map(char::to_lowercase).collect()
}

/// The sort order of a listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Order {
    /// Ascending by key.
    Key,
    /// Longest held first.
    Age,
    /// Most waiters first.
    Queue,
    /// Soonest to expire first.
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

/// Returns up to `limit` locks that match `filter`, from the cursor `from`, and the next cursor.
/// Blocks.
pub(super) fn page(
    server: &dyn Overseen,
    filter: &Filter,
    from: u32,
    limit: usize,
) -> (Vec<Hold>, Option<u32>) {
    let (mut found, mut next) = (Vec::new(), Some(from));
    while let Some(place) = next.filter(|_| found.len() < limit) {
        next = read_batch(server, filter, place, &mut found);
    }
    if found.len() > limit {
        found.truncate(limit);
        next = found.last().map(|(last, _)| last.place + 1);
    }
    (found, next)
}

/// One page of a sorted listing.
#[derive(Default)]
pub(super) struct Found {
    pub(super) holds: Vec<Hold>,
    /// The number of locks skipped because their keys are not greater than `after`.
    pub(super) before: usize,
    /// The number of locks that follow this page.
    pub(super) behind: usize,
}

/// Returns the first `limit` locks in `order` that match `filter` and whose keys are greater than `after`.
/// Blocks while it scans the whole table.
pub(super) fn first(
    server: &dyn Overseen,
    filter: &Filter,
    order: Order,
    after: Option<&str>,
    limit: usize,
) -> Found {
    let (mut found, mut next, mut fresh) = (Found::default(), Some(0), Vec::new());
    while let Some(place) = next {
        next = read_batch(server, filter, place, &mut fresh);
        let seen = fresh.len();
        fresh.retain(|(hold, _)| after.is_none_or(|after| hold.key.as_bytes() > after.as_bytes()));
        found.before += seen - fresh.len();
        found.holds.append(&mut fresh);
        if found.holds.len() > limit + BATCH {
            found.holds.select_nth_unstable_by(limit, |one, other| order.compare(one, other));
            found.truncate(limit);
        }
    }
    found.holds.sort_unstable_by(|one, other| order.compare(one, other));
    found.truncate(limit);
    found
}

impl Found {
    fn truncate(&mut self, limit: usize) {
        self.behind += self.holds.len().saturating_sub(limit);
        self.holds.truncate(limit);
    }
}

fn read_batch(server: &dyn Overseen, filter: &Filter, from: u32, found: &mut Vec<Hold>) -> Option<u32> {
    // Allocate before taking the server's mutex.
    let mut batch = Vec::with_capacity(BATCH);
    let next = server.list_labeled(from, filter.prefix.as_bytes(), &mut batch);
    found.extend(batch.into_iter().filter(|(_, label)| filter.accepts(label.as_ref())));
    thread::sleep(PAUSE);
    next
}
