//! Drives a server with arbitrary input, write results and times.

use std::time::Duration;

use arbitrary::{Result, Unstructured};
use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::Limits;
use ticketing_proto::wire::{Acquire, Release, Request};

use crate::actions::{self, Action};

/// See [`actions`].
pub fn server(data: &[u8]) {
    let mut u = Unstructured::new(data);
    let limits = Limits {
        connections: 12,
        unauthenticated: 4,
        acquires_per_connection: 20,
        keys: 4,
        waiters: 30,
        waiters_per_key: 10,
        ..Limits::default()
    };
    actions::run(limits, std::iter::from_fn(|| if u.is_empty() { None } else { action(&mut u).ok() }));
}

fn action(u: &mut Unstructured<'_>) -> Result<Action> {
    Ok(match u.int_in_range(0..=40)? {
        0..=1 => Action::Connect,
        2..=5 => Action::Login,
        6..=15 => Action::Data(usize::from(u.arbitrary::<u8>()?), requests(u)?),
        16..=17 => Action::Data(usize::from(u.arbitrary::<u8>()?), super::wire::stream(u)?),
        18 => Action::Eof(usize::from(u.arbitrary::<u8>()?)),
        19 => Action::Disconnect(usize::from(u.arbitrary::<u8>()?)),
        20..=25 => Action::Poll(usize::from(u.arbitrary::<u8>()?)),
        26..=30 => Action::Report(usize::from(u.arbitrary::<u8>()?), usize::from(u.arbitrary::<u16>()?)),
        31 => Action::Timeout,
        32..=33 => Action::Store(u.ratio(3, 4)?),
        34 => u.choose(&[Action::Restart, Action::Restrict])?.clone(),
        35..=36 => Action::Time(Duration::from_millis(u.arbitrary::<u16>()?.into())),
        37 => Action::TimeGoesBack(Duration::from_millis(u.arbitrary::<u16>()?.into())),
        38..=39 => Action::Events(usize::from(u.arbitrary::<u8>()?)),
        _ if u.ratio(1, 8)? => Action::ShutDown,
        _ => Action::Time(Duration::from_nanos(u.arbitrary()?)),
    })
}

/// Generates requests that are likely to conflict, using few keys and small tokens.
fn requests(u: &mut Unstructured<'_>) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for _ in 0..u.int_in_range(1..=8)? {
        let key = *u.choose(&["k", "l", "a-key-that-does-not-fit-in-place"])?;
        let key = KeyRef::new(key.as_bytes()).expect("a key");
        if u.ratio(2, 3)? {
            let (wait, lease, owner) = (u.arbitrary()?, u.arbitrary()?, u.arbitrary()?);
            Request::Acquire(Acquire { wait, lease, owner, key }).encode(&mut bytes);
        } else {
            let token = u.arbitrary::<u8>()?.into();
            Request::Release(Release { token, key }).encode(&mut bytes);
        }
    }
    Ok(bytes)
}
