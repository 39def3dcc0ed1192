//! An independent model of the state machine, which computes the holds after each log entry.

use std::collections::BTreeMap;

use ticketing_cluster::inject::{Change, Content, Record};
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{self, Command, Holds, Keys};

/// The replicated state.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Model {
    /// The index of the entry that began the current leader epoch, and the number of batches applied in it.
    leadership: (u64, u64),
    /// The last value taken from the token counter.
    last_token: u64,
    pub(crate) holds: BTreeMap<Vec<u8>, Hold>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Hold {
    pub(crate) token: u64,
    /// In seconds.
    pub(crate) lease: u16,
    /// The number that the last renewal took from the token counter.
    pub(crate) renewal: Option<u64>,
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
        acquire: Option<usize>,
    },
    Renewed(Hold),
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
                    effects.extend(self.execute(change));
                }
            }
            _ => {}
        }
        effects
    }

    fn execute(&mut self, change: lock::Change<'_>) -> Option<Effect> {
        let first = |keys: Keys<'_>| keys.as_slice()[0].as_bytes().to_vec();
        match change {
            lock::Change::Base(Command::Grant { keys, lease }) => self.grant(first(keys), lease.secs(), None),
            lock::Change::Grant { keys, lease, label, .. } => {
                self.grant(first(keys), lease.secs(), label.and_then(|label| label.as_str().parse().ok()))
            }
            lock::Change::Renew { key, token, lease, .. } => {
                let hold = self.holds.get_mut(key.as_bytes()).filter(|hold| hold.token == token.value())?;
                self.last_token += 1;
                (hold.lease, hold.renewal) = (lease.secs(), Some(self.last_token));
                Some(Effect::Renewed(*hold))
            }
            lock::Change::Base(Command::Release { keys, token }) => {
                let (key, token) = (first(keys), token.value());
                self.holds.get(&key).filter(|hold| hold.token == token)?;
                self.holds.remove(&key);
                Some(Effect::Released { key, token })
            }
            lock::Change::Base(Command::Expire { keys, token }) => {
                self.expire(first(keys), token.value(), None)
            }
            lock::Change::Expire { keys, token, renewal } => {
                self.expire(first(keys), token.value(), Some(renewal.value()))
            }
            lock::Change::Finish { .. } => None,
            other => panic!("the model does not know {other:?}"),
        }
    }

    fn grant(&mut self, key: Vec<u8>, lease: u16, acquire: Option<usize>) -> Option<Effect> {
        if self.holds.contains_key(&key) {
            return None;
        }
        self.last_token += 1;
        self.holds.insert(key.clone(), Hold { token: self.last_token, lease, renewal: None });
        Some(Effect::Granted { key, token: self.last_token, lease, acquire })
    }

    fn expire(&mut self, key: Vec<u8>, token: u64, renewal: Option<u64>) -> Option<Effect> {
        self.holds.get(&key).filter(|hold| (hold.token, hold.renewal) == (token, renewal))?;
        self.holds.remove(&key).map(|hold| Effect::Expired { key, hold })
    }

    /// Returns whether a node's state equals the model.
    pub(crate) fn matches(&self, node: &Holds) -> bool {
        let is_equal = |(key, &expected): (&Vec<u8>, &Hold)| {
            let key = KeyRef::new(key).expect("the key is from a command");
            let renewal = node.last_renewal(key).map(|number| number.value());
            node.hold(key).is_some_and(|hold| {
                Hold { token: hold.token.value(), lease: hold.lease.secs(), renewal } == expected
            })
        };
        self.last_token == node.last_given()
            && self.holds.len() == node.len()
            && self.holds.iter().all(is_equal)
    }
}
