//! `ticketing bench` against a real server and against faulty ones.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Output, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use ticketing_proto::id::Token;
use ticketing_proto::wire::{Decoder, FromClient, Reply, Request};
use ticketing_testkit::port::Port;

use crate::support::{Evidence, Running, Server, Wire, eventually, stderr, stdout, ticketing};

fn bench(address: &str, arguments: &[&str]) -> Output {
    ticketing("bench").args(["--server", address]).args(arguments).output().expect("the program starts")
}

fn report(output: &Output) -> Value {
    serde_json::from_str(&stdout(output)).expect("JSON")
}

/// Starts a faulty server that grants every acquire, with tokens from `next`.
fn faulty_server(next: impl FnMut() -> u64 + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let next = Arc::new(Mutex::new(next));
    thread::spawn(move || {
        for stream in listener.incoming() {
            let next = Arc::clone(&next);
            thread::spawn(move || serve(stream.expect("a peer"), || next.lock().expect("no panic")()));
        }
    });
    address
}

fn serve(mut stream: TcpStream, next: impl Fn() -> u64) -> Option<()> {
    stream.write_all(format!("sha256 {}\n", "n".repeat(43)).as_bytes()).ok()?;
    stream.read_exact(&mut [0; 44]).ok()?;
    let (mut decoder, mut buffer, mut output) = (Decoder::<FromClient>::new(), [0; 4096], Vec::new());
    loop {
        let len = stream.read(&mut buffer).ok().filter(|&len| len > 0)?;
        let mut input = &buffer[..len];
        while let Some(frame) = decoder.next(&mut input).expect("frames") {
            let reply = match Request::parse(frame).expect("a request") {
                Request::Acquire(asked) => Reply::Acquired {
                    token: Token::new(next()).expect("not 0"),
                    owner: asked.owner,
                    key: asked.key,
                },
                Request::Release(asked) => Reply::Released { token: asked.token, key: asked.key },
            };
            reply.encode(&mut output);
        }
        stream.write_all(&output).ok()?;
        output.clear();
    }
}

fn rising(from: u64) -> impl FnMut() -> u64 {
    let mut tokens = from..;
    move || tokens.next().expect("enough")
}

#[test]
fn a_correct_server_passes_under_contention() {
    let server = Server::start();
    let evidence = Evidence::new();
    let plot = evidence.text("plot.svg");
    let output = bench(
        &server.address(),
        &["-d", "3", "--keys", "2", "--contention", "30", "--hold", "0.001", "--json", "--plot", &plot],
    );
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let report = report(&output);
    let operations = report["operations"].as_u64().expect("a number");
    assert!(operations > 0 && report["violation"].is_null(), "{report}");
    assert!(report["acquire"]["p50"].as_u64() <= report["acquire"]["max"].as_u64(), "{report}");
    assert!(report["acquire"]["p50"].as_u64() >= Some(1_000_000), "they wait for each other: {report}");
    let counted: u64 = report["each_second"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|one| one["operations"].as_u64())
        .sum();
    assert_eq!(counted, operations);
    assert!(stderr(&output).contains(" operations/s, acquire p50 "), "{}", stderr(&output));
    let svg = evidence.read("plot.svg");
    assert!(svg.starts_with("<svg") && svg.contains("operations") && svg.trim_end().ends_with("</svg>"));
}

#[test]
fn a_double_hold_is_detected() {
    let output =
        bench(&faulty_server(rising(40)), &["-d", "60", "-c", "2", "-W", "1", "--keys", "1", "--hold", "5"]);
    assert_eq!(output.status.code(), Some(81));
    let text = stderr(&output);
    assert!(text.contains("VIOLATION: bench-") && text.contains("-0 had two holders"), "{text}");
    assert!(text.contains("token 40 (granted") && text.contains("token 41 (granted"), "{text}");
}

