//! The CLI and the Rust library accept and refuse the key sets of the published vectors.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use serde::Deserialize;
use ticketing_testkit::adapter::single_threaded;
use ticketing_tokio::{ClientBuilder, LockOptions};

use crate::support::{Server, stderr};

/// Stands for text that is not UTF-8.
const MALFORMED: &str = "MALFORMED";

#[derive(Deserialize)]
struct Vector {
    name: String,
    keys: Vec<String>,
    shared: bool,
    distinct: Option<usize>,
    error: Option<String>,
}

fn vectors() -> Vec<Vector> {
    serde_json::from_str(include_str!("../../../conformance/vectors/keys.json")).expect("valid vectors")
}

impl Vector {
    fn check(&self, result: Result<usize, String>) {
        match (result, &self.error) {
            (Err(message), Some(part)) => {
                assert!(message.to_lowercase().contains(&part.to_lowercase()), "{}: {message}", self.name);
            }
            (result, _) => assert_eq!(result.map(Some), Ok(self.distinct), "{}", self.name),
        }
    }
}

#[test]
fn the_cli_follows_the_vectors() {
    let server = Server::start();
    for vector in vectors() {
        let mut run = server.run(if vector.shared { &["--shared"] } else { &[] });
        for key in &vector.keys {
            let mut argument = format!("--key={}", key.replace(MALFORMED, "")).into_bytes();
            argument.extend(key.contains(MALFORMED).then_some(0xff));
            run.arg(OsString::from_vec(argument));
        }
        let output = run.args(["--", "printenv", "TICKETING_KEYS"]).output().expect("the program starts");
        assert!(matches!(output.status.code(), Some(0 | 64)), "{}: {output:?}", vector.name);
        let count = String::from_utf8_lossy(&output.stdout).split(' ').count();
        vector.check(if output.status.code() == Some(64) { Err(stderr(&output)) } else { Ok(count) });
    }
}

#[test]
fn the_rust_library_follows_the_vectors() {
    let server = Server::start();
    single_threaded().block_on(async {
        let client = ClientBuilder::new().address(server.address()).build().expect("a valid address");
        // A `str` cannot be malformed.
        for vector in vectors().iter().filter(|vector| !vector.keys.concat().contains(MALFORMED)) {
            let options =
                if vector.shared { LockOptions::renewing().shared() } else { LockOptions::renewing() };
            let call =
                client.with_lock(&vector.keys, &options, async |ticket| Ok::<_, !>(ticket.keys().count()));
            vector.check(call.await.map_err(|error| error.to_string()));
        }
    });
}
