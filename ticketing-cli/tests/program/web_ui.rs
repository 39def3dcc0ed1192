//! The web UI's HTTP responses. `tests/page.py` tests the UI in a browser.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use crate::operate::AdminServer;
use crate::support::{Evidence, TEST_TIMEOUT, Wire};

/// Sends a GET request with extra header `fields`. Returns the response head and a reader for the body.
fn ask(fixture: &AdminServer, path: &str, fields: &str) -> (String, BufReader<TcpStream>) {
    let mut stream = TcpStream::connect(&fixture.admin).expect("it listens");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("TCP");
    // HTTP/1.0 avoids chunked encoding.
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {}\r\n{fields}\r\n", fixture.admin).expect("sent");
    let (mut head, mut answer) = (String::new(), BufReader::new(stream));
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(answer.read_line(&mut head).expect("an answer"), 0, "{head}");
    }
    (head, answer)
}

#[test]
fn the_web_ui_needs_no_token_and_has_a_strict_csp() {
    let evidence = Evidence::new();
    let token = evidence.write("token", "a token for operators");
    let fixture = AdminServer::with(evidence, &["--admin-token-file", &token]);
    let mut files = vec!["/".to_owned()];
    while let Some(file) = files.pop() {
        let (head, mut answer) = ask(&fixture, &file, "Sec-Fetch-Site: cross-site\r\n");
        let mut text = String::new();
        answer.read_to_string(&mut text).expect("the file");
        assert!(head.starts_with("HTTP/1.0 200"), "{file}: {head}");
        let policy = head.lines().find_map(|line| line.strip_prefix("content-security-policy: "));
        let policy = policy.unwrap_or_else(|| panic!("{file} has no policy: {head}"));
        let rules: Vec<&str> = policy.split("; ").collect();
        for rule in ["default-src 'none'", "script-src 'self'", "style-src 'self'", "frame-ancestors 'none'"]
        {
            assert!(rules.contains(&rule), "{file}: {policy}");
        }
        assert!(!policy.contains("unsafe") && head.contains("x-content-type-options: nosniff"), "{head}");
        assert!(!text.contains("https://") && !text.contains("//cdn"), "{file} names another place");
        if file == "/" {
            let named = text.split(['"']).filter(|part| part.ends_with(".js") || part.ends_with(".css"));
            files.extend(named.map(|name| format!("/{name}")));
            assert_eq!(files.len(), 2, "{files:?}");
        }
    }
}

#[test]
fn events_require_the_token_and_carry_full_snapshots() {
    let evidence = Evidence::new();
    let token = evidence.write("token", "a token for operators");
    let fixture = AdminServer::with(evidence, &["--admin-token-file", &token]);
    let (mut holder, mut waiter) = (fixture.wire(), fixture.wire());
    holder.acquire(0, 100, 1, "k");
    holder.acquired("k");
    waiter.acquire(100, 9, 1, "k");

    for wrong in ["", "Authorization: Bearer another token\r\n"] {
        assert!(ask(&fixture, "/api/events", wrong).0.starts_with("HTTP/1.0 401"), "{wrong}");
    }
    let right = "Authorization: Bearer a token for operators\r\n";
    let (head, events) = ask(&fixture, "/api/events", right);
    assert!(head.starts_with("HTTP/1.0 200") && head.contains("content-type: text/event-stream"), "{head}");
    let mut lines = events.lines().map(|line| line.expect("more events"));
    let queued = (0..100).find_map(|_| {
        let data = lines.next().expect("a line");
        let event: Value = serde_json::from_str(data.strip_prefix("data: ").expect("a field")).expect("JSON");
        assert_eq!(lines.next().as_deref(), Some(""), "an event ends with an empty line");
        assert_eq!(event["keys"]["used"], 1);
        event["queues"].get(0).cloned()
    });
    let queued = queued.expect("it waits");
    let address = waiter.peer.stream.local_addr().expect("TCP").to_string();
    assert_eq!((&queued["key"], &queued["queue"][0]["peer"]), (&Value::from("k"), &Value::from(address)));
}

#[test]
fn locks_are_paged_in_the_order_of_their_keys() {
    let fixture = AdminServer::start(&[]);
    let mut holder: Wire = fixture.wire();
    // More locks than the admin API scans in one batch, acquired in reverse key order.
    let locks = 2500;
    for owner in (0..locks).rev() {
        let key = format!("k{owner:04}");
        holder.acquire(0, 250, owner + 1, &key);
        holder.acquired(&key);
    }
    let page = |query: &str| {
        let found = fixture.json(&format!("/api/locks?order=key&limit=2{query}"));
        let keys: Vec<String> = found["locks"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|lock| lock["key"].as_str().unwrap_or_default().to_owned())
            .collect();
        (keys.join(" "), found["before"].as_u64(), found["behind"].as_u64())
    };
    assert_eq!(page(""), ("k0000 k0001".to_owned(), Some(0), Some(locks - 2)));
    assert_eq!(page("&after=k0001"), ("k0002 k0003".to_owned(), Some(2), Some(locks - 4)));
    assert_eq!(page("&prefix=k01&after=k0198"), ("k0199".to_owned(), Some(99), Some(0)));
    assert_eq!(fixture.get("/api/locks?order=age&after=k0001").0, 400);
}
