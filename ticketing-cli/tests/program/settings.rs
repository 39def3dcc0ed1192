//! Settings that are empty, mistyped or missing.

use ticketing_program::{Form, OPTIONS};

use crate::input::{assert_exit, check_config};
use crate::operate::AdminServer;
use crate::support::{Evidence, Server, stderr, ticketing};

#[test]
fn an_empty_server_path_is_refused_from_every_source() {
    let files = Evidence::new();
    let table = OPTIONS.iter().filter(|option| option.form() == Form::Path).map(|option| option.name);
    for name in table.clone().chain(["config", "cluster", "reload-socket"]) {
        let variable = format!("TICKETING_{}", name.replace('-', "_").to_uppercase());
        let output = ticketing("serve").arg("--check-config").env(&variable, "").output();
        assert_exit(&output.expect("it starts"), 64, &variable);
        assert_exit(&check_config(&[&format!("--{name}=")]), 64, name);
    }
    for (name, blank) in table.flat_map(|name| [(name, ""), (name, " ")]) {
        let file = files.write("serve.toml", format!("{name} = '{blank}'"));
        assert_exit(&check_config(&["--config", &file]), 64, &format!("line 1, {name}: the path is empty"));
    }
}

#[test]
fn an_empty_client_path_is_refused() {
    let fixture = AdminServer::start(&[]);
    let (server, admin) = (fixture.server.address(), &fixture.admin);
    for (words, variable) in [
        (["ping", "--server", &server], "TICKETING_SECRET_FILE"),
        (["ping", "--server", &server], "TICKETING_TLS_CA"),
        (["status", "--admin", admin], "TICKETING_ADMIN_TOKEN_FILE"),
    ] {
        let output = ticketing(words[0]).args(&words[1..]).env(variable, "").output();
        assert_exit(&output.expect("it starts"), 64, variable);
    }
}

#[test]
fn a_server_warns_about_a_mistyped_variable() {
    let output = ticketing("serve")
        .args(["--check-config", "--in-memory"])
        .env("TICKETING_STATEDIR", "hunter2")
        .output();
    let output = output.expect("it starts");
    assert_exit(&output, 0, "TICKETING_STATEDIR; did you mean TICKETING_STATE_DIR?");
    assert!(!stderr(&output).contains("hunter2"));
}

#[test]
fn a_server_warns_about_unknown_variables_that_were_meant_for_its_secret() {
    let names = ["TICKETING_TOKEN", "TICKETING_TOKEN_FILE", "TICKETING_ALLOW_NO_TOKEN"];
    let mut command = ticketing("serve");
    command.envs(names.map(|name| (name, "hunter2")));
    let state = Evidence::new();
    let fixture = AdminServer::spawn(command, Evidence::new(), &["--state-dir", &state.text("")]);
    // The log is in order, and the admin API's address follows the warnings.
    let log = fixture.evidence.read("log");
    for name in names {
        assert!(log.contains(&format!("WARN ignoring the unknown environment variable {name};")), "{log}");
    }
    assert!(log.contains("no secret is set") && !log.contains("hunter2"), "{log}");
}

#[test]
fn a_server_started_by_run_accepts_its_variables() {
    let (server, files) = (Server::start(), Evidence::new());
    let mut run = server.run(&["--key", "a", "--key", "b", "--", env!("CARGO_BIN_EXE_ticketing"), "serve"]);
    run.env("TICKETING_CHECK_CONFIG", "true");
    // `/tmp` may be a tmpfs, which gets a warning.
    run.env("TICKETING_STATE_DIR", concat!(env!("CARGO_TARGET_TMPDIR"), "/never-created"));
    run.env("TICKETING_CONFIG", files.write("serve.toml", "")).env("TICKETING_HTTP_MAX_CONNECTIONS", "5");
    run.env("TICKETING_MAX_CONNECTIONS", "5")
        .env("TICKETING_SERVERS", server.address())
        .env("TICKETING_TLS", "false");
    let output = run.output().expect("it starts");
    assert!(output.status.success() && !stderr(&output).contains("warning"), "{output:?}");
}

#[test]
fn a_client_warns_only_about_a_near_miss() {
    let server = Server::start();
    let mut run = server.run(&["k", "--", "true"]);
    let output = run.env("TICKETING_SERVER", server.address()).env("TICKETING_DATABASE", "x").output();
    let output = output.expect("it starts");
    assert_exit(&output, 0, "TICKETING_SERVER; did you mean TICKETING_SERVERS?");
    assert!(!stderr(&output).contains("DATABASE"), "{output:?}");
}
