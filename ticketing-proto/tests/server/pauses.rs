//! Process pauses and silent clients. The server reads available input and checks acknowledgements before it
//! times out a client.

use ticketing_proto::limits::READ_BUFFER_LEN;
use ticketing_proto::server::{CloseReason, ServerEvent};
use ticketing_proto::wire::Reason;

use crate::server::rig::*;

#[test]
fn fr_6_frame_completed_during_a_pause_is_executed() {
    let mut rig = Rig::new();
    let peer = rig.login();
    let bytes = acquire(0, 5, 1, "k");
    rig.send(peer, &bytes[..5]);
    rig.arrive(peer, &bytes[5..]);
    rig.pause_for(secs(11));
    assert_eq!(rig.take(peer), acquired(1, 1, "k"));
    rig.expect_quiet(peer);
}

#[test]
fn fr_6_frame_still_partial_after_a_pause_times_out() {
    for more in [&b""[..], b"\x05", b"\x05\0\0\0"] {
        let mut rig = Rig::new();
        let peer = rig.login();
        rig.send(peer, b"A\0");
        rig.arrive(peer, more);
        rig.pause_for(secs(11));
        rig.expect_close(peer, &error(Reason::BadRequest));
    }
}

#[test]
fn fr_6_frame_started_during_a_pause_gets_5_s() {
    let mut rig = Rig::new();
    let peer = rig.login();
    let bytes = release(1, "k");
    rig.send(peer, &bytes[..3]);
    rig.arrive(peer, &[&bytes[3..], &bytes[..3]].concat());
    rig.pause_for(secs(11));
    assert_eq!(rig.take(peer), not_held(1, "k"));
    rig.advance(millis(4_999));
    assert!(rig.is_open(peer));
    rig.advance(millis(1));
    rig.expect_close(peer, &error(Reason::BadRequest));
}

#[test]
fn tr_7_response_completed_during_a_pause_is_accepted() {
    let mut rig = Rig::new();
    let (good, late) = (rig.connect(), rig.connect());
    let response = rig.response(good);
    rig.arrive(good, &response);
    rig.arrive(late, &response[..43]);
    rig.pause_for(secs(11));
    rig.expect_quiet(good);
    assert_eq!(rig.socket(late).closed, Some(CloseReason::HandshakeTimedOut));
}

/// After a pause, input on one connection must not time out the others.
#[test]
fn fr_6_input_on_one_connection_does_not_time_out_another() {
    let mut rig = Rig::new();
    let (holder, waiter) = (rig.login(), rig.login());
    let request = release(9, "x");
    rig.send(holder, &acquire(0, 250, 1, "k"));
    rig.send(waiter, &acquire(60, 250, 2, "k"));
    rig.send(waiter, &request[..5]);
    rig.arrive(waiter, &request[5..]);
    rig.now = rig.now + secs(11);
    rig.send(holder, &release(1, "k"));
    assert_eq!(rig.take(waiter), acquired(2, 2, "k"));
    rig.pause_for(secs(0));
    assert_eq!(rig.take(waiter), not_held(9, "x"));
}

/// The process may also pause between the final read and `handle_overdue`.
#[test]
fn fr_6_timeout_due_after_the_final_read_is_not_applied() {
    let mut rig = Rig::new();
    let peer = rig.login();
    let bytes = release(1, "k");
    rig.send(peer, &bytes[..3]);
    rig.now = rig.now + secs(5);
    rig.server.handle_timeout(rig.now);
    assert_eq!(rig.server.poll_event(), Some(ServerEvent::Overdue(peer)));
    rig.server.handle_data(rig.now, peer, &[&bytes[3..], &bytes[..3]].concat());
    rig.now = rig.now + secs(11);
    rig.server.handle_overdue(rig.now, peer);
    rig.pump();
    assert!(rig.is_open(peer));
    rig.arrive(peer, &bytes[3..]);
    rig.pause_for(secs(0));
    assert_eq!(rig.take(peer), not_held(1, "k").repeat(2));
}

#[test]
fn tr_9_input_received_during_a_pause_is_drained_before_close() {
    let mut rig = Rig::new();
    let peer = rig.login();
    rig.send(peer, b"?");
    rig.arrive(peer, &[b'x'; 10_000]);
    rig.pause_for(secs(2));
    assert_eq!(rig.unread(peer), 0, "the close is not a reset");
}

#[test]
fn tr_8_unread_releases_are_executed_on_shutdown_but_acquires_are_not() {
    let mut rig = Rig::new();
    let peer = rig.login();
    rig.send(peer, &[acquire(0, 250, 1, "k"), acquire(0, 250, 2, "l")].concat());
    assert_eq!(rig.take(peer), [acquired(1, 1, "k"), acquired(2, 2, "l")].concat());
    // More input than fits in one read.
    let none = release(9, "x").repeat(1000);
    let requests = [release(1, "k"), acquire(0, 5, 3, "m"), none, release(2, "l"), b"R\0".to_vec()];
    rig.arrive(peer, &requests.concat());
    rig.server.shut_down(rig.now);
    rig.pump();
    let replies =
        [released(1, "k"), not_held(9, "x").repeat(1000), released(2, "l"), error(Reason::NotActive)];
    rig.expect_close(peer, &replies.concat());
    assert_eq!(rig.server.hub().usage().keys.used, 0);
    rig.expect_no_leaks();
}

