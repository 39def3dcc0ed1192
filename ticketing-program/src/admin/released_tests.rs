//! Decodes the JSON of 0.3.0, and checks that it encodes to the same text.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::checkpoints::{Capacity, Entry, Imported, Page};
use super::cluster::{Cluster, Order};
use super::history::{History, Part};
use super::live::Event;
use super::locks::{LockRequest, Reply, to_json};
use super::schema::{Broken, Connections, EndedHolds, Fault, KeyDetails, Locks, Status, Usage};

const TRANSCRIPTS: [&str; 3] = [
    include_str!("../../tests/fixtures/0.3.0-admin/standalone.txt"),
    include_str!("../../tests/fixtures/0.3.0-admin/cluster.txt"),
    include_str!("../../tests/fixtures/0.3.0-admin/unusual.txt"),
];
const PEERS: &str = include_str!("../../tests/fixtures/0.3.0-admin/peers.txt");

/// Decodes `json`, and checks that no field is lost, added, moved or changed.
#[track_caller]
fn decoded<T: Serialize + DeserializeOwned>(json: &str) -> T {
    let value = serde_json::from_str(json).expect(json);
    assert_eq!(to_json(&value), json);
    value
}

fn check_response(method: &str, path: &str, body: &str) {
    match (method, path) {
        ("GET", "/api/status") => _ = decoded::<Status>(body),
        ("GET", "/api/events") => _ = decoded::<Event>(body),
        ("GET", "/api/cluster") => _ = decoded::<Cluster>(body),
        ("GET", "/api/locks") => _ = decoded::<Locks>(body),
        ("GET", "/api/history") => _ = decoded::<History>(body),
        ("GET", "/api/recent") => _ = decoded::<EndedHolds>(body),
        ("GET", "/api/checkpoints") => _ = decoded::<Page>(body),
        ("GET", "/api/connections") => _ = decoded::<Connections>(body),
        ("GET", _) if path.starts_with("/api/lock") => _ = decoded::<KeyDetails>(body),
        ("POST", "/api/cluster") => _ = decoded::<Order>(body),
        ("POST", "/api/checkpoints/import") => _ = decoded::<Imported>(body),
        ("POST", "/api/checkpoints/forget" | "/api/checkpoints/clear") => _ = decoded::<Entry>(body),
        ("POST", _) if path.ends_with("/break") => _ = decoded::<Broken>(body),
        _ => panic!("unexpected request: {method} {path}"),
    }
}

#[test]
fn released_responses_keep_their_encoding() {
    let lines: Vec<&str> = TRANSCRIPTS.into_iter().flat_map(str::lines).collect();
    let mut checked = 0;
    for [request, response] in lines.array_windows() {
        let words: Vec<&str> = request.split([' ', '?']).collect();
        let [method @ ("GET" | "POST" | "PUT"), _, path, ..] = words[..] else { continue };
        // The other paths belong to the HTTP API.
        if path.starts_with("/api/") {
            match response.split_once(' ').expect("a status") {
                ("200", body) => check_response(method, path, body),
                (_, body) => _ = decoded::<Fault>(body),
            }
            checked += 1;
        }
    }
    assert_eq!(checked, 118);
}

#[test]
fn released_requests_and_replies_keep_their_encoding() {
    let lines: Vec<&str> = PEERS.lines().collect();
    assert_eq!(lines.len(), 76);
    for exchange in lines.chunks(2) {
        let request = decoded::<LockRequest>(exchange[0]);
        let Ok(body) = decoded::<Reply>(exchange[1]) else { continue };
        match request {
            LockRequest::List(_) => _ = decoded::<Locks>(&body),
            LockRequest::Show(_) => _ = decoded::<KeyDetails>(&body),
            LockRequest::Break { .. } => _ = decoded::<Broken>(&body),
            LockRequest::Usage => _ = decoded::<Usage>(&body),
            LockRequest::Queues => _ = decoded::<Vec<KeyDetails>>(&body),
            LockRequest::Checkpoints(_) => _ = decoded::<Page>(&body),
            LockRequest::Forget { .. } | LockRequest::Clear { .. } => _ = decoded::<Entry>(&body),
            LockRequest::Import { .. } => _ = decoded::<Imported>(&body),
            LockRequest::CheckImport { .. } => _ = decoded::<Capacity>(&body),
            LockRequest::History(_) => _ = decoded::<Part>(&body),
        }
    }
}