#[test]
fn a_repeated_token_is_detected() {
    let output = bench(&faulty_server(|| 7), &["-d", "60", "--json"]);
    assert_eq!(output.status.code(), Some(81));
    assert!(stderr(&output).contains("VIOLATION: token 7 was granted twice"), "{}", stderr(&output));
    let violation = &report(&output)["violation"];
    assert_eq!(violation["fault"], "token_repeated");
    for grant in violation["grants"].as_array().expect("two") {
        assert_eq!(grant["token"], 7);
        assert!(grant["key"].as_str().is_some_and(|key| key.starts_with("bench-")) && grant["at"].is_f64());
    }
}

#[test]
fn a_decreasing_token_is_detected() {
    let mut next = 1_000_000;
    let falling = move || {
        next -= 1;
        next
    };
    let output = bench(&faulty_server(falling), &["-d", "60", "-c", "1", "-W", "1"]);
    assert_eq!(output.status.code(), Some(81));
    let text = stderr(&output);
    assert!(text.contains("VIOLATION: tokens did not increase") && text.contains("999999"), "{text}");
}

/// Waits until the server has granted a lock to another client, which shows as a gap in its tokens, or until
/// `is_over` returns true.
fn wait_for_load(server: &Server, first_token: u64, mut is_over: impl FnMut() -> bool) {
    let mut watch = Wire::connect(&server.address(), b"");
    let mut asked = 0;
    eventually("a grant to bench", || {
        asked += 1;
        let key = format!("watch-{asked}");
        watch.acquire(0, 1, asked, &key);
        watch.acquired(&key).1.is_some_and(|token| token >= first_token + asked) || is_over()
    });
}

/// Runs `bench` across a restart that forgets all holds and resumes at `first_token`. Returns its exit code,
/// report and stderr. Without `arguments`, `bench` is interrupted once it gets locks again.
fn bench_across_restart(first_token: u64, arguments: &[&str]) -> (Option<i32>, Value, String) {
    let port = Port::reserve();
    let address = port.address().to_string();
    let start = |first_token: u64| Server::at(&address, &["--first-token", &first_token.to_string()]);
    let mut server = start(1_000_000);
    let mut command = ticketing("bench");
    command.args(["--server", &address, "-d", "60", "-q", "--json"]).args(arguments).stdout(Stdio::piped());
    let mut load = Running::spawn_piped(&mut command);
    wait_for_load(&server, 1_000_000, || false);
    // Shut down gracefully, so that `bench` receives its pending grants.
    server.signal(Signal::SIGTERM);
    server.child.wait().expect("it ends");
    let server = start(first_token);
    wait_for_load(&server, first_token, || load.has_ended());
    if arguments.is_empty() {
        load.signal(Signal::SIGINT);
    }
    let code = load.code();
    let mut json = String::new();
    load.0.stdout.take().expect("a pipe").read_to_string(&mut json).expect("UTF-8");
    (code, serde_json::from_str(&json).expect("JSON"), load.stderr())
}

#[test]
fn bench_survives_restarts_and_checks_the_requested_guarantees() {
    let (code, report, text) = bench_across_restart(1, &[]);
    assert_eq!(code, Some(130), "{text}");
    assert!(report["violation"].is_null(), "{report}");
    assert!(text.contains("last connection error: 127.0.0.1:"), "{text}");

    let (code, report, text) = bench_across_restart(1, &["--across-restarts", "tokens"]);
    assert_eq!(code, Some(81), "{text}");
    assert_eq!(report["violation"]["fault"], "token_not_risen");

    let hold = ["--across-restarts", "holds", "--keys", "1", "--hold", "30", "--wait", "60"];
    let (code, report, text) = bench_across_restart(2_000_000, &hold);
    assert_eq!(code, Some(81), "{text}");
    assert_eq!(report["violation"]["fault"], "held_twice");
}

