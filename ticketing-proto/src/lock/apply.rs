//! Applies log commands to a replica's holds.

use alloc::vec::Vec;

use super::holds::{Hold, Holds, KeyLookup};
use super::record::{KeyId, Owner, Record, Terms};
use super::{Change, Command, Effect};
use crate::id::Token;
use crate::key::{KeyRef, Keys, MAX_KEYS};
use crate::sharing::Limit;

impl Holds {
    /// Applies a command atomically and returns its effect.
    pub fn apply(&mut self, command: &Command<Keys<'_>>) -> Effect {
        match *command {
            Command::Grant { ref keys, lease } => self.apply_grant(keys, Terms::new(lease, Owner::Anonymous)),
            Command::Release { ref keys, token } => self.apply_end(keys, token, |_| true),
            Command::Expire { ref keys, token } => self.apply_expiry(keys, token, None),
        }
    }

    /// Applies a change atomically and returns its effect.
    ///
    /// A renewal returns [`Effect::Granted`] with the hold's unchanged token. Finishing an id returns
    /// [`Effect::Ended`], or [`Effect::NotCurrent`] if the id was already finished. Changing a checkpoint
    /// returns [`Effect::Ended`].
    pub fn apply_change(&mut self, change: &Change<'_>) -> Effect {
        match *change {
            Change::Base(ref command) => self.apply(command),
            Change::Grant { ref keys, lease, request, ref label } => match self.find_request(request) {
                Some(hold) => Effect::Held(hold.token),
                None => self.apply_grant(keys, Terms::extended(lease, request, label.clone(), 0)),
            },
            Change::Share { key, lease, request, ref label, limit } => match self.find_request(request) {
                Some(hold) => Effect::Held(hold.token),
                None => {
                    let terms = Terms::extended(lease, request, label.clone(), 0).with_limit(limit);
                    self.apply_grant(&Keys::one(key), terms)
                }
            },
            Change::Renew { key, token, lease, total } => {
                let hold = self.look_up(key).id().and_then(|key| self.holder_with(key, token.value()));
                let Some(hold) = hold.filter(|&hold| self.extension(hold).is_some()) else {
                    return Effect::NotCurrent;
                };
                self.renew(hold, lease, total).map_or(Effect::OutOfTokens, |_| Effect::Granted(token))
            }
            Change::Expire { ref keys, token, renewal } => self.apply_expiry(keys, token, Some(renewal)),
            Change::Finish { request, evict } => match self.tombstones.push(request, evict) {
                true => Effect::Ended,
                false => Effect::NotCurrent,
            },
            Change::Checkpoint { key, ref checkpoint } => {
                self.checkpoints.set(key, Some(checkpoint));
                Effect::Ended
            }
            Change::Forget { key } => {
                self.checkpoints.set(key, None);
                Effect::Ended
            }
        }
    }

    /// Returns every hold on `key`, oldest first, with its slot, its limit and the number of its latest renewal.
    pub fn shares(&self, key: KeyRef<'_>) -> impl Iterator<Item = (Hold, u16, Limit, Option<Token>)> {
        self.look_up(key).id().into_iter().flat_map(|key| self.holders(key)).map(|hold| {
            let (slot, limit) = self.share(hold);
            (Hold { token: hold.token, lease: hold.lease }, slot, limit, self.renewal(hold))
        })
    }

    /// Returns the oldest hold on `key`, if any.
    #[must_use]
    pub fn hold(&self, key: KeyRef<'_>) -> Option<Hold> {
        let Record { token, lease, .. } = self.holder(self.look_up(key).id()?)?;
        Some(Hold { token, lease })
    }

    /// Returns the [number](Change::Renew) of the latest renewal of the oldest hold on `key`, if any.
    #[must_use]
    pub fn last_renewal(&self, key: KeyRef<'_>) -> Option<Token> {
        self.renewal(self.holder(self.look_up(key).id()?)?)
    }

