//! The replicated state: the holds, and the leader epoch that may change them.

use std::io;

use ticketing_proto::id::Token;
use ticketing_proto::lock::{self, Holds, Malformed};

use super::witness::Observer;
use crate::record::{BASE_LEVEL, Change, check_level};

/// The state that is identical on all nodes that have applied the same entries (`CL-2`).
#[derive(Debug)]
pub(crate) struct Replica {
    /// The index of the entry that started the current leader epoch, or 0 before the first.
    leadership: u64,
    /// The number of batches applied in this epoch.
    batches: u64,
    /// Has only checkpoints before the first epoch.
    holds: Holds,
    /// The cluster's feature level.
    level: u16,
}

impl Replica {
    /// Creates the state of a cluster that has not had a leader yet.
    pub(crate) fn new(hash_seed: [u64; 2]) -> Self {
        let holds = Holds::new(first(1), hash_seed);
        Self { leadership: 0, batches: 0, holds, level: BASE_LEVEL }
    }

    /// Restores the state from a snapshot's header fields and encoded holds.
    pub(crate) fn read(
        leadership: u64,
        batches: u64,
        level: u16,
        holds: &[u8],
        hash_seed: [u64; 2],
    ) -> Result<Self, Malformed> {
        let holds = Holds::read(holds, hash_seed)?;
        Ok(Self { leadership, batches, holds, level })
    }

    /// Applies a change, and returns whether it had an effect.
    ///
    /// The leader executes each batch on top of the previous ones before proposing it. A batch therefore has
    /// no effect if it is from an earlier epoch, or if an earlier batch of its epoch is missing.
    ///
    /// # Errors
    /// Fails on a malformed command or an unsupported feature level.
    pub(crate) fn apply(&mut self, index: u64, change: &Change) -> io::Result<bool> {
        self.apply_observed(index, change, None)
    }

    /// Like [`apply`](Self::apply), and shows each command to `observer` first.
    pub(super) fn apply_observed(
        &mut self,
        index: u64,
        change: &Change,
        mut observer: Option<&mut Observer<'_>>,
    ) -> io::Result<bool> {
        match change {
            Change::Level { level } => {
                check_level(*level)?;
                self.level = self.level.max(*level);
                Ok(true)
            }
            Change::Lead { first_token, least_token } => {
                if self.leadership == 0 {
                    self.holds.skip_to(first(*first_token));
                }
                self.holds.skip_to(first(*least_token));
                self.leadership = index;
                self.batches = 0;
                Ok(true)
            }
            Change::Batch { leadership, number, commands } => {
                if (*leadership, *number) != (self.leadership, self.batches) {
                    return Ok(false);
                }
                let mut rest = &commands[..];
                while !rest.is_empty() {
                    let command = lock::Change::read(&mut rest).map_err(|error| {
                        let message = format!("invalid command in Raft log entry {index}: {error}");
                        io::Error::new(io::ErrorKind::InvalidData, message)
                    })?;
                    if let Some(observer) = &mut observer {
                        observer.see(&self.holds, &command);
                    }
                    self.holds.apply_change(&command);
                }
                self.batches += 1;
                Ok(true)
            }
        }
    }

    pub(crate) const fn leadership(&self) -> u64 {
        self.leadership
    }

    pub(crate) const fn level(&self) -> u16 {
        self.level
    }

    pub(crate) const fn batches(&self) -> u64 {
        self.batches
    }

    pub(crate) const fn holds(&self) -> &Holds {
        &self.holds
    }
}

fn first(token: u64) -> Token {
    Token::new(token.max(1)).expect("at least 1")
}

#[cfg(test)]
mod tests {
    use ticketing_proto::key::KeyRef;
    use ticketing_proto::limits::LeaseSecs;
    use ticketing_proto::lock::{Command, Keys};

    use super::*;

    fn batch(leadership: u64, number: u64, key: &str) -> Change {
        let keys = Keys::one(KeyRef::new(key.as_bytes()).unwrap());
        let mut commands = Vec::new();
        Command::Grant { keys, lease: LeaseSecs::new(30).unwrap() }.write(&mut commands);
        Change::Batch { leadership, number, commands: commands.into() }
    }

    #[test]
    fn a_batch_out_of_sequence_or_from_an_earlier_epoch_has_no_effect() {
        let mut replica = Replica::new([1, 2]);
        let mut index = 0;
        let mut apply = |change| {
            index += 1;
            let is_effective = replica.apply(index, &change).unwrap();
            (is_effective, replica.holds().last_given(), replica.holds().len())
        };
        assert_eq!(apply(batch(0, 1, "a")), (false, 0, 0));
        let lead = |first_token, least_token| Change::Lead { first_token, least_token };
        assert_eq!(apply(lead(100, 0)), (true, 99, 0));
        assert_eq!(apply(batch(2, 0, "a")), (true, 100, 1));
        assert_eq!(apply(batch(2, 2, "b")), (false, 100, 1), "number 1 is missing");
        assert_eq!(apply(batch(2, 1, "b")), (true, 101, 2));
        assert_eq!(apply(batch(2, 1, "c")), (false, 101, 2), "a duplicate batch");
        assert_eq!(apply(lead(700, 7)), (true, 101, 2), "the first token applies only once");
        assert_eq!(apply(batch(2, 2, "c")), (false, 101, 2), "a batch of an earlier epoch");
        assert_eq!(apply(batch(7, 0, "c")), (true, 102, 3));
        assert_eq!(apply(lead(700, 500)), (true, 499, 3), "`least_token` raises the counter");
    }

    #[test]
    fn a_malformed_command_is_reported_with_its_log_index() {
        let mut replica = Replica::new([1, 2]);
        replica.apply(1, &Change::Lead { first_token: 1, least_token: 0 }).unwrap();
        let change = Change::Batch { leadership: 1, number: 0, commands: vec![1, b'X'].into() };
        let error = replica.apply(9, &change).unwrap_err().to_string();
        assert!(
            error.starts_with("invalid command in Raft log entry 9: ") && error.contains("0x58"),
            "{error}"
        );
    }

    #[test]
    fn the_level_only_rises_and_does_not_interrupt_batches() {
        let mut replica = Replica::new([1, 2]);
        replica.apply(1, &Change::Lead { first_token: 1, least_token: 0 }).unwrap();
        replica.apply(2, &Change::Level { level: 2 }).unwrap();
        replica.apply(3, &Change::Level { level: 1 }).unwrap();
        assert!(replica.apply(4, &batch(1, 0, "a")).unwrap());
        let error = replica.apply(5, &Change::Level { level: u16::MAX }).unwrap_err();
        assert_eq!((error.kind(), replica.level()), (io::ErrorKind::Unsupported, 2));
    }
}
