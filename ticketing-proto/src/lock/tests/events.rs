//! Lock events.

use super::*;
use crate::lock::{Event, Notice};

#[test]
fn events_are_reported_in_order() {
    let mut fixture = Fixture::new();
    fixture.take(99, "unseen");
    fixture.table.watch(true);
    let (secs, lease) = (Duration::from_secs, |secs| LeaseSecs::new(secs).expect("a lease"));
    let first = fixture.take(9, "k");
    let impatient = fixture.queue(1, 5, "k");
    let patient = fixture.queue(99, 5, "k");
    fixture.pass(secs(2));
    fixture.release(7, "k");
    fixture.release(first, "k");
    // A hold without waiters has no timer, so the sweep expires it.
    fixture.pass(secs(10));
    assert_eq!(fixture.acquire(0, 5, "unseen"), Reply::TimedOut);

    let told = |connection: u64, event| (Some(ConnectionId::new(connection)), event);
    let events: Vec<_> = fixture
        .table
        .take_notices()
        .into_iter()
        .map(|Notice { connection, event, .. }| (connection, event))
        .collect();
    let granted = |value, secs, waited| Event::Granted { token: token(value), lease: lease(secs), waited };
    let expected = [
        told(2, granted(2, 9, Duration::ZERO)),
        told(impatient, Event::Queued { wait: Some(secs(1)) }),
        told(patient, Event::Queued { wait: Some(secs(99)) }),
        told(impatient, Event::TimedOut { waited: secs(1) }),
        told(0, Event::NotHeld { token: 7 }),
        told(0, Event::Released { token: 2, held: secs(2) }),
        told(patient, granted(3, 5, secs(2))),
        (None, Event::Expired { token: token(3), held: secs(5) }),
        told(4 + 1, Event::TimedOut { waited: Duration::ZERO }),
    ];
    assert_eq!(events, expected);
    fixture.table.watch(false);
    fixture.take(5, "k");
    assert_eq!(fixture.table.take_notices(), []);
}
