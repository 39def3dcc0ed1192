//! `Arbitrary` implementations for types with validity constraints.

use core::time::Duration;

use arbitrary::{Arbitrary, Result, Unstructured};

use crate::id::{RequestId, Token};
use crate::key::{Key, KeyRef, MAX_KEY_LEN, MAX_KEYS};
use crate::label::Label;
use crate::limits::{Lease, MAX_WORK_BUDGET, WorkBudget};
use crate::sharing::{Blocker, Holder, KeyState};
use crate::wire::{Reason, Reply, is_address};

impl<'a> Arbitrary<'a> for KeyRef<'a> {
    /// Generates a valid key from arbitrary text, falling back to `k`.
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        let text: &str = u.arbitrary()?;
        let word = text.split([' ', '\n']).next().unwrap_or_default();
        let len = word.floor_char_boundary(MAX_KEY_LEN);
        KeyRef::new(&word.as_bytes()[..len])
            .or_else(|_| KeyRef::new(b"k"))
            .map_err(|_| arbitrary::Error::IncorrectFormat)
    }

    fn size_hint(depth: usize) -> (usize, Option<usize>) {
        <&str>::size_hint(depth)
    }
}

impl<'a> Arbitrary<'a> for Key {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        u.arbitrary().map(KeyRef::to_key)
    }

    fn size_hint(depth: usize) -> (usize, Option<usize>) {
        KeyRef::size_hint(depth)
    }
}

impl<'a> Arbitrary<'a> for RequestId {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        Self::from_bytes(u.arbitrary::<u128>()?.max(1).to_be_bytes()).ok_or(arbitrary::Error::IncorrectFormat)
    }
}

impl<'a> Arbitrary<'a> for Label {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        u.arbitrary().map(Self::truncated)
    }
}

impl<'a> Arbitrary<'a> for Lease {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        Self::from_secs(u.int_in_range(1..=250)?).ok_or(arbitrary::Error::IncorrectFormat)
    }

    fn size_hint(_: usize) -> (usize, Option<usize>) {
        (1, Some(1))
    }
}

impl<'a> Arbitrary<'a> for WorkBudget {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        let nanos = u.int_in_range(0..=MAX_WORK_BUDGET.as_nanos() as u64)?;
        Self::new(Duration::from_nanos(nanos)).map_err(|_| arbitrary::Error::IncorrectFormat)
    }

    fn size_hint(_: usize) -> (usize, Option<usize>) {
        (0, Some(size_of::<u64>()))
    }
}

impl<'a> Arbitrary<'a> for Holder {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        let (token, slot, limit, age_ms, renews, label) = u.arbitrary()?;
        Ok(Self { token, slot, limit, age: Duration::from_millis(age_ms), renews, label })
    }
}

impl<'a> Arbitrary<'a> for Blocker {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        let (holder_count, waiting, reserved, key) = u.arbitrary()?;
        let holder = if holder_count == 0 { None } else { Some(u.arbitrary()?) };
        Ok(Self { key, holder_count, waiting, reserved, holder })
    }
}

impl<'a> Arbitrary<'a> for KeyState {
    /// Generates a state that may have more holders than fit in a frame.
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        let (version, holder_count, waiting, needs, holders) = u.arbitrary()?;
        let mut state = Self { version, holders, holder_count, waiting, needs };
        state.holders.truncate(holder_count.into());
        state.needs.sort();
        state.needs.dedup();
        state.needs.truncate(MAX_KEYS - 1);
        Ok(state)
    }
}

impl<'a> Arbitrary<'a> for Reply<'a> {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        Ok(match u.int_in_range(0..=7)? {
            0 => Self::Acquired { token: u.arbitrary()?, owner: u.arbitrary()?, key: u.arbitrary()? },
            1 => Self::TimedOut { owner: u.arbitrary()?, key: u.arbitrary()? },
            2 => Self::Busy { owner: u.arbitrary()?, key: u.arbitrary()? },
            3 => Self::Released { token: u.arbitrary::<Token>()?.value(), key: u.arbitrary()? },
            4 => Self::NotHeld { token: u.arbitrary()?, key: u.arbitrary()? },
            5 => Self::Moved { leader: address(u)? },
            6 => Self::LeaderChanged { leader: if u.arbitrary()? { Some(address(u)?) } else { None } },
            _ => Self::Error(u.arbitrary::<Reason>()?),
        })
    }

    fn size_hint(_: usize) -> (usize, Option<usize>) {
        (1, None)
    }
}

/// Generates a valid address, falling back to a fixed one.
fn address<'a>(u: &mut Unstructured<'a>) -> Result<&'a str> {
    let text: &str = u.arbitrary()?;
    Ok(if is_address(text) { text } else { "node-1:5225" })
}
