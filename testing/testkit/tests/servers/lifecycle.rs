//! The server's lifecycle: binding, connection bursts, descriptor limits, token reservation and shutdown.

use std::fs;
use std::io::{self, BufRead as _, Read as _, Write as _};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

#[cfg(target_os = "linux")]
use nix::sys::resource::{Resource, setrlimit};
use socket2::{Domain, Socket, Type};
use ticketing_conformance::wire::Reply;
use ticketing_host::server::{ServerConfig, fresh_tokens};
use ticketing_proto::id::Token;
use ticketing_proto::limits::Limits;
use ticketing_proto::lock::TokenRange;
use ticketing_proto::server::Wire;
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{Peer, Received, TEST_TIMEOUT, acquire, release};
use ticketing_testkit::port::{Port, retry_until_free};
#[cfg(target_os = "linux")]
use ticketing_testkit::process::{self, Process};
use ticketing_testkit::server::{Running, config, limited};

on_each_adapter! {
    #[ignore = "needs IPv6"] ipv4_and_ipv6_can_be_bound_together_or_separately,
    a_port_can_be_reused_after_shutdown_but_not_shared,
    bind_rejects_an_invalid_configuration,
    a_fixed_port_needs_a_record_or_in_memory,
    three_thousand_concurrent_connects_are_all_served,
    #[cfg(target_os = "linux")] tcp_keepalive_starts_after_a_minute,
    shutdown_does_not_wait_for_idle_peers,
    a_second_shutdown_closes_all_connections_immediately,
    shutdown_executes_received_releases_but_not_acquires,
    grants_require_reserved_tokens,
    #[cfg(target_os = "linux")] descriptor_exhaustion_backs_off_and_keeps_existing_connections,
}

fn tokens(next: u64, last: u64) -> TokenRange {
    TokenRange { next: Token::new(next).unwrap(), last: Token::new(last).unwrap() }
}

fn a_fixed_port_needs_a_record_or_in_memory(adapter: Adapter) {
    let port = Port::reserve();
    let fixed = port.address();
    let free = SocketAddr::new(fixed.ip(), 0);
    let start = |addresses: &[SocketAddr], config| Running::on(adapter.flavours()[0], addresses, config);
    let plain = || ServerConfig::new(Secret::default(), fresh_tokens().unwrap());
    let mut with_fixed_v3 = plain();
    with_fixed_v3.listen.push((Wire::V3, fixed));
    let only_tokens = plain().with_reserve(|| Ok(Token::new(u64::MAX).unwrap()));
    for refused in
        [start(&[free, fixed], plain()), start(&[free], with_fixed_v3), start(&[fixed], only_tokens)]
    {
        let error = refused.expect_err("the server started").to_string();
        assert!(
            ["with_record", "in_memory", "ticketing-server"].iter().all(|it| error.contains(it)),
            "{error}"
        );
    }
    start(&[free], plain()).unwrap();
    start(&[fixed], plain().in_memory()).unwrap();
}