/// Input from many clients can keep the server busy. A connection that it reaches after the 5 s gets one more
/// read.
#[test]
fn tr_8_shutdown_takes_at_most_6_s_despite_unread_input() {
    let mut rig = Rig::new();
    let (late, silent_client) = (rig.login(), rig.login());
    let request = release(9, "x");
    rig.arrive(late, &request.repeat(3000));
    rig.set_capacity(silent_client, 0);
    rig.server.shut_down(rig.now);
    // The server is busy with other connections.
    rig.now = rig.now + secs(5);
    rig.pump();
    rig.pause_for(secs(0));
    let replies = not_held(9, "x").repeat(READ_BUFFER_LEN / request.len());
    assert_eq!(rig.take(late), [replies, error(Reason::NotActive)].concat());
    assert_eq!(rig.socket(silent_client).closed, Some(CloseReason::NotActive));
    rig.advance(secs(1));
    assert!(rig.server.is_drained());
}

/// Creates a client that waits for 40 keys and has stopped acknowledging data.
fn silent_waiter() -> (Rig, Id, Id) {
    let mut rig = Rig::new();
    let (holder, silent_client) = (rig.login(), rig.login());
    for number in 1..=40 {
        rig.send(holder, &acquire(0, 250, number, &format!("key-{number}")));
        rig.send(silent_client, &acquire(250, 250, 100 + number, &format!("key-{number}")));
    }
    rig.take(holder);
    // Acknowledge everything sent so far, and nothing later.
    rig.acknowledge(silent_client, rig.socket(silent_client).taken);
    rig.send(silent_client, &release(9, "x"));
    rig.take(silent_client);
    (rig, holder, silent_client)
}

fn release_all(rig: &mut Rig, holder: Id) {
    for number in 1..=40 {
        rig.send(holder, &release(number, &format!("key-{number}")));
    }
}

#[test]
fn ad_6_grants_to_a_silent_client_are_revoked_on_close() {
    let (mut rig, holder, silent_client) = silent_waiter();
    rig.advance(secs(2));
    let begun = rig.now;
    release_all(&mut rig, holder);
    assert_eq!(rig.take(silent_client), b"", "output is paused despite free capacity");
    assert_eq!(rig.server.hub().usage().keys.used, 40);
    rig.advance(secs(60));
    assert_eq!(rig.socket(silent_client).closed, Some(CloseReason::WriteStalled));
    assert_eq!(rig.socket(silent_client).closed_at, Some(begun + secs(10)));
    assert_eq!(rig.server.hub().usage().keys.used, 0);
    rig.expect_no_leaks();
}

/// The silence must be measured correctly at any interval between replies.
#[test]
fn ad_6_output_pauses_after_2_s_of_silence() {
    for pause in [10, 100, 400, 700, 1300, 1900, 5000] {
        for acknowledged_at in [0, 50, 450, 900] {
            let mut rig = Rig::new();
            let (peer, start) = (rig.login(), START + millis(acknowledged_at));
            rig.acknowledge(peer, rig.socket(peer).taken);
            let mut latest = START;
            while rig.now < START + secs(20) {
                let before = rig.socket(peer).taken;
                rig.send(peer, &release(9, "x"));
                if rig.socket(peer).taken > before {
                    latest = rig.now;
                }
                if rig.now <= start {
                    // Acknowledge all but one byte.
                    rig.acknowledge(peer, rig.socket(peer).taken - 1);
                }
                rig.advance(millis(pause));
            }
            assert!(latest <= start.max(START) + secs(2), "{pause} {acknowledged_at}: {latest:?}");
        }
    }
}

#[test]
fn ad_6_output_resumes_on_acknowledgement() {
    let (mut rig, holder, silent_client) = silent_waiter();
    rig.advance(secs(3));
    release_all(&mut rig, holder);
    rig.advance(secs(9));
    rig.acknowledge(silent_client, rig.socket(silent_client).taken);
    rig.advance(millis(250));
    assert_eq!(
        rig.take(silent_client).len(),
        (1..=40).map(|number| acquired(1, 1, &format!("key-{number}")).len()).sum()
    );
    // Acknowledge all further data.
    rig.acknowledge(silent_client, usize::MAX);
    rig.advance(secs(60));
    rig.expect_quiet(silent_client);
    assert_eq!(rig.server.hub().usage().keys.used, 40);
}

/// The server also checks acknowledgements on its timer, without new output.
#[test]
fn ad_6_slowly_acknowledging_client_is_not_silent() {
    let (mut rig, holder, slow) = silent_waiter();
    let before = rig.socket(slow).taken;
    rig.set_capacity(slow, 400);
    release_all(&mut rig, holder);
    for acknowledged in 1..=20 {
        rig.acknowledge(slow, before + acknowledged);
        rig.advance(millis(400));
        assert!(rig.server.poll_transmit(slow, &mut Vec::new()), "byte {acknowledged}");
        rig.server.handle_transmitted(rig.now, slow, 0);
    }
}

/// After a pause, the server cannot tell when the acknowledgement arrived, so it must not close the
/// connection.
#[test]
fn ad_6_acknowledgement_during_a_pause_prevents_close() {
    let (mut rig, holder, silent_client) = silent_waiter();
    rig.advance(secs(3));
    release_all(&mut rig, holder);
    rig.acknowledge(silent_client, rig.socket(silent_client).taken - 1);
    rig.pause_for(secs(11));
    assert!(rig.is_open(silent_client));
    rig.acknowledge(silent_client, usize::MAX);
    rig.advance(secs(1));
    assert_ne!(rig.take(silent_client), b"");
}
