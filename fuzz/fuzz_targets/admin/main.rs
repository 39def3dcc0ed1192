//! The admin API's routes, the requests that followers forward, and imports.
#![no_main]

mod server;

use std::sync::Arc;

use serde_json::{Value, json};
use server::{Node, Server};
use ticketing_fuzz::{Memory, Parser, block_on, run};
use ticketing_program::admin::LockService;
use ticketing_program::admin::checkpoints::{Entry, Import};
use ticketing_program::fuzzing::serve_admin;
use ticketing_proto::lock::Checkpoints;
use ticketing_proto::wire::auth::Secret;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

const REQUEST: Memory = Memory { fixed: 1 << 20, per_byte: 128 };
const IMPORT: Memory = Memory { fixed: 16 << 10, per_byte: 256 };

const PARSERS: &[Parser] = &[
    Parser { selector: b'r', check: route, memory: REQUEST },
    Parser { selector: b'h', check: headers, memory: REQUEST },
    Parser { selector: b'f', check: forwarded, memory: REQUEST },
    Parser { selector: b'i', check: import, memory: IMPORT },
];

libfuzzer_sys::fuzz_target!(|data: &[u8]| run(data, PARSERS));

const TOKEN: &str = "the-admin-token";
const READ_TOKEN: &str = "the-read-token";

/// Sends a line with a method and a target, and the body that follows it, with valid headers.
fn route(data: &[u8]) {
    let (line, body) = split(data, b"\n");
    let headers = format!(
        " HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {TOKEN}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    exchange(&[line, headers.as_bytes(), body].concat());
}

/// Sends a whole request, and checks that only a token reveals or changes anything.
fn headers(request: &[u8]) {
    let Exchanged { is_changed, is_revealing } = exchange(request);
    let has = |token: &str| position(request, token.as_bytes()).is_some();
    assert!(has(TOKEN) || !is_changed, "changed without the admin token");
    assert!(has(TOKEN) || has(READ_TOKEN) || !is_revealing, "answered without a token");
}

struct Exchanged {
    is_changed: bool,
    /// Whether the response has data that needs a token.
    is_revealing: bool,
}

/// Checks that a response is well-formed and no internal error, and that only a successful POST changes the server.
fn exchange(request: &[u8]) -> Exchanged {
    let server = Arc::new(Server::new());
    let before = server.state();
    let mut response = Vec::new();
    block_on(async {
        let (mut client, stream) = duplex(usize::MAX);
        client.write_all(request).await.expect("the pipe is open");
        let tokens = [TOKEN, READ_TOKEN].map(|token| Secret::new(token.as_bytes()));
        serve_admin(stream, Arc::clone(&server) as _, Arc::new(Node), tokens).await;
        client.read_to_end(&mut response).await.expect("the pipe is open");
    });
    let response = String::from_utf8(response).expect("a response is text");
    let response = response.trim_start_matches("HTTP/1.1 100 Continue\r\n\r\n");
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    let status = head.split(' ').nth(1);
    assert_ne!(status, Some("500"), "{response}");
    let is_json = head.contains("content-type: application/json");
    if is_json && !body.is_empty() {
        let body: Value = serde_json::from_str(body).expect("the body is JSON");
        assert_eq!(body["error"].is_string(), status != Some("200"), "{response}");
    }
    let is_changed = server.state() != before;
    assert!(
        !is_changed || (status == Some("200") && request.trim_ascii_start().starts_with(b"POST ")),
        "{response}"
    );
    let has_data = is_json || head.contains("text/event-stream") || head.contains("version=0.0.4");
    Exchanged { is_changed, is_revealing: status == Some("200") && has_data }
}

/// Checks that the leader answers a follower in JSON, and changes nothing if it fails.
fn forwarded(request: &[u8]) {
    let server = Arc::new(Server::new());
    let before = server.state();
    let reply = block_on(LockService::new(Arc::clone(&server) as _).answer(request));
    match serde_json::from_slice::<Result<String, (u16, String)>>(&reply).expect("a reply decodes") {
        Ok(body) => drop(serde_json::from_str::<Value>(&body).expect("the body is JSON")),
        Err((status, why)) => assert!(status != 500 && server.state() == before, "{status}: {why}"),
    }
}

/// Checks that imported checkpoints survive being stored, and being exported and imported again.
fn import(body: &[u8]) {
    let validate =
        |body: &[u8]| serde_json::from_slice::<Import>(body).map_err(|it| it.to_string())?.validate();
    let Ok(checkpoints) = validate(body) else { return };
    let mut records = Vec::new();
    checkpoints.write(&mut records);
    let mut stored = Checkpoints::default();
    stored.apply(&records).expect("written records apply");
    assert_eq!(stored, checkpoints);
    let export = json!({"checkpoints": checkpoints.iter().map(Entry::new).collect::<Vec<_>>()});
    assert_eq!(validate(export.to_string().as_bytes()), Ok(checkpoints));
}

fn position(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

fn split<'a>(bytes: &'a [u8], separator: &[u8]) -> (&'a [u8], &'a [u8]) {
    position(bytes, separator).map_or((bytes, &[]), |at| (&bytes[..at], &bytes[at + separator.len()..]))
}