/// N11
fn ipv4_and_ipv6_can_be_bound_together_or_separately(adapter: Adapter) {
    let start = |addresses: &[SocketAddr]| Running::on(adapter.flavours()[0], addresses, config());
    let v4 = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let v6 = |port| SocketAddr::from((Ipv6Addr::LOCALHOST, port));
    let greet = |address| Peer::connect(address).challenge();
    let is_refused = |address| {
        TcpStream::connect(address).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    };

    let reserved = Port::reserve();
    let port = reserved.address().port();
    let only_v6 = start(&[(Ipv6Addr::UNSPECIFIED, port).into()]).unwrap();
    greet(v6(port));
    assert!(is_refused(v4(port)), "[::] takes IPv6 only");
    // Another server can bind the same port on IPv4.
    let only_v4 = start(&[(Ipv4Addr::UNSPECIFIED, port).into()]).unwrap();
    greet(v4(port));
    drop((only_v4, only_v6));

    let both: [SocketAddr; 2] = [(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()];
    let server = retry_until_free(|| start(&both).ok());
    assert_eq!(server.addresses, both);
    greet(v4(port));
    greet(v6(port));
    drop(server);

    let server = start(&[v6(0), v4(0)]).unwrap();
    server.addresses.iter().for_each(|&address| _ = greet(address));
    let mut localhost = TcpStream::connect(("localhost", server.addresses[1].port())).unwrap();
    localhost.write_all(b"\n").unwrap();
}

/// N10
fn a_port_can_be_reused_after_shutdown_but_not_shared(adapter: Adapter) {
    let port = Port::reserve();
    let address = port.address();
    let server = Running::on(adapter.flavours()[0], &[address], config()).unwrap();
    let mut client = server.peer();
    client.sentinel("in");
    let second = Running::on(adapter.flavours()[0], &[address], config());
    let error = second.expect_err("two servers on one port");
    assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    assert!(error.to_string().contains(&address.to_string()), "{error}");
    client.sentinel("not affected");
    // The server closes first, so its side of the connection lingers in the kernel.
    server.handle.shut_down();
    client.receive_all();
    server.join().unwrap();
    let again = retry_until_free(|| Running::on(adapter.flavours()[0], &[address], config()).ok());
    again.peer().sentinel("in");
}

fn bind_rejects_an_invalid_configuration(adapter: Adapter) {
    let start = |addresses: &[SocketAddr], config| Running::on(adapter.flavours()[0], addresses, config);
    let error = start(&[], config()).err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    let config = limited(|limits| limits.keys = 0);
    let error = start(&[(Ipv4Addr::LOCALHOST, 0).into()], config).err().unwrap();
    assert_eq!(error.to_string(), "the limit `keys` is 0; set it to at least 1");
}

/// N03
fn three_thousand_concurrent_connects_are_all_served(adapter: Adapter) {
    // Test one adapter at a time, so that only 3000 connections are open.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let server = Running::with(adapter, limited(|limits| limits.unauthenticated = 4000));
    let connect = |_| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_nonblocking(true).unwrap();
        // A non-blocking connect returns `EINPROGRESS`.
        let _ = socket.connect(&server.address().into());
        socket.set_nonblocking(false).unwrap();
        TcpStream::from(socket)
    };
    let mut clients: Vec<TcpStream> = (0..3000).map(connect).collect();
    // A server without a secret accepts any response. Sending it immediately avoids the 10 s handshake
    // timeout.
    let said = [&[b'x'; 43][..], b"\n", &release(1, "k")].concat();
    for stream in &mut clients {
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        stream.write_all(&said).unwrap();
    }
    for stream in &mut clients {
        let mut heard = [0; 51 + 11];
        stream.read_exact(&mut heard).unwrap();
        assert_eq!(heard[51], b'N');
    }
}