#[test]
fn a_stall_delays_every_scheduled_operation_in_an_open_loop() {
    let mut tokens = rising(1);
    let stalling = move || {
        let token = tokens();
        if token == 1 {
            thread::sleep(Duration::from_secs(4));
        }
        token
    };
    let output =
        bench(&faulty_server(stalling), &["-d", "7", "-c", "1", "-W", "1", "--rate", "50", "--json", "-q"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let report = report(&output);
    // A closed loop would record one slow operation. Here, all those scheduled during the stall are slow.
    assert!(report["acquire"]["p50"].as_u64() > Some(100_000_000), "{report}");
}

#[test]
fn the_exit_code_says_why_there_was_no_load() {
    let closed = Port::reserve();
    assert_eq!(bench(&closed.address().to_string(), &[]).status.code(), Some(69));
    let node = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = node.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        // The V3 greeting of a cluster's second node (`W3-1`).
        let greeting = [b"TCKCLI3\0\0\x03\x01\x01", &[7; 16][..]].concat();
        node.incoming().for_each(|peer| drop(peer.and_then(|mut peer| peer.write_all(&greeting))));
    });
    let output = bench(&address, &["--wire", "v3", "-c", "1"]);
    assert_eq!(output.status.code(), Some(69));
    assert!(stderr(&output).contains("does not support cluster nodes"), "{}", stderr(&output));
    let evidence = Evidence::new();
    let secret = evidence.write("secret", "the right secret, 16+\n");
    let server = Server::with(&["--secret-file", &secret]);
    let output = bench(&server.address(), &["-d", "60"]);
    assert_eq!(output.status.code(), Some(77));
    assert!(stderr(&output).contains("requires a secret"), "{}", stderr(&output));
    assert_eq!(
        bench(&server.address(), &["-d", "3", "--rate", "100", "--secret-file", &secret]).status.code(),
        Some(0)
    );
    for (wrong, why) in [
        (&["-d", "0"][..], "--duration is 0 s"),
        (&["--lease", "251"], "--lease is 251 s; it must be 1 to 250 s"),
        (&["--hold", "251"], "--hold is 251 s; it must be 0 to 250 s"),
        (&["--wire", "t2", "--wait", "0"], "--wait is 0 s, which means no timeout"),
        (&["-c", "10000", "-W", "4096"], "the maximum is 1000000 operations"),
        (&["--plot", "/nonexistent/plot.svg"], "/nonexistent/plot.svg"),
    ] {
        let output = bench(&server.address(), wrong);
        assert_eq!(output.status.code(), Some(64), "{wrong:?}");
        assert!(stderr(&output).contains(why), "{}", stderr(&output));
    }
}

/// `W3-2`, `W3-4`, `W2-1`
#[test]
fn bench_supports_every_protocol() {
    let evidence = Evidence::new();
    let secret = evidence.write("secret", "one of many bytes");
    let others = ["--listen-v3", "127.0.0.1:0", "--listen-t2", "127.0.0.1:0"];
    let server = Server::with(&[&["--secret-file", &secret], &others[..]].concat());
    // A T2 server does not report a wrong secret (`W2-6`).
    for (at, wire, refused) in [(0, "extended", 77), (1, "v3", 77), (2, "t2", 75)] {
        let address = server.addresses[at].to_string();
        let load = |secret: &str| {
            let arguments = [
                "--wire",
                wire,
                "--secret-file",
                secret,
                "-d",
                "3",
                "--keys",
                "3",
                "--hold",
                "0.002",
                "--json",
            ];
            bench(&address, &arguments)
        };
        let output = load(&secret);
        assert_eq!(output.status.code(), Some(0), "{wire}: {}", stderr(&output));
        let report = report(&output);
        assert!(
            report["operations"].as_u64() > Some(0) && report["errors"] == serde_json::json!({}),
            "{report}"
        );
        let output = load(&evidence.write("another", "not what it expects"));
        assert_eq!(output.status.code(), Some(refused), "{wire}: {}", stderr(&output));
    }
}
