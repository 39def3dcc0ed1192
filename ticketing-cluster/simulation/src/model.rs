//! What the log means, in a second reading of it: who holds what after each entry.

use std::collections::BTreeMap;

use ticketing_cluster::inject::{Change, Content, Record};
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{Command, Holds};

/// The replicated state.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Model {
    /// The entry by which the present leadership has begun, and how many of its batches have come.
    leadership: (u64, u64),
    /// The last token.
    given: u64,
    /// Token and lease in seconds by key.
    pub(crate) holds: BTreeMap<Vec<u8>, (u64, u16)>,
}

/// What an entry has done to a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Done {
    Granted { key: Vec<u8>, token: u64, lease: u16 },
    Released { key: Vec<u8>, token: u64 },
    Expired { key: Vec<u8>, token: u64, lease: u16 },
}

impl Model {
    pub(crate) fn apply(&mut self, Record { place, content }: &Record) -> Vec<Done> {
        let mut done = Vec::new();
        match content {
            Content::Change(Change::Lead { first_token, least_token }) => {
                if self.leadership.0 == 0 {
                    self.given = first_token - 1;
                }
                self.given = self.given.max(least_token.saturating_sub(1));
                self.leadership = (place.index, 0);
            }
            Content::Change(Change::Batch { leadership, number, commands })
                if (*leadership, *number) == self.leadership =>
            {
                self.leadership.1 += 1;
                let mut rest = &commands[..];
                while let Ok(command) = Command::read(&mut rest) {
                    let key = command.keys().as_slice()[0].as_bytes().to_vec();
                    let held = self.holds.get(&key).copied();
                    match (command, held) {
                        (Command::Grant { lease, .. }, None) => {
                            self.given += 1;
                            self.holds.insert(key.clone(), (self.given, lease.secs()));
                            done.push(Done::Granted { key, token: self.given, lease: lease.secs() });
                        }
                        (Command::Release { token, .. }, Some((held, _))) if held == token.value() => {
                            self.holds.remove(&key);
                            done.push(Done::Released { key, token: held });
                        }
                        (Command::Expire { token, .. }, Some((held, lease))) if held == token.value() => {
                            self.holds.remove(&key);
                            done.push(Done::Expired { key, token: held, lease });
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
        done
    }

    /// Whether a node has the same.
    pub(crate) fn is_that_of(&self, node: &Holds) -> bool {
        let is_there = |(key, &(token, lease)): (&Vec<u8>, &(u64, u16))| {
            let hold = KeyRef::new(key).ok().and_then(|key| node.hold(key));
            hold.is_some_and(|hold| (hold.token.value(), hold.lease.secs()) == (token, lease))
        };
        self.given == node.last_given() && self.holds.len() == node.len() && self.holds.iter().all(is_there)
    }
}
