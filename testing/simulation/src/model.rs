//! An independent model of the state machine, which computes the holds after each log entry.

use std::collections::BTreeMap;

use ticketing_cluster::inject::{Change, Content, Record};
use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::label::Label;
use ticketing_proto::lock::{self, Command, Holds, Keys};

/// The replicated state.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Model {
    /// The index of the entry that began the current leader epoch, and the number of batches applied in it.
    leadership: (u64, u64),
    /// The last value taken from the token counter.
    last_token: u64,
    /// The holds by key and token.
    pub(crate) holds: BTreeMap<(Vec<u8>, u64), Hold>,
    pub(crate) checkpoints: BTreeMap<Vec<u8>, Checkpoint>,
    /// The states of keys after each grant and each end of a hold in the latest entry.
    pub(crate) steps: Vec<(Vec<u8>, Vec<Share>)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Hold {
    pub(crate) token: u64,
    /// In seconds.
    pub(crate) lease: u16,
    /// The number that the last renewal took from the token counter.
    pub(crate) renewal: Option<u64>,
    pub(crate) slot: u16,
    pub(crate) limit: u16,
}

/// What clients can see of a hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Share {
    pub(crate) token: u64,
    pub(crate) slot: u16,
    pub(crate) limit: u16,
}

impl Hold {
    /// Returns the number of the grant or renewal that started the current lease.
    pub(crate) fn since(self) -> u64 {
        self.renewal.unwrap_or(self.token)
    }
}

/// The effect of a command on a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// An extended grant's label is the oracle's number for its `acquire`.
    Granted {
        key: Vec<u8>,
        token: u64,
        lease: u16,
        limit: u16,
        acquire: Option<usize>,
    },
    Renewed(Hold),
    /// A checkpoint was changed other than by one result of its exclusive holder (`CP-2`, `JB-15`).
    WronglyAdvanced(Checkpoint),
    Released {
        key: Vec<u8>,
        token: u64,
    },
    Expired {
        key: Vec<u8>,
        hold: Hold,
    },
}

