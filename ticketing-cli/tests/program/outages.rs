//! A waiting command says why it gets no lock while the servers respond but grant nothing.

use std::fs::File;

use nix::sys::signal::Signal;
use ticketing_testkit::port::Port;

use crate::cluster::Cluster;
use crate::restarts::{end, take};
use crate::support::{Evidence, Running, Server, concurrently, eventually, stdout, ticketing};

const NOT_SERVING: &str = "no server is granting locks: a restarted server may be waiting for leases to expire, the \
 cluster may have no leader, or the leader may be missing from --server; check with `ticketing ping`";

/// A client command whose stderr the test can read at any time.
struct Caller {
    process: Running,
    files: Evidence,
}

impl Caller {
    fn start(servers: &str, line: &str) -> Self {
        let files = Evidence::new();
        let (subcommand, rest) = line.split_once(' ').expect("two words");
        let mut command = ticketing(subcommand);
        command.args(["-s", servers]).args(rest.split(' '));
        command.stderr(File::create(files.path("errors")).expect("created"));
        Self { process: Running::spawn(command), files }
    }

    /// Starts a caller that waits 10 s for the held key `k`, and returns once it is queued.
    fn queue(server: &str) -> Self {
        let waiter = Self::start(server, "run -w 10 k true");
        eventually("the waiter is queued", || {
            let state = ticketing("who").args(["-s", server, "k"]).output().expect("it starts");
            stdout(&state).contains("1 waiting")
        });
        waiter
    }

    fn errors(&self) -> String {
        self.files.read("errors")
    }

    /// Waits for a warning about an outage, and returns everything printed so far.
    fn errors_until_warning(&self) -> String {
        eventually("a warning", || self.errors().contains("; retrying\n"));
        self.errors()
    }
}

/// A standalone server on which `k` is held.
struct Standalone {
    server: Server,
    port: Port,
    state: Evidence,
}

impl Standalone {
    fn start() -> Self {
        let port = Port::reserve();
        let state = Evidence::new();
        let server = Server::at(&port.address().to_string(), &["--state-dir", &state.text("")]);
        take(&server, 250, "k");
        Self { server, port, state }
    }

    /// Kills the server and starts it again with `options`, so that it is in quarantine for 250 s.
    fn crash(self, options: &[&str]) -> Self {
        let Self { server, port, state } = self;
        end(server, Signal::SIGKILL);
        let server =
            Server::at(&port.address().to_string(), &[&["--state-dir", &state.text("")], options].concat());
        Self { server, port, state }
    }
}

#[test]
fn a_waiter_names_a_quarantine_unless_quiet() {
    let standalone = Standalone::start().crash(&[]);
    let address = standalone.server.address();
    let closed = Port::reserve();
    // Like a cluster node, this server does not say that it is standalone.
    let undescribed = Standalone::start().crash(&["--base-protocol"]);
    let with_a_dead_server = format!("{},{}", closed.address(), undescribed.server.address());
    let quiet = Caller::start(&address, "run -q -w 200 free true");
    let cases = [
        (&address, "run -w 200 free true"),
        (&address, "acquire -w 200 free"),
        (&address, "run --base-protocol -w 200 free true"),
        (&with_a_dead_server, "run --base-protocol -w 200 free true"),
    ];
    concurrently(cases, |(servers, line)| {
        let errors = Caller::start(servers, line).errors_until_warning();
        assert!(errors.contains(&format!("ticketing: {NOT_SERVING}; retrying\n")), "{line}: {errors}");
    });
    assert_eq!(quiet.errors(), "");
}

#[test]
fn a_waiter_names_an_unlisted_leader() {
    let cluster = Cluster::start();
    cluster.acquire("held");
    let leader = cluster.leader() + 1;
    let follower = cluster.address(leader % 3 + 1);
    let waiter = Caller::start(&follower, "run --base-protocol -w 200 free true");
    let remedy = "add that address to --server or TICKETING_SERVERS";
    let leader = cluster.address(leader);
    let warning = format!("ticketing: redirected to leader {leader}; {remedy}; retrying\n");
    assert_eq!(waiter.errors_until_warning(), warning);
}

#[test]
fn a_queued_waiter_whose_wait_ends_in_an_outage_names_the_cause() {
    concurrently([(true, NOT_SERVING), (false, "no server could be reached")], |(restarts, cause)| {
        let standalone = Standalone::start();
        let mut waiter = Caller::queue(&standalone.server.address());
        standalone.server.signal(Signal::SIGKILL);
        let _standalone = if restarts { standalone.crash(&[]) } else { standalone };
        assert_eq!(waiter.process.code(), Some(76));
        let errors = waiter.errors();
        let last = errors.lines().last().expect("a line");
        assert!(last.contains("the outcome is unknown") && last.contains(cause), "{errors}");
    });
}

#[test]
fn a_queued_waiter_names_a_stopped_server_and_not_its_last_redirect() {
    let standalone = Standalone::start();
    let mut waiter = Caller::queue(&standalone.server.address());
    standalone.server.signal(Signal::SIGTERM);
    assert_eq!(waiter.process.code(), Some(69));
    let errors = waiter.errors();
    let last = errors.lines().last().expect("a line");
    assert!(last.contains("not acquired") && last.contains("no server could be reached"), "{errors}");
}

#[test]
fn an_immediate_attempt_and_a_watch_print_only_their_own_messages() {
    let standalone = Standalone::start().crash(&[]);
    let address = standalone.server.address();
    let watch = Caller::start(&address, "who --watch k");
    let mut attempt = Caller::start(&address, "run -n free true");
    assert_eq!(attempt.process.code(), Some(69));
    let errors = attempt.errors();
    assert!(errors.starts_with("ticketing: free not acquired after "), "{errors}");
    assert!(errors.ends_with(&format!(" s: {NOT_SERVING}\n")) && errors.lines().count() == 1, "{errors}");
    let stale = format!("ticketing: the view is stale, unconfirmed for 9 s: {NOT_SERVING}; retrying\n");
    assert_eq!(watch.errors_until_warning(), stale);
}
