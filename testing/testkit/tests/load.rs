//! Fairness of a single-threaded server when some connections flood it or stop reading. This is a separate
//! test binary because it saturates the CPU.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{Peer, TEST_TIMEOUT, acquire, release};
use ticketing_testkit::server::Running;

on_each_adapter! {
    flooding_connections_do_not_starve_others,
    non_reading_connections_do_not_delay_others,
    saturated_connections_do_not_stall,
}

/// A connection that repeatedly writes the same bytes and discards the replies.
struct Flood {
    is_over: Arc<AtomicBool>,
    /// The number of completed writes.
    written: Arc<AtomicUsize>,
    threads: [JoinHandle<()>; 2],
}

impl Flood {
    fn start(server: &Running, bytes: Vec<u8>) -> Self {
        let mut client = server.peer();
        client.sentinel("in");
        let (mut reader, mut writer) = (client.stream.try_clone().unwrap(), client.stream);
        let (is_over, written) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let (should_stop, count) = (Arc::clone(&is_over), Arc::clone(&written));
        let write = move || {
            while !should_stop.load(Ordering::Relaxed) {
                writer.write_all(&bytes).unwrap();
                count.fetch_add(1, Ordering::Relaxed);
            }
            writer.shutdown(Shutdown::Both).unwrap();
        };
        let read = move || {
            let mut space = vec![0; 64 * 1024];
            while reader.read(&mut space).is_ok_and(|len| len > 0) {}
        };
        Self { is_over, written, threads: [thread::spawn(write), thread::spawn(read)] }
    }

    fn end(self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
    }
}

/// R03, L18, EX-2
fn flooding_connections_do_not_starve_others(adapter: Adapter) {
    let server = Running::start(adapter);
    let frames = (1..=2000).flat_map(|owner| acquire(0, 1, owner, "hot")).collect();
    let floods = [vec![b'\n'; 64 * 1024], frames].map(|bytes| Flood::start(&server, bytes));
    let written = || floods.each_ref().map(|one| one.written.load(Ordering::Relaxed));

    // A starved connection would never get its reply.
    let (mut holder, mut waiter, mut quiet) = (server.peer(), server.peer(), server.peer());
    let before = written();
    for round in 1..=2 {
        holder.acquire(0, 1, round, "lease");
        waiter.send_acquire(60, 60, round, "lease");
        for _ in 0..50 {
            quiet.sentinel("meanwhile");
        }
        let token = waiter.granted(round, "lease");
        waiter.release(token, "lease");
    }
    let start = Instant::now();
    while before.iter().zip(written()).any(|(before, after)| *before == after) {
        assert!(start.elapsed() < TEST_TIMEOUT, "{before:?} {:?}", written());
        thread::sleep(Duration::from_millis(10));
    }
    floods.into_iter().for_each(Flood::end);
}

/// R01
fn non_reading_connections_do_not_delay_others(adapter: Adapter) {
    let server = Running::start(adapter);
    let mut holder = server.peer();
    holder.acquire(0, 250, 1, "hot");
    let frames = acquire(0, 1, 1, "hot").repeat(10_000);
    let stalled: Vec<Peer> = (0..50).map(|_| server.peer()).collect();
    for client in &stalled {
        client.stream.set_nonblocking(true).unwrap();
        while (&client.stream).write_all(&frames).is_ok() {}
    }
    let mut good = server.peer();
    for _ in 0..200 {
        good.sentinel("in");
    }
}

/// N17: many connections keep making progress while both directions are full.
fn saturated_connections_do_not_stall(adapter: Adapter) {
    const CONNECTIONS: usize = 50;
    const ENOUGH: usize = 200_000;
    let server = Running::start(adapter);
    // The number of connections that have read `ENOUGH`. All continue until every one has.
    let satisfied = AtomicUsize::new(0);
    let clients: Vec<Peer> = (0..CONNECTIONS).map(|_| server.peer()).collect();
    thread::scope(|scope| {
        let satisfied = &satisfied;
        for mut client in clients {
            client.sentinel("in");
            let (mut reader, mut writer) = (client.stream.try_clone().unwrap(), client.stream);
            scope.spawn(move || {
                let frames = release(1, "saturated").repeat(100);
                // The write fails once the reader shuts the socket down.
                while writer.write_all(&frames).is_ok() {}
            });
            scope.spawn(move || {
                let mut space = vec![0; 16 * 1024];
                let mut read = 0;
                while satisfied.load(Ordering::Relaxed) < CONNECTIONS {
                    let len = reader.read(&mut space).expect("input before the timeout");
                    assert_ne!(len, 0);
                    if (ENOUGH - len..ENOUGH).contains(&read) {
                        satisfied.fetch_add(1, Ordering::Relaxed);
                    }
                    read += len;
                }
                reader.shutdown(Shutdown::Both).unwrap();
            });
        }
    });
}
