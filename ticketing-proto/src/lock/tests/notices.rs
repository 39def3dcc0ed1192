//! Lock events.

use super::*;
use crate::lock::{Event, Notice};

#[test]
fn each_acquire_grant_release_expiry_and_time_out_is_told_in_its_order() {
    let mut scene = Scene::new();
    scene.take(99, "unseen");
    scene.table.watch(true);
    let (secs, lease) = (Duration::from_secs, |secs| LeaseSecs::new(secs).expect("a lease"));
    let first = scene.take(9, "k");
    let impatient = scene.queue(1, 5, "k");
    let patient = scene.queue(99, 5, "k");
    scene.pass(secs(2));
    scene.release(7, "k");
    scene.release(first, "k");
    // A hold without waiters has no timer, so the sweep expires it.
    scene.pass(secs(10));
    assert_eq!(scene.ask(0, 5, "unseen"), Reply::TimedOut);

    let told = |connection: u64, event| (Some(ConnectionId::new(connection)), event);
    let events: Vec<_> = scene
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
    scene.table.watch(false);
    scene.take(5, "k");
    assert_eq!(scene.table.take_notices(), []);
}
