//! The Python package `ticketing` 0.3.0, which speaks T2. The test cases are in `outcomes.py`.

use std::process::Command;

use ticketing_interop::{Kind, SECRET, Server, Terms, on_each_server};

use super::{AUTHORITY, IDENTITY, trusted};

on_each_server! {
    blocking_and_async_calls_return_the_expected_outcomes,
    connects_over_tls,
}

async fn blocking_and_async_calls_return_the_expected_outcomes(kind: Kind) {
    run(&Server::start(kind, Terms::default()), &[]);
}

async fn connects_over_tls(kind: Kind) {
    let (_files, path) = trusted(&AUTHORITY);
    let server = Server::start(kind, Terms { identity: Some(&IDENTITY), ..Terms::default() });
    run(&server, &[path.to_str().unwrap()]);
}

/// Runs `outcomes.py` with the interpreter that `interop/run` has prepared.
fn run(server: &Server, more: &[&str]) {
    let python =
        std::env::var_os("PUBLISHED_PYTHON").expect("PUBLISHED_PYTHON is not set: use `interop/run`");
    let mut command = Command::new(python);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/outcomes.py"));
    command.args([&server.t2.to_string(), SECRET, "a wrong secret for these tests"]).args(more);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
