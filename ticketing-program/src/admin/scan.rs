//! Lists locks in small batches, so that the server keeps serving during a scan.

use std::cmp::{Ordering, Reverse};
use std::str::FromStr;
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use ticketing_host::server::{KeyView, Labeled, Selection, ServerAdmin};
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::label::Label;
use ticketing_proto::lock::{HoldView, ReservedView};

/// A key in a listing.
pub(super) enum Entry {
    /// The key's oldest hold that matches the filter.
    Held(Labeled<HoldView>),
    Reserved(ReservedView),
}

impl Entry {
    pub(super) const fn key(&self) -> &Key {
        match self {
            Self::Held((HoldView { key, .. }, _)) | Self::Reserved(ReservedView { key, .. }) => key,
        }
    }

    const fn place(&self) -> u32 {
        match self {
            Self::Held((HoldView { place, .. }, _)) | Self::Reserved(ReservedView { place, .. }) => *place,
        }
    }

    /// Returns the number of waiters, and how long the first one has waited.
    pub(super) const fn queue(&self) -> (u32, Option<Duration>) {
        match self {
            Self::Held((HoldView { waiters, oldest_wait, .. }, _))
            | Self::Reserved(ReservedView { waiters, oldest_wait, .. }) => (*waiters, *oldest_wait),
        }
    }

    const fn hold(&self) -> Option<&HoldView> {
        if let Self::Held((hold, _)) = self { Some(hold) } else { None }
    }
}

/// The maximum number of holds or checkpoints in a batch.
pub(super) const BATCH: usize = 1024;
/// The pause between batches. It is several times longer than a batch takes, so the server's mutex is free
/// most of the time.
pub(super) const PAUSE: Duration = Duration::from_micros(100);

/// Selects the locks of a listing.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Filter {
    /// The start of the key.
    pub(super) prefix: String,
    /// A part of the holder's label, in lower case.
    label: String,
    /// Whether to list reserved keys, and every hold of a key.
    pub(super) has_all: bool,
}

impl Filter {
    pub(super) fn new(prefix: String, label: &str, has_all: bool) -> Self {
        Self { prefix, label: lower_case(label), has_all }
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
    /// Compares two keys. A reserved key has neither age nor lease, and comes last in those orders.
    fn compare(self, one: &Entry, other: &Entry) -> Ordering {
        let order = match self {
            Self::Key => one.key().cmp(other.key()),
            Self::Age => {
                let rank = |entry: &Entry| Reverse(entry.hold().map(|hold| hold.held_for));
                rank(one).cmp(&rank(other))
            }
            Self::Queue => other.queue().cmp(&one.queue()),
            Self::Lease => {
                let rank = |entry: &Entry| entry.hold().map_or(Duration::MAX, |hold| hold.lease_left);
                rank(one).cmp(&rank(other))
            }
        };
        let identity = |entry: &Entry| (entry.hold().map(|hold| hold.token), entry.place());
        order.then_with(|| identity(one).cmp(&identity(other)))
    }
}

/// Returns up to `limit` locks that match `filter`, from the cursor `from`, and the next cursor.
/// Blocks.
pub(super) fn page(
    server: &dyn ServerAdmin,
    filter: &Filter,
    from: u32,
    limit: usize,
) -> (Vec<Entry>, Option<u32>) {
    let mut found = Vec::new();
    let mut next = Some(from);
    while let Some(place) = next.filter(|_| found.len() < limit) {
        next = read_batch(server, filter, place, &mut found);
    }
    if found.len() > limit {
        found.truncate(limit);
        next = found.last().map(|last| last.place() + 1);
    }
    (found, next)
}

/// One page of a sorted listing.
#[derive(Default)]
pub(super) struct Found {
    pub(super) entries: Vec<Entry>,
    /// The number of locks skipped because their keys are not greater than `after`.
    pub(super) before: usize,
    /// The number of locks that follow this page.
    pub(super) behind: usize,
}

/// Returns the first `limit` locks in `order` that match `filter` and whose keys are greater than `after`.
/// Blocks while it scans the whole table.
pub(super) fn first(
    server: &dyn ServerAdmin,
    filter: &Filter,
    order: Order,
    after: Option<&str>,
    limit: usize,
) -> Found {
    let mut found = Found::default();
    let mut next = Some(0);
    let mut fresh = Vec::new();
    while let Some(place) = next {
        next = read_batch(server, filter, place, &mut fresh);
        let seen = fresh.len();
        fresh.retain(|entry| after.is_none_or(|after| entry.key().as_bytes() > after.as_bytes()));
        found.before += seen - fresh.len();
        found.entries.append(&mut fresh);
        if found.entries.len() > limit + BATCH {
            found.entries.select_nth_unstable_by(limit, |one, other| order.compare(one, other));
            found.truncate(limit);
        }
    }
    found.entries.sort_unstable_by(|one, other| order.compare(one, other));
    found.truncate(limit);
    found
}

impl Found {
    fn truncate(&mut self, limit: usize) {
        self.behind += self.entries.len().saturating_sub(limit);
        self.entries.truncate(limit);
    }
}

/// Appends one batch of locks from the cursor `from`, and returns the next cursor. Blocks.
pub(super) fn read_batch(
    server: &dyn ServerAdmin,
    filter: &Filter,
    from: u32,
    found: &mut Vec<Entry>,
) -> Option<u32> {
    let page = server.page(from, filter.prefix.as_bytes());
    let start = found.len();
    thread::sleep(PAUSE);
    for (hold, label) in page.holds {
        if filter.accepts(label.as_ref()) {
            found.push(Entry::Held((hold, label)));
        } else if page.shared.binary_search(&hold.place).is_ok() {
            let matches =
                holds_of(server, filter, hold.key.as_key_ref(), 1).into_iter().flat_map(|it| it.holds);
            found.extend(matches.map(|(hold, holder)| Entry::Held((hold, Some(holder.label)))));
        }
    }
    if filter.has_all && filter.label.is_empty() {
        found.extend(page.reserved.into_iter().map(Entry::Reserved));
        found[start..].sort_by_key(Entry::place);
    }
    page.next
}

/// Describes `key` with its oldest `at_most` holds that match `filter`. Blocks while it searches them.
pub(super) fn holds_of(
    server: &dyn ServerAdmin,
    filter: &Filter,
    key: KeyRef<'_>,
    at_most: usize,
) -> Option<KeyView> {
    let batch = if filter.label.is_empty() { at_most } else { BATCH };
    let mut matches = Vec::new();
    let mut after = 0;
    // New holds arrive during the search, so only the number of batches ends it for certain.
    for left in (0..=usize::from(u16::MAX) / BATCH + 1).rev() {
        let mut view = server.describe(key, Selection { after, holds: batch, waiters: 0 })?;
        let is_last = view.holds.len() < batch || left == 0;
        after = view.holds.last().map_or(after, |(hold, _)| hold.token.value());
        matches.extend(view.holds.drain(..).filter(|(_, holder)| filter.accepts(Some(&holder.label))));
        if is_last || matches.len() >= at_most {
            matches.truncate(at_most);
            view.holds = matches;
            return Some(view);
        }
        thread::sleep(PAUSE);
    }
    None
}
