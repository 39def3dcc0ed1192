//! Converts server state to the admin API's JSON types.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ticketing_host::calendar::utc;
use ticketing_host::server::{KeyView, Overview, Selection, ServerAdmin, Via};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::label::Label;
use ticketing_proto::lock::{GateUsage, HoldView, WaiterView};
use ticketing_proto::sharing::{Holder, Limit};

use super::cluster::{NodeView, readiness};
use super::schema::{
    Gate, KeyDetails, Lock, LockDetails, ReservedKey, Sharing, Status, Totals, Usage, Waiter,
};

pub(super) fn names(keys: &[Key]) -> Vec<String> {
    keys.iter().map(|key| key.as_str().to_owned()).collect()
}

pub(super) fn lock_view(server: &dyn ServerAdmin, hold: &HoldView, label: Option<&Label>) -> Lock {
    Lock {
        key: hold.key.as_str().to_owned(),
        token: hold.token.value(),
        others: names(&hold.others),
        held_since: timestamp_before(hold.held_for),
        held_seconds: seconds(hold.held_for),
        lease_left_seconds: seconds(hold.lease_left),
        waiters: hold.waiters,
        oldest_wait_seconds: hold.oldest_wait.map(seconds),
        connection: hold.connection.map(ConnectionId::value),
        peer: hold.connection.and_then(|id| peer_of(server, id)),
        label: label_text(label),
        via: hold.connection.and_then(|id| via_of(server, id)),
        sharing: None,
    }
}

pub(super) fn label_text(label: Option<&Label>) -> Option<String> {
    label.filter(|label| !label.is_empty()).map(|label| label.as_str().to_owned())
}

/// Converts one of the holds of `key`.
fn shared_view(server: &dyn ServerAdmin, key: &KeyView, (hold, holder): &(HoldView, Holder)) -> Lock {
    let sharing = Sharing {
        slot: holder.slot,
        limit: holder.limit.get(),
        renews: holder.renews,
        holder_count: key.holder_count,
        blocks_queue: key.is_blocked_by(holder),
        has_more: false,
    };
    Lock { sharing: Some(sharing), ..lock_view(server, hold, Some(&holder.label)) }
}

/// Converts the first `at_most` selected holds of `key`, and marks the last one if more were selected.
pub(super) fn holds(server: &dyn ServerAdmin, key: &KeyView, at_most: usize) -> Vec<Lock> {
    let mut holds: Vec<_> = key.holds.iter().take(at_most).map(|it| shared_view(server, key, it)).collect();
    if let Some(sharing) = holds.last_mut().and_then(|last| last.sharing.as_mut()) {
        sharing.has_more = key.holds.len() > at_most;
    }
    holds
}

/// Returns the selected holds and waiters of `key`, or `None` if it has neither.
pub(super) fn details(server: &dyn ServerAdmin, key: KeyRef<'_>, selection: Selection) -> Option<KeyDetails> {
    let found = server.describe(key, Selection { holds: selection.holds + 1, ..selection })?;
    let queue: Vec<_> = (found.waiters.iter())
        .map(|((waiter, label), limit)| waiter_view(server, waiter, label.as_ref(), *limit))
        .collect();
    let Some(oldest) = &found.oldest else {
        return Some(KeyDetails::Reserved(ReservedKey {
            key: key.as_str().to_owned(),
            waiters: found.waiting,
            oldest_wait_seconds: queue.first().map(|first| first.waited_seconds),
            needs: names(&found.needs),
            queue,
        }));
    };
    let is_shared = found.holder_count > 1;
    let has_page = is_shared || selection.after > 0;
    Some(KeyDetails::Held(Box::new(LockDetails {
        lock: shared_view(server, &found, oldest),
        holders: if has_page { holds(server, &found, selection.holds) } else { Vec::new() },
        blocker: found.blocker.as_ref().filter(|_| is_shared).map(|hold| shared_view(server, &found, hold)),
        queue,
    })))
}

fn waiter_view(server: &dyn ServerAdmin, waiter: &WaiterView, label: Option<&Label>, limit: Limit) -> Waiter {
    Waiter {
        connection: waiter.connection.value(),
        peer: peer_of(server, waiter.connection),
        waiting_since: timestamp_before(waiter.waited),
        waited_seconds: seconds(waiter.waited),
        wait_left_seconds: waiter.wait_left.map(seconds),
        lease_seconds: waiter.lease.secs(),
        label: label_text(label),
        via: via_of(server, waiter.connection),
        requested_limit: (!limit.is_exclusive()).then_some(limit.get()),
    }
}

pub(super) fn usage(overview: &Overview) -> Usage {
    let gate = |usage: GateUsage| {
        let GateUsage { used, limit, is_closed } = usage;
        Gate { used, limit, is_closed }
    };
    Usage {
        keys: gate(overview.usage.keys),
        waiters: gate(overview.usage.waiters),
        acquires: gate(overview.usage.acquires),
        oldest_wait_seconds: overview.oldest_wait.map(seconds),
        totals: totals(overview),
        recent: None,
    }
}

fn totals(Overview { statistics: stats, .. }: &Overview) -> Totals {
    Totals {
        granted_at_once: stats.granted_at_once,
        granted_after_wait: stats.granted_waiters,
        timed_out: stats.timed_out,
        busy: stats.busy,
        released: stats.released,
        expired: stats.expired,
        broken: stats.broken,
        wait_seconds: stats.waits.sum(),
    }
}

pub(super) fn status(overview: &Overview, node: Option<NodeView>, certificate_end: Option<u64>) -> Status {
    let Usage { keys, waiters, acquires, oldest_wait_seconds, totals, .. } = usage(overview);
    let (is_ready, reason) = readiness(overview, node.as_ref());
    Status {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        is_ready,
        reason,
        keys,
        waiters,
        acquires,
        oldest_wait_seconds,
        connections: overview.connections as u64,
        unauthenticated: overview.unauthenticated as u64,
        last_token: overview.last_token,
        certificate_end: certificate_end.map(utc),
        node: node.map(|node| node.status),
        totals,
        diagnostics: Vec::new(),
        is_joint: None,
        knows_locks: None,
        leader_totals: None,
        files: None,
        storage_faults: Vec::new(),
        is_read_only: None,
    }
}

pub(super) fn peer_of(server: &dyn ServerAdmin, id: ConnectionId) -> Option<String> {
    server.addresses().of(id).map(|address| address.to_string())
}

fn via_of(server: &dyn ServerAdmin, id: ConnectionId) -> Option<String> {
    let name = match server.addresses().via(id)? {
        Via::Gateway => "http",
        Via::Follower => "follower",
        _ => return None,
    };
    Some(name.to_owned())
}

/// Converts a duration to seconds with millisecond precision.
pub(super) fn seconds(span: Duration) -> f64 {
    span.as_millis() as f64 / 1e3
}

fn timestamp_before(span: Duration) -> String {
    let then = SystemTime::now().checked_sub(span).unwrap_or(UNIX_EPOCH);
    utc(then.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}
