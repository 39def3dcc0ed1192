//! The client configuration file.

use std::fs;
use std::process::{Command, Output};

use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::support::{Evidence, Server, ticketing};

/// Returns a home directory with a client file.
fn home(file: &str) -> Evidence {
    let home = Evidence::new();
    fs::create_dir_all(home.path(".config/ticketing")).expect("created");
    home.write(".config/ticketing/client.toml", file);
    home
}

fn command(home: &Evidence, line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = ticketing(words.next().expect("a subcommand"));
    command.args(words).env_clear().env("HOME", home.text(""));
    command
}

fn output(home: &Evidence, line: &str) -> Output {
    command(home, line).output().expect("it starts")
}

#[test]
fn a_job_without_variables_uses_the_servers_and_the_secret_of_the_file() {
    let home = home("");
    let secret = home.write(".config/ticketing/secret", "4f6c1e0b9a7d3c52e8f1");
    let server = Server::with(&["--secret-file", &secret]);
    let address = server.address();
    let file = format!("servers = ['{address}']\nsecret-file = 'secret'");
    let path = home.write(".config/ticketing/client.toml", &file);
    let origin = format!("using {address} from {path}");
    for line in ["run -v job -- /bin/true", "acquire -v held", "ping"] {
        assert_exit(&output(&home, line), 0, &origin);
    }
    assert_exit(&output(&home, "who held"), 0, "");
    let mut moved = command(&home, "ping");
    moved.env("HOME", "/nonexistent").env("XDG_CONFIG_HOME", home.text(".config"));
    assert_exit(&moved.output().expect("it starts"), 0, &origin);
}

#[test]
fn an_invalid_file_fails_every_command_that_needs_it() {
    let (home, server) = (home("servers = lock1"), Server::start());
    for line in
        ["run job -- /bin/true", "acquire k", "release k", "renew k", "who k", "ping", "bench", "status"]
    {
        assert_exit(&output(&home, line), 64, "client.toml, line 1");
    }
    assert_exit(&output(&home, &format!("ping -v -s {}", server.address())), 0, "from --server");
    let named = command(&home, "ping").env("TICKETING_SERVERS", server.address()).output();
    assert_exit(&named.expect("it starts"), 0, "from TICKETING_SERVERS");
}

#[test]
fn admin_commands_use_the_admin_servers_of_the_file_or_fail() {
    let fixture = AdminServer::start(&[]);
    let servers = format!("servers = '{}'", fixture.server.address());
    assert_exit(&output(&home(&servers), "status"), 64, "has no `admin-servers`");
    let home = home(&format!("{servers}\nadmin-servers = ['{}']", fixture.admin));
    assert_exit(&output(&home, "status"), 0, "");
}

#[test]
fn a_missing_admin_token_is_reported_with_the_tokens_that_would_work() {
    let files = Evidence::new();
    let token = files.write("token", "a token for operators");
    let fixture = AdminServer::with(files, &["--admin-token-file", &token]);
    let servers = format!("servers = '{}'\nadmin-servers = '{}'", fixture.server.address(), fixture.admin);
    for (setting, code, cause) in
        [("admin-token-file = 'admin.token'", 64, "admin.token cannot be read"), ("", 77, "requires a token")]
    {
        let listed = output(&home(&format!("{servers}\n{setting}")), "checkpoints list");
        for text in [cause, "--admin-token-file", "monitoring.token"] {
            assert_exit(&listed, code, text);
        }
    }
}
