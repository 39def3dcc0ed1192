//! Finds and describes what keeps an acquire waiting.

use std::env;

use ticketing_program::{Escaped, EscapedKey};
use ticketing_tokio::{Blocker, Holder, Key, KeyState};

use super::request::Request;

/// Derives the blocker of a queued acquire from the states of its keys, by the rules of `SH-13`.
pub(crate) fn among(states: &[(&str, KeyState)]) -> Option<Blocker> {
    let held = states.iter().find(|(_, state)| !state.is_free());
    // The acquire itself is one of the waiters.
    let (key, state) =
        held.or_else(|| states.iter().find(|(_, state)| state.waiting > 1 && !state.needs.is_empty()))?;
    let strictest = state.holders.iter().find(|holder| holder.limit.get() == state.holder_count);
    let mut blocker = Blocker::new(Key::new(key.as_bytes()).ok()?);
    blocker.holder_count = state.holder_count;
    blocker.waiting = state.waiting.saturating_sub(1);
    blocker.reserved = state.is_free();
    blocker.holder = strictest.or(state.holders.first()).cloned();
    Some(blocker)
}

/// Describes a blocker for the status line, with the most important facts first.
pub(crate) fn summary(blocker: &Blocker, request: &Request) -> String {
    let key = match request.keys.len() {
        1 => String::new(),
        _ => format!("{} is ", EscapedKey(blocker.key.as_str())),
    };
    let waiters = match blocker.waiting {
        0 => String::new(),
        count => format!(", {count} more waiting"),
    };
    let Some(holder) = &blocker.holder else { return format!("{key}reserved for a key set{waiters}") };
    let name = match holder.label.as_str() {
        _ if is_inherited(holder) => "this job itself".to_owned(),
        "" => "another client".to_owned(),
        label => Escaped(label).to_string(),
    };
    let others = match blocker.holder_count {
        0 | 1 => String::new(),
        count => format!(" and by {} more", count - 1),
    };
    format!("{key}held by {name} for {} s{others}{waiters}", holder.age.as_secs())
}

/// Returns whether an enclosing `run` is this holder, so that the caller would wait for itself.
fn is_inherited(holder: &Holder) -> bool {
    env::var("TICKETING_FENCE").is_ok_and(|fence| fence == holder.token.to_string())
}

/// Returns a sentence for a timeout if the caller may be one of the key's holders. The server names only one of them.
pub(crate) fn own_hold(blocker: &Blocker, request: &Request) -> Option<&'static str> {
    let is_enclosed = env::var("TICKETING_KEY").is_ok_and(|key| key == blocker.key.as_str());
    let has_own_label = |holder: &Holder| request.default_label.as_deref() == Some(holder.label.as_str());
    if blocker.holder.as_ref().is_some_and(is_inherited) {
        Some("; the holder is this job itself, and locks are not reentrant")
    } else if is_enclosed && blocker.holder_count > 1 {
        Some("; one of the holders is this job itself, and locks are not reentrant")
    } else if blocker.holder.as_ref().is_some_and(has_own_label) {
        // An equal label proves nothing, because containers can share a host name and a pid.
        Some(
            "; the holder has the caller's host name and pid, so it is either another container or an earlier step of \
             this script, and locks are not reentrant",
        )
    } else {
        None
    }
}
