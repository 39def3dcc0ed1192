//! Waiters whose process is frozen or whose host is dead (`XF-5`, `TR-11`).

use std::thread;
use std::time::{Duration, Instant};

use socket2::{SockFilter, SockRef};
use ticketing_test_support::messages::acquire;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{Received, TEST_TIMEOUT};
use ticketing_testkit::server::Running;

use crate::extended::Client;

on_each_adapter! {
    dead_waiters_leave_and_a_quiet_base_waiter_is_granted,
}

fn dead_waiters_leave_and_a_quiet_base_waiter_is_granted(adapter: Adapter) {
    /// `BPF_RET | BPF_K` with the value 0: the socket's kernel drops every packet, like a dead host.
    const DROP_ALL: SockFilter = SockFilter::new(0x06, 0, 0, 0);

    let server = Running::start(adapter);
    let [mut holder, mut dead, mut live] = [(); 3].map(|()| server.peer());
    let token = holder.acquire(0, 250, 1, "k");
    dead.send_acquire(250, 250, 1, "k");
    dead.sentinel("queued");
    SockRef::from(&dead.stream).attach_filter(&[DROP_ALL]).unwrap();
    let mut frozen = Client::new(server.unauthenticated_peer().stream, "");
    assert_eq!(frozen.call(&acquire(1, 1, "j,k")), "queued id=1");
    live.send_acquire(250, 250, 1, "k");
    live.sentinel("queued");

    assert_eq!(frozen.reply(), "stale id=1 stamp=0");
    let start = Instant::now();
    while server.handle.usage().waiters.used > 1 {
        assert!(start.elapsed() < TEST_TIMEOUT, "the dead host's waiter was not removed");
        thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(holder.release(token, "k"), Received::released(token, "k"));
    live.granted(1, "k");
}
