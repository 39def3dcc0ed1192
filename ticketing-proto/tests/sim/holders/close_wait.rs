//! How long a close waits for a ticket that is never released, while the standby renews it.

use std::time::Duration;

use ticketing_proto::client::LockOptions;
use ticketing_proto::client::internal::CLOSE_TIMEOUT;
use ticketing_proto::time::Instant;

use super::adapter::Adapter;
use super::plan::Plan;
use super::{TICK, start_server, tick_server};

/// Returns how long the close has taken, and how long the ticket has stayed valid during it.
fn close_with_ticket(lease: Duration, has_guard: bool) -> (Duration, Duration) {
    let plan = Plan {
        lease,
        grace: Duration::ZERO,
        paces: Vec::new(),
        outages: Vec::new(),
        break_at: None,
        close_at: Instant::ORIGIN + Duration::from_secs(3),
        is_shutdown: false,
        has_standby: true,
        is_standalone: true,
    };
    let mut now = Instant::ORIGIN;
    let mut server = start_server(now, &plan);
    let mut adapter = Adapter::new(&plan);
    let options = LockOptions::renewing().lease(lease).wait(lease);
    let acquire = adapter.broker.acquire_with(now, &["k"], &options).unwrap();
    let mut ticket = None;
    while !adapter.is_driver_stopped {
        now = now + TICK;
        tick_server(now, &mut server);
        adapter.tick(now, &plan, &mut server);
        if let Some(issued) = adapter.broker.claim_issued(now, acquire) {
            let issued = issued.unwrap();
            let id = *ticket.insert((issued.grant.token, acquire.owner()));
            adapter.holds.insert(now, id, &issued, None);
            if has_guard {
                adapter.holds.add_guard(id);
            }
        }
    }
    assert_eq!(adapter.held_keys, Some(["k".into()].into()));
    let hold = adapter.holds.get(ticket.unwrap()).unwrap();
    (now.saturating_since(plan.close_at), hold.expires_at().saturating_since(plan.close_at))
}

#[test]
fn a_close_waits_for_a_bare_ticket_only_while_it_is_valid() {
    for lease in (1..=10).map(Duration::from_secs) {
        let (waited, validity) = close_with_ticket(lease, false);
        let expected = validity.min(CLOSE_TIMEOUT);
        assert!((expected..=expected + TICK).contains(&waited), "{lease:?}: {waited:?} for {validity:?}");
    }
}

#[test]
fn a_close_waits_its_whole_time_for_a_guard() {
    let (waited, _) = close_with_ticket(Duration::from_secs(2), true);
    assert_eq!(waited, CLOSE_TIMEOUT);
}
