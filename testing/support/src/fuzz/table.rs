//! Differential test of the lock table against the naive model.

use arbitrary::{Result, Unstructured};
use ticketing_proto::id::Token;
use ticketing_proto::limits::Limits;
use ticketing_proto::lock::TokenRange;

use crate::lock_model::extended;
use crate::lock_model::naive::millis;
use crate::lock_model::run::{self, KEYS, Schedule, Step, Target};

/// Checks that both tables produce the same outcomes, replies and counts.
pub fn table(data: &[u8]) {
    extended::run(data, data.len().is_multiple_of(2));
    // Input that is too short for a case is ignored.
    let _ = case(&mut Unstructured::new(data));
}

fn case(u: &mut Unstructured<'_>) -> Result<()> {
    let limit = |u: &mut Unstructured<'_>| Ok(if u.arbitrary()? { 1000 } else { u.int_in_range(1..=12)? });
    let limits = Limits {
        keys: limit(u)?,
        acquires: limit(u)?,
        waiters: limit(u)?,
        waiters_per_key: limit(u)?,
        ..Limits::default()
    };
    let (next, last) = match u.int_in_range(0..=3)? {
        0..=1 => (1, u64::MAX),
        2 => (2, u.int_in_range(1..=30)?),
        _ => (u64::MAX - u.int_in_range(0..=20)?, u64::MAX),
    };
    let token = |value| Token::new(value).expect("not 0");
    let schedule = if u.arbitrary()? { Schedule::Punctual } else { Schedule::Lazy };
    let mut steps = Vec::new();
    // The naive table uses linear searches, so the run time is quadratic in the number of steps.
    while !u.is_empty() && steps.len() < 300 {
        steps.push(step(u)?);
    }
    run::run(limits, TokenRange { next: token(next), last: token(last) }, &steps, schedule);
    Ok(())
}

fn step(u: &mut Unstructured<'_>) -> Result<Step> {
    let key = |u: &mut Unstructured<'_>| u.choose_index(KEYS.len());
    Ok(match u.int_in_range(0..=31)? {
        0..=11 => Step::Acquire {
            connection: u.int_in_range(0..=3)?,
            wait: u
                .choose(&[Some(0), Some(0), Some(10), Some(19), Some(30), None])?
                .map(|tenths| millis(100 * tenths)),
            lease: *u.choose(&[1, 2, 3, 65_535])?,
            target: match u.int_in_range(0..=7)? {
                0..=3 => Target::Key(key(u)?),
                4..=6 => Target::Keys(u.int_in_range(1..=15)?),
                _ => Target::Once { key: key(u)?, owner: u.int_in_range(0..=2)? },
            },
        },
        12 => Step::Refuse,
        13..=15 => Step::Release { key: key(u)? },
        16 => Step::ReleaseSome { key: key(u)?, keys: u.int_in_range(0..=15)? },
        17..=18 => Step::ReleaseAny { token: u.arbitrary::<u8>()?.into(), key: key(u)? },
        19 => Step::ReleaseUnissued { token: *u.choose(&[0, 1 << 40])?, key: key(u)? },
        20 => Step::Disconnect { connection: u.int_in_range(0..=3)? },
        21..=23 => Step::Answered,
        24..=25 => Step::HandleTimeout,
        26..=27 => Step::Pass { millis: u.int_in_range(0..=5000)? },
        28..=29 => Step::PassToDeadline { nanos: u.int_in_range(-1..=1)? },
        30 => Step::GoBack,
        _ => Step::ExtendTokens { by: u.int_in_range(1..=4)? },
    })
}