/// N09, `TR-1`, `TR-11`
#[cfg(target_os = "linux")]
fn tcp_keepalive_starts_after_a_minute(adapter: Adapter) {
    let server = Running::start(adapter);
    let mut client = server.peer();
    client.sentinel("in");
    let [ours, theirs] = [server.address().port(), client.stream.local_addr().unwrap().port()];
    let start = Instant::now();
    loop {
        let table = fs::read_to_string("/proc/net/tcp").unwrap();
        let mut rows = table.lines().map(|line| line.split_ascii_whitespace().collect::<Vec<_>>());
        let is_port = |field: &str, port| field.ends_with(&format!(":{port:04X}"));
        let row =
            rows.find(|row| is_port(row[1], ours) && is_port(row[2], theirs)).expect("a connected socket");
        // The active timer's kind, and its remaining time in hundredths of a second.
        let (kind, due) = row[5].split_once(':').unwrap();
        if kind == "02" {
            let due = u64::from_str_radix(due, 16).unwrap();
            // The kernel's default is two hours.
            return assert!((2000..=6000).contains(&due), "keepalive after {due} hundredths");
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "timer {kind}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// N12, `TR-8`
fn shutdown_does_not_wait_for_idle_peers(adapter: Adapter) {
    for &flavour in adapter.flavours() {
        let port = Port::reserve();
        let server = Running::on(flavour, &[port.address()], config()).unwrap();
        let mut holder = server.peer();
        holder.acquire(0, 250, 1, "k");
        let mut waiters: Vec<Peer> = (0..10).map(|_| server.peer()).collect();
        for waiter in &mut waiters {
            let asks = (1..=10).flat_map(|owner| acquire(255, 250, owner, "k"));
            waiter.send(&asks.collect::<Vec<_>>());
            waiter.sentinel("queued");
        }
        let mut quiet: Vec<Peer> = (0..100).map(|_| server.peer()).collect();
        quiet.iter_mut().for_each(|client| client.sentinel("in"));
        let mut half = server.peer();
        half.sentinel("in");
        half.send(&acquire(0, 1, 1, "k")[..5]);
        let mut unauthenticated = server.unauthenticated_peer();
        unauthenticated.challenge();

        let start = Instant::now();
        server.handle.shut_down();
        // No peer reads until the server has exited.
        server.join().unwrap();
        // The shutdown must not last until the waits and leases expire.
        assert!(start.elapsed() < TEST_TIMEOUT, "{:?}", start.elapsed());
        let final_frame = Received::error("not_active");
        for client in waiters.iter_mut().chain(&mut quiet).chain([&mut holder, &mut half]) {
            assert_eq!(client.receive(), final_frame);
            assert!(client.receive().is_end());
        }
        assert!(unauthenticated.receive().is_end(), "the server closes without a reply");
        retry_until_free(|| TcpStream::connect(port.address()).err());
    }
}

/// Writes until the server stops reading.
fn write_until_full(client: &mut Peer, bytes: &[u8]) {
    client.stream.set_write_timeout(Some(Duration::from_secs(2))).unwrap();
    let refused = client.stream.write_all(bytes).expect_err("the server stops reading");
    assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
}

/// `TR-8`
fn a_second_shutdown_closes_all_connections_immediately(adapter: Adapter) {
    let shutdowns = (0..3).map(|_| {
        let server = Running::start(adapter);
        let mut stalled = server.peer();
        stalled.acquire(0, 250, 1, "hot");
        write_until_full(&mut stalled, &acquire(0, 1, 2, "hot").repeat(1_000_000));
        let start = Instant::now();
        server.handle.shut_down();
        server.handle.shut_down();
        server.join().unwrap();
        start.elapsed()
    });
    // With only the first call, each server would spend 5 s flushing unread output.
    let total: Duration = shutdowns.sum();
    assert!(total < Duration::from_secs(15), "{total:?}");
}

/// `TR-8`
fn shutdown_executes_received_releases_but_not_acquires(adapter: Adapter) {
    let server = Running::start(adapter);
    let mut client = server.peer();
    let token = client.acquire(0, 250, 1, "k");
    client.send_acquire(255, 250, 2, "k");
    client.sentinel("queued");
    server.handle.shut_down();
    client.send(&[release(token, "k"), acquire(0, 1, 3, "other")].concat());
    let mut said = client.receive_all();
    assert!(said.pop().is_some_and(|last| last.is_end()));
    let last = [Received::error("not_active")];
    // The release races with the shutdown, but no acquire may be granted either way.
    let released = Received::released(token, "k");
    assert!(said == last || (said[0] == released && said[1..] == last), "{said:?}");
}

/// `FI-6`, `FI-8`
fn grants_require_reserved_tokens(adapter: Adapter) {
    let reserved = Arc::new(AtomicU64::new(2));
    let (last, is_full) = (Arc::clone(&reserved), Arc::new(AtomicBool::new(true)));
    let is_still_full = Arc::clone(&is_full);
    let config = ServerConfig::new(Secret::default(), tokens(1, 2)).with_reserve(move || match is_still_full
        .load(Ordering::SeqCst)
    {
        true => Err(io::Error::other("the disk is full")),
        false => Ok(Token::new(last.fetch_add(1 << 20, Ordering::SeqCst) + (1 << 20)).unwrap()),
    });
    let server = Running::with(adapter, config);
    let mut client = server.peer();
    assert_eq!(client.acquire(0, 60, 1, "a"), 1);
    assert_eq!(client.acquire(0, 60, 2, "b"), 2);
    client.send_acquire(0, 60, 3, "c");
    assert_eq!(client.receive(), Received::Reply(Reply::Busy { owner: 3, key: b"c".to_vec() }));
    is_full.store(false, Ordering::SeqCst);
    let start = Instant::now();
    let mut owner = 4;
    loop {
        client.send_acquire(0, 60, owner, "c");
        match client.receive() {
            Received::Reply(Reply::Acquired { token, .. }) => break assert_eq!(token, 3),
            _ => assert!(start.elapsed() < TEST_TIMEOUT, "no tokens are reserved"),
        }
        owner += 1;
        thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(reserved.load(Ordering::SeqCst), 2 + (1 << 20), "only one range is reserved");
}

/// `FI-8`
#[test]
fn fresh_tokens_are_derived_from_the_time() {
    let since_1970 = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let next = fresh_tokens().unwrap().next.value() >> 20;
    assert!((since_1970..since_1970 + 60).contains(&next));
    assert_ne!(fresh_tokens().unwrap().next, fresh_tokens().unwrap().next);
}

/// Runs the server for the N01 test in a child process that is limited to 64 file descriptors.
#[cfg(target_os = "linux")]
fn descriptors_child(adapter: Adapter) {
    setrlimit(Resource::RLIMIT_NOFILE, 64, 64).unwrap();
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let server = Running::with(adapter, limited(|limits: &mut Limits| limits.connections = 10_000));
    println!("\nlistening on {}", server.address());
    // Block until the parent kills this process or exits.
    assert_eq!(io::stdin().read(&mut [0]).unwrap(), 0);
}

/// N01
#[cfg(target_os = "linux")]
fn descriptor_exhaustion_backs_off_and_keeps_existing_connections(adapter: Adapter) {
    if process::child_argument().is_some() {
        return descriptors_child(adapter);
    }
    let test = "descriptor_exhaustion_backs_off_and_keeps_existing_connections";
    let mut command = process::command(module_path!(), test, adapter, "");
    command.stderr(Stdio::piped());
    let mut process = Process::start(command);
    let mut lines = process.lines();
    let address = loop {
        let line = lines.next().expect("the child prints its address").unwrap();
        if let Some(address) = line.strip_prefix("listening on ") {
            break address.parse::<SocketAddr>().unwrap();
        }
    };
    let stderr = io::BufReader::new(process.0.stderr.take().unwrap());
    let log = thread::spawn(move || stderr.lines().map_while(Result::ok).collect::<Vec<_>>());
    let start = Instant::now();

    let mut clients = vec![Peer::authenticated(address, &Secret::default())];
    clients.extend((1..200).map(|_| Peer::connect(address)));
    clients[0].sentinel("in");

    let cpu = |id| {
        let stat = fs::read_to_string(format!("/proc/{id}/schedstat")).unwrap();
        let threads = fs::read_dir(format!("/proc/{id}/task")).unwrap();
        let of_thread =
            |path: std::path::PathBuf| fs::read_to_string(path.join("schedstat")).unwrap_or(stat.clone());
        threads
            .map(|entry| of_thread(entry.unwrap().path()))
            .map(|stat| Duration::from_nanos(stat.split(' ').next().unwrap().parse().unwrap()))
            .sum::<Duration>()
    };
    let before = cpu(process.0.id());
    thread::sleep(Duration::from_secs(2));
    let used = cpu(process.0.id()) - before;
    // The server retries about twenty times. A busy loop would use the full 2 s.
    assert!(used < Duration::from_secs(1), "{used:?} of CPU in 2 s");
    clients[0].sentinel("still served");

    // Closing some connections lets the later ones be accepted.
    let mut late = clients.split_off(190);
    clients.drain(1..180);
    for client in &mut late {
        client.challenge();
    }
    clients[0].sentinel("still connected");

    drop(process);
    let tries = 10 * (start.elapsed().as_secs() as usize + 2);
    let log = log.join().unwrap();
    let complaints = log.iter().filter(|line| line.contains("cannot accept connections")).count();
    assert!((1..=tries).contains(&complaints), "{complaints} log lines for {tries} retries");
}