    #[inline]
    fn apply_grant(&mut self, keys: &Keys<'_>, terms: Terms) -> Effect {
        if let &[key] = keys.as_slice() {
            return self.grant_if_admitted(&[self.look_up(key)], terms);
        }
        let lookups: Vec<_> = keys.as_slice().iter().map(|&key| self.look_up(key)).collect();
        self.grant_if_admitted(&lookups, terms)
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn grant_if_admitted(&mut self, lookups: &[KeyLookup<'_>], terms: Terms) -> Effect {
        for lookup in lookups {
            if let Some(hold) =
                lookup.id().filter(|&key| !self.admits(key, terms.limit)).and_then(|key| self.holder(key))
            {
                return Effect::Held(hold.token);
            }
        }
        if self.last_given() == u64::MAX {
            return Effect::OutOfTokens;
        }
        let mut keys = [KeyId::NONE; MAX_KEYS];
        let keys = self.add_keys(lookups, &mut keys);
        let token = self.next_token().expect("a token is left");
        Effect::Granted(self.insert(keys, token, terms).token)
    }

    /// Ends a hold unless it was renewed after its expiry was decided (`XR-3`).
    fn apply_expiry(&mut self, keys: &Keys<'_>, token: Token, renewal: Option<Token>) -> Effect {
        self.apply_end(keys, token, |latest| latest == renewal)
    }

    /// Ends the hold that `token` has on exactly `keys`, if `accepts` its latest renewal.
    #[inline]
    fn apply_end(
        &mut self,
        keys: &Keys<'_>,
        token: Token,
        accepts: impl Fn(Option<Token>) -> bool,
    ) -> Effect {
        let keys = keys.as_slice();
        let Some(found) = self.find(keys[0], Some(token.value())) else { return Effect::NotCurrent };
        let hold = self.holder_with(KeyId(found.index), token.value());
        let Some(hold) = hold.filter(|&hold| accepts(self.renewal(hold))) else { return Effect::NotCurrent };
        match self.key_set(hold) {
            None if keys.len() == 1 => {
                self.remove(hold, &[hold.key]);
                self.remove_found(found);
            }
            Some(set) if self.are_keys(set.iter().copied(), keys) => {
                let set = set.to_vec();
                self.remove(hold, &set);
                for key in set {
                    if !self.is_held(key) {
                        self.remove_key(key);
                    }
                }
            }
            _ => return Effect::NotCurrent,
        }
        Effect::Ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::LeaseSecs;

    fn token(value: u64) -> Token {
        Token::new(value).unwrap()
    }

    fn keys<'a>(names: &[&'a str]) -> Keys<'a> {
        let keys: Vec<KeyRef<'_>> = names.iter().map(|name| KeyRef::new(name.as_bytes()).unwrap()).collect();
        Keys::set(keys).unwrap()
    }

    fn grant<'a>(names: &[&'a str]) -> Command<Keys<'a>> {
        Command::Grant { keys: keys(names), lease: LeaseSecs::new(9).unwrap() }
    }

    fn expire<'a>(value: u64, names: &[&'a str]) -> Command<Keys<'a>> {
        Command::Expire { keys: keys(names), token: token(value) }
    }

    #[test]
    fn a_grant_takes_all_keys_or_none() {
        let mut holds = Holds::new(token(5), [1, 2]);
        assert_eq!(holds.apply(&grant(&["a", "b", "c"])), Effect::Granted(token(5)));
        assert_eq!(holds.apply(&grant(&["c", "d"])), Effect::Held(token(5)));
        assert_eq!(holds.apply(&grant(&["b"])), Effect::Held(token(5)));
        assert_eq!(holds.apply(&grant(&["d"])), Effect::Granted(token(6)), "a failed grant holds no key");
        assert_eq!((holds.len(), holds.last_given()), (4, 6));
    }

    #[test]
    fn ending_a_hold_needs_its_token_and_exact_keys() {
        let mut holds = Holds::new(token(5), [1, 2]);
        holds.apply(&grant(&["a", "b", "c"]));
        holds.apply(&grant(&["d"]));
        let others: [(u64, &[&str]); 7] = [
            (5, &["a"]),
            (5, &["a", "b"]),
            (5, &["a", "b", "c", "d"]),
            (5, &["d"]),
            (6, &["a", "d"]),
            (6, &["x"]),
            (4, &["a", "b", "c"]),
        ];
        for (token, names) in others {
            assert_eq!(holds.apply(&expire(token, names)), Effect::NotCurrent, "{token} {names:?}");
        }
        assert_eq!(holds.len(), 4);
        assert_eq!(holds.apply(&expire(5, &["a", "b", "c"])), Effect::Ended);
        assert_eq!(holds.apply(&expire(5, &["a", "b", "c"])), Effect::NotCurrent);
        assert_eq!(holds.apply(&expire(6, &["d"])), Effect::Ended);
        assert!(holds.is_empty() && holds.entries.is_empty(), "nothing is kept");
        assert_eq!(holds.apply(&grant(&["a"])), Effect::Granted(token(7)));
    }
}
