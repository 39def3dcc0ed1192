//! Client commands name the real cause of a failure or a long wait.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use ticketing_testkit::port::Port;

use crate::credentials::{OLD, scoped};
use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::support::{Evidence, Running, Server, eventually, stderr, ticketing};

#[test]
fn keys_outside_the_prefixes_are_reported_as_such() {
    let fixture = scoped(&[]);
    let call = |subcommand: &str, arguments: &[&str]| {
        let mut command = ticketing(subcommand);
        command.args(["-s", &fixture.server.address()]).args(arguments).env("TICKETING_SECRET", OLD);
        command.output().expect("it starts")
    };
    assert_exit(&call("ping", &[]), 77, "the secret is valid, but is read-only or does not cover the key");
    assert_exit(&call("ping", &["--key-prefix", "a/"]), 0, "");
    let set = call("acquire", &["a/allowed", "--key", "b/forbidden"]);
    assert_exit(&set, 77, "a/allowed, b/forbidden not acquired");
    assert_exit(&set, 77, "does not cover every requested key");
}

#[test]
fn a_long_wait_says_why_no_server_is_available_unless_quiet() {
    // Like a TLS server, this listener sends nothing first.
    let (closed, silent) = (Port::reserve(), TcpListener::bind("127.0.0.1:0").expect("a port"));
    let (closed, silent) = (closed.address(), silent.local_addr().expect("bound"));
    let files = Evidence::new();
    let start = |log: &str, subcommand: &str, address: String, rest: &[&str]| {
        let mut command = ticketing(subcommand);
        command.args(["-s", &address, "-w", "200"]).args(rest);
        command.stderr(File::create(files.path(log)).expect("created"));
        Running::spawn(command)
    };
    let _quiet = start("quiet", "run", closed.to_string(), &["-q", "k", "--", "true"]);
    let _down = start("down", "run", closed.to_string(), &["k", "--", "true"]);
    eventually("the connect error", || files.read("down").contains("Connection refused"));
    let _tls = start("tls", "acquire", silent.to_string(), &["k"]);
    eventually("the advice", || files.read("tls").contains("requires --tls"));
    assert_eq!((files.read("down").lines().count(), files.read("quiet")), (1, String::new()));
}

#[test]
fn a_proxy_header_is_named_and_nothing_is_held() {
    let server = Server::start();
    let target = server.address();
    let proxy = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = proxy.local_addr().expect("bound").to_string();
    thread::spawn(move || {
        for mut client in proxy.incoming().map_while(Result::ok) {
            let Ok(mut upstream) = TcpStream::connect(&target) else { return };
            upstream.write_all(b"PROXY TCP4 127.0.0.1 127.0.0.1 1 2\r\n").expect("sent");
            // The client's bytes would never be read as frames, so they are dropped here.
            thread::spawn(move || {
                io::copy(&mut upstream, &mut client)?;
                client.shutdown(Shutdown::Write)?;
                io::copy(&mut client, &mut io::sink())
            });
        }
    });
    let call = |subcommand: &str, arguments: &[&str]| {
        ticketing(subcommand).args(["-s", &address]).args(arguments).output().expect("it starts")
    };
    let run = call("run", &["-w", "2", "k", "--", "true"]);
    assert_exit(&run, 69, "the server refused the handshake");
    assert!(!stderr(&run).contains("may stay held"), "{run:?}");
    assert_exit(&call("ping", &[]), 69, "PROXY header");
    assert_exit(&call("who", &["k"]), 69, "PROXY header");
    let bench = call("bench", &["--duration", "1"]);
    assert!(!bench.status.success() && format!("{bench:?}").contains("PROXY header"), "{bench:?}");
}

#[test]
fn a_client_aimed_at_an_http_port_says_so() {
    let http = Port::reserve();
    let fixture = AdminServer::start(&["--listen-http", &http.address().to_string()]);
    let mut clients = Vec::new();
    for address in [fixture.admin.clone(), http.address().to_string()] {
        for (line, code) in
            [("run -w 1 k true", 69), ("acquire k", 69), ("who k", 69), ("ping --timeout 1", 69)]
        {
            let (subcommand, rest) = line.split_once(' ').expect("two words");
            let client =
                Running::spawn_piped(ticketing(subcommand).args(["-s", &address]).args(rest.split(' ')));
            clients.push((client, code, format!("{address} is an HTTP port")));
        }
    }
    for (mut client, code, expected) in clients {
        let text = client.stderr();
        assert!(client.code() == Some(code) && text.contains(&expected), "{text}");
    }
}
