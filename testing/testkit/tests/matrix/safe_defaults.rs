//! Both server binaries refuse a configuration that loses locks or exposes the admin API, unless it says so.

use std::fs;
use std::io::read_to_string;
use std::process::{Command, Stdio};

use tempfile::TempDir;
use ticketing_testkit::certificates::Authority;
use ticketing_testkit::process::Process;
use ticketing_testkit::programs::Program;

use super::eventually;

type Options<'a> = &'a [(&'a str, &'a str)];

const IN_MEMORY: (&str, &str) = ("in-memory", "true");
const STATE: (&str, &str) = ("state-dir", "state");
const TOKEN: (&str, &str) = ("admin-token-file", "token");

/// Returns a directory with the credential files that the options name.
fn files() -> TempDir {
    let files = tempfile::tempdir().unwrap();
    let identity = Authority::new("own").identity(&["127.0.0.1"]);
    for (name, text) in [
        ("cert", identity.certificate.as_str()),
        ("key", &identity.key),
        ("secret", "the secret of the clients"),
        ("credentials", "jobs the-secret-of-the-jobs jobs/"),
        ("token", "the token of the operators"),
    ] {
        fs::write(files.path().join(name), text).unwrap();
    }
    files
}

/// Returns a command for each binary and each source of options that it has.
fn commands(files: &TempDir, options: Options<'_>) -> Vec<Command> {
    let server = |program: Program| {
        let mut command = program.command();
        command.env_clear().arg("--listen=127.0.0.1:0").current_dir(files);
        command
    };
    let mut commands = Vec::new();
    for program in Program::ALL {
        let mut with_flags = server(program);
        let mut with_variables = server(program);
        for (name, value) in options {
            with_flags.arg(format!("--{name}={value}"));
            with_variables.env(format!("TICKETING_{}", name.replace('-', "_").to_uppercase()), value);
        }
        commands.extend([with_flags, with_variables]);
    }
    let lines: Vec<_> = options.iter().map(|(name, value)| format!("{name} = '{value}'")).collect();
    let mut with_file = server(Program::Ticketing);
    fs::write(files.path().join("serve.toml"), lines.join("\n")).unwrap();
    with_file.arg("--config").arg(files.path().join("serve.toml"));
    commands.push(with_file);
    commands
}

#[track_caller]
fn assert_usage_error(command: &mut Command, advice: &str) {
    let mut server = Process(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap());
    eventually("the server exits", || server.0.try_wait().unwrap().is_some());
    let error = read_to_string(server.0.stderr.take().unwrap()).unwrap();
    assert_eq!(server.0.wait().unwrap().code(), Some(64), "{command:?}: {error}");
    assert!(error.contains(advice), "{command:?}: {error}");
}

/// Checks that `--check-config` and a start both fail with `advice`, and create nothing.
#[track_caller]
fn assert_refused(options: Options<'_>, advice: &str) {
    let files = files();
    for check in [&["--check-config"][..], &[]] {
        let commands = commands(&files, options);
        let entries = || fs::read_dir(&files).unwrap().count();
        let before = entries();
        for mut command in commands {
            assert_usage_error(command.args(check), advice);
            assert_eq!(entries(), before, "{command:?}");
        }
    }
}

#[track_caller]
fn assert_accepted(files: &TempDir, options: Options<'_>) {
    for mut command in commands(files, options) {
        let output = command.arg("--check-config").output().unwrap();
        // `ticketing-mio` checks for its optional admin API after all other options.
        let lacks_admin = String::from_utf8_lossy(&output.stderr).contains("built without the admin API");
        assert!(output.status.success() || lacks_admin, "{command:?}: {output:?}");
    }
}

#[test]
fn a_server_needs_either_a_state_directory_or_in_memory() {
    assert_refused(&[], "add --state-dir ~/.ticketing");
    assert_refused(&[("in-memory", "false")], "--in-memory");
    assert_refused(&[STATE, IN_MEMORY], "remove --in-memory");
    for options in [&[STATE][..], &[IN_MEMORY], &[STATE, ("in-memory", "false")]] {
        assert_accepted(&files(), options);
    }
}

#[test]
fn an_unexpanded_tilde_creates_no_directory() {
    for path in ["~", "~/.ticketing", "~root/state"] {
        assert_refused(&[("state-dir", path)], "absolute path");
    }
    // A server that already has its state there keeps it.
    let files = files();
    fs::create_dir(files.path().join("~")).unwrap();
    assert_accepted(&files, &[("state-dir", "~/.ticketing")]);
}

#[test]
fn the_admin_api_needs_a_token_if_clients_need_a_secret() {
    let admin = ("admin", "127.0.0.1:0");
    for secret in [("secret-file", "secret"), ("credentials-file", "credentials")] {
        assert_refused(&[STATE, admin, secret], "add --admin-token-file");
        assert_refused(&[STATE, admin, secret, ("allow-no-secret", "true")], "add --admin-token-file");
        assert_accepted(&files(), &[STATE, admin, secret, TOKEN]);
        assert_accepted(&files(), &[STATE, secret]);
    }
    let files = files();
    assert_accepted(&files, &[STATE, admin]);
    for mut command in commands(&files, &[STATE, admin]) {
        command.arg("--check-config").env("TICKETING_SECRET", "the secret of the clients");
        assert_usage_error(&mut command, "add --admin-token-file");
    }
}

#[test]
fn the_admin_api_needs_tls_beyond_loopback() {
    let files = files();
    let tls = [("tls-cert", "cert"), ("tls-key", "key")];
    for address in ["0.0.0.0:0", "[::]:0", "192.0.2.1:0", "[::ffff:192.0.2.1]:0", "http://[2001:db8::1]:0"] {
        let exposed = [STATE, ("admin", address), TOKEN];
        assert_refused(&exposed, "--http-allow-plaintext");
        assert_accepted(&files, &[&exposed[..], &tls].concat());
        assert_accepted(&files, &[&exposed[..], &[("http-allow-plaintext", "true")]].concat());
    }
    for address in ["0", "localhost:0", "127.8.8.8:0", "[::1]:0", "[::ffff:127.0.0.1]:0"] {
        assert_accepted(&files, &[STATE, ("admin", address), TOKEN]);
    }
    assert_refused(&[STATE, ("admin", "0.0.0.0:0"), ("http-allow-plaintext", "true")], "--admin-token-file");
}
