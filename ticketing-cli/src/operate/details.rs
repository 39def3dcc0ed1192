//! Renders one key for `locks show` and `locks break`.

use ticketing_program::admin::{Lock, LockDetails, ReservedKey, Waiter};
use ticketing_program::{Escaped, EscapedKey};

use super::table::peer;
use crate::display::{limit_name, span};

/// Renders a held key with `holds`, which are some or all of its holds.
pub(super) fn held(found: &LockDetails, holds: &[Lock]) -> String {
    let Lock { key, waiters, .. } = &found.lock;
    let count = found.lock.sharing.as_ref().map_or(1, |sharing| sharing.holder_count);
    let (holders, gap) =
        if count > 1 { (format!("  holders  {count}\n\n"), "\n") } else { Default::default() };
    let holds: String = holds.iter().map(|one| hold(one) + gap).collect();
    format!("{}\n{holders}{holds}{}", EscapedKey(key), queue(*waiters, &found.queue))
}

pub(super) fn reserved(ReservedKey { key, waiters, needs, queue: first, .. }: &ReservedKey) -> String {
    let need = |other: &String| format!("  needs    {} (for the first waiter)\n", EscapedKey(other));
    format!("{}\n{}{}", EscapedKey(key), needs.iter().map(need).collect::<String>(), queue(*waiters, first))
}

fn hold(lock: &Lock) -> String {
    let Lock {
        token,
        others,
        held_since,
        held_seconds,
        lease_left_seconds,
        connection,
        label,
        via,
        sharing,
        ..
    } = lock;
    let mut lines = vec![
        format!("token    {token}"),
        format!("held     for {}, since {held_since}", span(*held_seconds)),
        format!("left     {} at most", span(*lease_left_seconds)),
        format!("by       {}", peer(lock.peer.as_deref(), via.as_deref(), *connection)),
    ];
    lines.extend(label.as_ref().map(|label| format!("label    {}", Escaped(label))));
    lines.extend(others.iter().map(|other| format!("with     {} (released together)", EscapedKey(other))));
    if let Some(sharing) = sharing {
        lines.push(format!("renews   {}", if sharing.renews { "yes" } else { "not so far" }));
        if sharing.limit > 1 {
            lines.push(format!("slot     {}, limit {}", sharing.slot, limit_name(sharing.limit)));
        }
        if sharing.blocks_queue && sharing.holder_count > 1 {
            lines.push("blocks   the queue".to_owned());
        }
    }
    lines.iter().map(|line| format!("  {line}\n")).collect()
}

fn queue(waiters: u32, first: &[Waiter]) -> String {
    let mut text = format!("  waiting  {waiters}\n");
    for waiter in first {
        let Waiter { label, via, requested_limit, .. } = waiter;
        let left = waiter
            .wait_left_seconds
            .map_or_else(|| "no timeout".to_owned(), |left| format!("times out in {}", span(left)));
        let from = peer(waiter.peer.as_deref(), via.as_deref(), Some(waiter.connection));
        text += &format!("           {from} waiting for {}, {left}", span(waiter.waited_seconds));
        text.extend(requested_limit.map(|limit| format!(", limit {}", limit_name(limit))));
        text.extend(label.as_ref().map(|label| format!(": {}", Escaped(label))));
        text.push('\n');
    }
    text
}