impl Model {
    pub(crate) fn apply(&mut self, Record { place, content }: &Record) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.steps.clear();
        match content {
            Content::Change(Change::Lead { first_token, least_token }) => {
                if self.leadership.0 == 0 {
                    self.last_token = first_token - 1;
                }
                self.last_token = self.last_token.max(least_token.saturating_sub(1));
                self.leadership = (place.index, 0);
            }
            Content::Change(Change::Batch { leadership, number, commands })
                if (*leadership, *number) == self.leadership =>
            {
                self.leadership.1 += 1;
                let mut rest = &commands[..];
                while let Ok(change) = lock::Change::read(&mut rest) {
                    let effect = self.execute(change);
                    if let Some(
                        Effect::Granted { key, .. }
                        | Effect::Released { key, .. }
                        | Effect::Expired { key, .. },
                    ) = &effect
                    {
                        self.steps.push((key.clone(), self.shares(key)));
                    }
                    effects.extend(effect);
                }
            }
            _ => {}
        }
        effects
    }

    fn execute(&mut self, change: lock::Change<'_>) -> Option<Effect> {
        let first = |keys: Keys<'_>| keys.as_slice()[0].as_bytes().to_vec();
        match change {
            lock::Change::Base(Command::Grant { keys, lease }) => {
                self.grant(first(keys), lease.secs(), 1, None)
            }
            lock::Change::Grant { keys, lease, label, .. } => self.grant(first(keys), lease.secs(), 1, label),
            lock::Change::Share { key, lease, label, limit, .. } => {
                self.grant(key.as_bytes().to_vec(), lease.secs(), limit.get(), label)
            }
            lock::Change::Renew { key, token, lease, .. } => {
                let hold = self.holds.get_mut(&(key.as_bytes().to_vec(), token.value()))?;
                self.last_token += 1;
                (hold.lease, hold.renewal) = (lease.secs(), Some(self.last_token));
                Some(Effect::Renewed(*hold))
            }
            lock::Change::Base(Command::Release { keys, token }) => {
                let (key, token) = (first(keys), token.value());
                self.holds.remove(&(key.clone(), token))?;
                Some(Effect::Released { key, token })
            }
            lock::Change::Base(Command::Expire { keys, token }) => {
                self.expire(first(keys), token.value(), None)
            }
            lock::Change::Expire { keys, token, renewal } => {
                self.expire(first(keys), token.value(), Some(renewal.value()))
            }
            lock::Change::Finish { .. } => None,
            lock::Change::Checkpoint { key, checkpoint } => {
                let key = key.as_bytes().to_vec();
                let holder = self.shares(&key).into_iter().find(|share| share.limit == 1);
                let holder = holder.and_then(|share| Token::new(share.token));
                let is_valid = match self.checkpoints.insert(key, checkpoint.clone()) {
                    None if checkpoint == Checkpoint::default() => true,
                    old => {
                        let old = old.unwrap_or_default();
                        let is_read = is_first_due_time(&old, &checkpoint);
                        holder.is_some_and(|it| is_read || is_result(it, &old, &checkpoint))
                    }
                };
                (!is_valid).then_some(Effect::WronglyAdvanced(checkpoint))
            }
            other => panic!("the model does not know {other:?}"),
        }
    }

    fn grant(&mut self, key: Vec<u8>, lease: u16, limit: u16, label: Option<Label>) -> Option<Effect> {
        let others: Vec<Share> = self.shares(&key);
        if others.len() >= others.iter().map(|other| other.limit).fold(limit, u16::min).into() {
            return None;
        }
        let slot = (0..limit).find(|&slot| others.iter().all(|other| other.slot != slot))?;
        self.last_token += 1;
        let token = self.last_token;
        self.holds.insert((key.clone(), token), Hold { token, lease, renewal: None, slot, limit });
        let acquire = label.and_then(|label| label.as_str().parse().ok());
        Some(Effect::Granted { key, token, lease, limit, acquire })
    }

    fn expire(&mut self, key: Vec<u8>, token: u64, renewal: Option<u64>) -> Option<Effect> {
        let id = (key, token);
        self.holds.get(&id).filter(|hold| hold.renewal == renewal)?;
        self.holds.remove(&id).map(|hold| Effect::Expired { key: id.0, hold })
    }

    /// Returns the holds of `key`, oldest first.
    fn holds_of(&self, key: &[u8]) -> impl Iterator<Item = Hold> {
        self.holds.range((key.to_vec(), 0)..=(key.to_vec(), u64::MAX)).map(|(_, &hold)| hold)
    }

    /// Returns what a query for `key` shows.
    pub(crate) fn shares(&self, key: &[u8]) -> Vec<Share> {
        self.holds_of(key).map(|Hold { token, slot, limit, .. }| Share { token, slot, limit }).collect()
    }

    /// Returns whether a node's state equals the model.
    pub(crate) fn matches(&self, node: &Holds) -> bool {
        let is_equal = |(key, _): &(Vec<u8>, u64)| {
            let shares = node.shares(KeyRef::new(key).expect("the key is from a command"));
            self.holds_of(key).eq(shares.map(|(hold, slot, limit, renewal)| Hold {
                token: hold.token.value(),
                lease: hold.lease.secs(),
                renewal: renewal.map(|number| number.value()),
                slot,
                limit: limit.get(),
            }))
        };
        self.last_token == node.last_given()
            && self.holds.len() == node.len()
            && self.holds.keys().all(is_equal)
            && node
                .checkpoints()
                .iter()
                .map(|(key, it)| (key.as_bytes().to_vec(), it))
                .eq(self.checkpoints.clone())
    }
}

/// Returns whether `new` only adds the due time that a read stores (`JB-9`).
fn is_first_due_time(old: &Checkpoint, new: &Checkpoint) -> bool {
    let mut expected = old.clone();
    expected.due = new.due;
    old.due == 0 && new.due > 0 && expected == *new
}

/// Returns whether one success, start or failure of `holder` can change `old` to `new`.
fn is_result(holder: Token, old: &Checkpoint, new: &Checkpoint) -> bool {
    let count = |checkpoint: &Checkpoint| checkpoint.failure.as_ref().map_or(0, |it| it.count.get());
    let has_failed =
        |checkpoint: &Checkpoint| checkpoint.failure.as_ref().is_some_and(|it| it.token == Some(holder));
    let keeps_success = new.last_success() == old.last_success();
    let is_raised = new.token == Some(holder) && new.number > old.number;
    let is_start = new.is_started && is_raised;
    if is_start && old.is_started && old.token != Some(holder) {
        let blames_old = new.failure.as_ref().is_some_and(|it| it.token == old.token);
        keeps_success && blames_old && count(new) == count(old) + 1
    } else if is_start {
        keeps_success && new.failure == old.failure
    } else if new.failure.is_none() {
        is_raised
            || old.is_started && !new.is_started && old.token == Some(holder) && new.number == old.number
    } else {
        let is_counted = has_failed(new) && !has_failed(old) && count(new) == count(old) + 1;
        let keeps_interruption = new.is_started == (old.is_started && old.token != Some(holder));
        is_counted
            && keeps_success
            && keeps_interruption
            && new.number == old.number
            && (old.due == 0 || new.due == old.due)
    }
}
