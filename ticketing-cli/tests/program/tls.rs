//! TLS: certificate verification, reloads on SIGHUP, and interoperability with OpenSSL.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use ticketing_testkit::certificates::{Authority, Identity};
use ticketing_testkit::openssl;

use crate::support::{Evidence, Running, Server, Wire, eventually, stderr, stdout, ticketing};

/// A CA and the files for a TLS server, which logs to the file `log`.
struct Set {
    evidence: Evidence,
    authority: Authority,
}

impl Set {
    fn new() -> Self {
        let set = Self { evidence: Evidence::new(), authority: Authority::new("own") };
        set.evidence.write("ca", set.authority.pem());
        set
    }

    fn write(&self, identity: &Identity) {
        self.evidence.write("cert", &identity.certificate);
        self.evidence.write("key", &identity.key);
    }

    fn arguments(&self) -> [String; 4] {
        ["--tls-cert".into(), self.evidence.text("cert"), "--tls-key".into(), self.evidence.text("key")]
    }

    fn serve(&self, arguments: &[&str]) -> Server {
        let mut command = ticketing("serve");
        command.args(["--listen", "127.0.0.1:0"]).args(self.arguments()).args(arguments);
        command.stderr(Stdio::from(fs::File::create(self.evidence.path("log")).expect("made")));
        Server::spawn(command)
    }

    fn ping(&self, address: &str, arguments: &[&str]) -> Output {
        let ca = self.evidence.text("ca");
        output(ticketing("ping").args(["--server", address, "--tls-ca", &ca]).args(arguments))
    }

    /// Sends SIGHUP and waits for another log line that contains `says`.
    fn hang_up(&self, server: &Server, says: &str) {
        let before = self.evidence.read("log").matches(says).count();
        server.signal(Signal::SIGHUP);
        eventually(says, || self.evidence.read("log").matches(says).count() > before);
    }
}

fn output(command: &mut Command) -> Output {
    command.output().expect("the program starts")
}

/// Asserts the exit code, and that stderr contains `words`.
#[track_caller]
fn failed(output: &Output, code: i32, words: &str) {
    let text = stderr(output);
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(text.contains(words), "no `{words}` in {text}");
}

#[test]
fn bench_loads_a_server_inside_tls() {
    let set = Set::new();
    set.write(&set.authority.identity(&["127.0.0.1"]));
    let server = set.serve(&[]);
    let ca = set.evidence.text("ca");
    // The window is large enough to span several TLS records in each direction.
    let arguments = ["-d", "6", "-c", "2", "-W", "2000", "--server", &server.address()];
    let bench = output(ticketing("bench").args(arguments).args(["--tls-ca", &ca]));
    assert_eq!(bench.status.code(), Some(0), "{}", stderr(&bench));
    assert!(stdout(&bench).contains("errors      none\n"), "{}", stdout(&bench));
    failed(
        &output(ticketing("bench").args(arguments).arg("--tls")),
        77,
        "tls failed: the server's certificate",
    );
}

#[test]
fn ping_shows_the_tls_handshake_as_a_step_and_run_runs() {
    let set = Set::new();
    set.write(&set.authority.identity(&["127.0.0.1"]));
    let server = set.serve(&[]);
    let ping = set.ping(&server.address(), &[]);
    assert_eq!(ping.status.code(), Some(0), "{}", stderr(&ping));
    let line = stdout(&ping);
    let places: Vec<_> =
        ["connect ", "tls ", "authenticate ", "acquire ", "release "].map(|step| line.find(step)).to_vec();
    assert!(places.iter().all(Option::is_some) && places.is_sorted(), "{line}");
    let mut run = server.run(&["--tls-ca", &set.evidence.text("ca"), "k", "--", "echo", "inside"]);
    assert_eq!(stdout(&output(&mut run)), "inside\n");
    // The environment variables work too.
    let mut run = server.run(&["k", "--", "echo", "inside"]);
    run.env("TICKETING_TLS_CA", set.evidence.path("ca"));
    assert_eq!(stdout(&output(run.env("TICKETING_TLS", "1"))), "inside\n");
    let mut ping = ticketing("ping");
    failed(&output(ping.env("TICKETING_TLS", "maybe")), 64, "environment variable TICKETING_TLS\n");
    failed(&output(ping.env("TICKETING_TLS", "1").arg("--tls=maybe")), 64, "neither true nor false");
    let mut ping = ticketing("ping");
    ping.env("TICKETING_TLS_CA", "ca").arg("--tls-dangerously-without-verification");
    failed(&output(&mut ping), 64, "environment variable TICKETING_TLS_CA\n");
    let mut run = ticketing("run");
    let unrelated = stderr(&output(run.env("TICKETING_TLS_CA", "ca")));
    assert!(unrelated.contains("<KEY>") && !unrelated.contains("TICKETING"), "{unrelated}");
}

#[test]
fn each_certificate_that_is_wrong_is_refused_with_its_reason() {
    let set = Set::new();
    let other = set.evidence.write("other", Authority::new("other").pem());
    set.write(&set.authority.identity(&["127.0.0.1", "locks.example"]));
    let server = set.serve(&[]);
    let address = server.address();
    let ping = |arguments: &[&str]| output(ticketing("ping").args(["-s", &address]).args(arguments));
    let (ca, untrusted) = (set.evidence.text("ca"), "not signed by a trusted CA");
    failed(&ping(&["--tls-ca", &other]), 77, untrusted);
    failed(&ping(&["--tls-ca", &ca, "--tls-name", "else.example"]), 77, "does not match the server name");
    failed(&ping(&["--tls-ca", &ca, "--tls-name", "no name"]), 64, "`no name` is neither");
    failed(&ping(&["--tls-ca", &set.evidence.text("none")]), 64, "cannot be read");
    failed(&ping(&["--tls-ca", &ca, "--tls-dangerously-without-verification"]), 64, "cannot be used with");
    assert_eq!(ping(&["--tls-ca", &ca, "--tls-name", "locks.example"]).status.code(), Some(0));
    assert_eq!(ping(&["--tls-dangerously-without-verification"]).status.code(), Some(0));
    // `--tls` alone uses the system's trust store.
    let system = output(ticketing("ping").args(["-s", &address, "--tls"]).env("SSL_CERT_FILE", &other));
    failed(&system, 77, untrusted);
    let system = output(ticketing("ping").args(["-s", &address, "--tls"]).env("SSL_CERT_FILE", &ca));
    assert_eq!(system.status.code(), Some(0), "{}", stderr(&system));

    // Retrying would not help, so `run` fails before its deadline.
    let started = Instant::now();
    let run = server.run_to_end(&["--tls-ca", &other, "-w", "255", "k", "--", "echo", "never"]);
    failed(&run, 77, untrusted);
    assert_eq!(stdout(&run), "");
    assert!(started.elapsed() < Duration::from_secs(120), "{:?}", started.elapsed());
    // Another server may still start, so `run` warns and keeps waiting.
    let closed = ticketing_testkit::port::Port::reserve();
    let servers = format!("{address},{}", closed.address());
    let waits = ticketing("run")
        .args(["-s", &servers, "--tls-ca", &other, "-w", "5", "k", "--", "true"])
        .output()
        .expect("it starts");
    failed(
        &waits,
        69,
        &format!("ticketing: {address}: TLS: the server's certificate is {untrusted}; retrying"),
    );
}

/// `run` rejects the certificate on both of its connections.
#[test]
fn a_run_that_refuses_the_certificate_leaves_one_warning() {
    let set = Set::new();
    let other = set.evidence.write("other", Authority::new("other").pem());
    set.write(&set.authority.identity(&["127.0.0.1"]));
    let mut server = set.serve(&[]);
    let started = Instant::now();
    failed(&server.run_to_end(&["--tls-ca", &other, "-w", "60", "k", "--", "true"]), 77, "not signed");
    eventually("the refusal is told", || set.evidence.read("log").contains("the peer sent TLS alert"));
    // Shutting down flushes the log.
    server.signal(Signal::SIGTERM);
    server.child.wait().expect("it ends");
    // The rate limit allows one warning per second.
    let most = 1 + started.elapsed().as_secs() as usize;
    let log = set.evidence.read("log");
    let told = log.lines().filter(|line| line.contains(" WARN connection closed ")).count();
    assert!((1..=most).contains(&told), "{log}");
}

/// With an expired certificate, `--check-config` fails, startup logs an error, and a reload keeps the old
/// one.
#[test]
fn a_certificate_that_clients_refuse_is_said_to_be_so() {
    let set = Set::new();
    let names = ["127.0.0.1"];
    let check = || output(ticketing("serve").arg("--check-config").args(set.arguments()));
    set.write(&set.authority.identity(&names));
    let good = set.serve(&[]);
    set.write(&set.authority.expired(&names));
    failed(&check(), 64, "expired on 2000-01-01T00:00:00Z");
    set.hang_up(&good, "keeping the current credentials");
    assert!(set.evidence.read("log").contains("expired on 2000-01-01"), "{}", set.evidence.read("log"));
    assert_eq!(set.ping(&good.address(), &[]).status.code(), Some(0), "the old certificate is in use");
    drop(good);

    let bad = set.serve(&[]);
    failed(&set.ping(&bad.address(), &[]), 77, "has expired");
    let is_told = |line: &str| {
        ["ERROR", "clients will reject this server's certificate", "expired on 2000"]
            .iter()
            .all(|words| line.contains(words))
    };
    eventually("it is told", || set.evidence.read("log").lines().any(is_told));
}

/// A world-readable key or secret causes a warning, but does not prevent startup.
#[test]
fn files_that_are_open_to_others_are_warned_of() {
    let set = Set::new();
    set.write(&set.authority.identity(&["127.0.0.1"]));
    let secret = set.evidence.write("secret", "sixteen bytes or more");
    let mode = |name: &str, mode| {
        fs::set_permissions(set.evidence.path(name), fs::Permissions::from_mode(mode)).expect("it is ours");
    };
    let check = || {
        let mut command = ticketing("serve");
        // Avoids a warning on hosts with a low open file limit.
        command.arg("--max-connections=100");
        command.args(["--state-dir", &set.evidence.path("state").to_string_lossy()]);
        let output = output(command.args(["--check-config", "--secret-file", &secret]).args(set.arguments()));
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        stderr(&output)
    };
    mode("secret", 0o600);
    mode("key", 0o640);
    assert_eq!(check(), "");
    mode("secret", 0o644);
    mode("key", 0o604);
    let said = check();
    for (name, mode) in [("secret", "0644"), ("key", "0604")] {
        let path = set.evidence.text(name);
        let is_about = |line: &str| {
            line.contains(&path) && line.contains(mode) && line.contains("accessible to other users")
        };
        assert!(said.lines().any(is_about), "{name}: {said}");
    }
    let server = set.serve(&["--secret-file", &secret]);
    let is_logged =
        |name| set.evidence.read("log").contains(&format!("{name} file {} is", set.evidence.text(name)));
    eventually("warnings", || is_logged("secret") && is_logged("key"));
    drop(server);
}

/// A TLS mismatch between client and server gives a clear error on both sides (`N06`).
#[test]
fn plain_text_and_tls_do_not_mix_and_say_so() {
    let set = Set::new();
    set.write(&set.authority.identity(&["127.0.0.1"]));
    let (inside, plain) = (set.serve(&[]), Server::start());
    let address = inside.address();
    thread::scope(|scope| {
        scope.spawn(|| {
            failed(&output(ticketing("ping").args(["-t", "5", "-s", &address])), 77, "require --tls");
        });
        scope.spawn(|| {
            failed(&inside.run_to_end(&["-w", "5", "k", "--", "echo", "never"]), 69, "requires --tls");
        });
        scope.spawn(|| failed(&set.ping(&plain.address(), &[]), 69, "does not speak TLS"));
        scope.spawn(|| {
            let run = plain.run_to_end(&[
                "-w",
                "5",
                "--tls-ca",
                &set.evidence.text("ca"),
                "k",
                "--",
                "echo",
                "never",
            ]);
            failed(&run, 69, "does not speak TLS");
        });
    });
    // The server closes a plaintext connection immediately and logs the reason.
    let mut stranger = Wire::silent(&address);
    stranger.peer.send(b"GET / HTTP/1.1\r\n\r\n");
    let mut heard = Vec::new();
    // The connection ends with either EOF or a reset.
    let _ = stranger.peer.stream.read_to_end(&mut heard);
    assert!(!heard.starts_with(b"sha256"), "{heard:?}");
    eventually("a line in the log", || set.evidence.read("log").contains("the peer does not speak TLS"));
}

/// `--check-config` performs the same validation as startup.
#[test]
fn wrong_certificates_and_keys_are_refused_at_the_start_with_their_reason() {
    let set = Set::new();
    let own = set.authority.identity(&["127.0.0.1"]);
    let check = |arguments: &[String]| output(ticketing("serve").arg("--check-config").args(arguments));
    let all = set.arguments();
    failed(&check(&all), 64, "cannot be read");
    set.write(&own);
    assert_eq!(check(&all).status.code(), Some(0), "{}", stderr(&check(&all)));
    failed(&check(&all[..2]), 64, "--tls-key");
    failed(&check(&all[2..]), 64, "--tls-cert");
    set.evidence.write("key", set.authority.identity(&["127.0.0.1"]).key);
    failed(&check(&all), 64, "key does not match");
    set.evidence
        .write("key", "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n");
    failed(&check(&all), 64, "encrypted with a password");
    set.evidence.write("cert", "");
    failed(&check(&all), 64, "no `BEGIN CERTIFICATE`");
    // The paths can also come from the configuration file.
    set.write(&own);
    let [_, cert, _, key] = set.arguments();
    let config = set.evidence.write("config", format!("tls-cert = {cert:?}\ntls-key = {key:?}\n"));
    assert_eq!(check(&["--config".into(), config]).status.code(), Some(0));
}

/// SIGHUP replaces the certificate, key and secret atomically: if one is invalid, none changes.
#[test]
fn a_hangup_changes_certificate_key_and_secret_or_nothing() {
    const READ: &str = "credentials reloaded";
    const KEPT: &str = "keeping the current credentials";
    let set = Set::new();
    let other = Authority::new("other");
    let other_ca = set.evidence.write("other", other.pem());
    let secret = set.evidence.write("secret", "the first secret, 16+\n");
    let first = set.evidence.write("first", "the first secret, 16+\n");
    set.write(&set.authority.identity(&["127.0.0.1"]));
    let server = set.serve(&["--secret-file", &secret]);
    let address = server.address();
    let code = |ca: &str, secret: &str| {
        let mut ping = ticketing("ping");
        output(ping.args(["-s", &address, "--tls-ca", ca, "--secret-file", secret])).status.code()
    };
    let ca = set.evidence.text("ca");
    assert_eq!(code(&ca, &first), Some(0));
    // An existing holder survives all of the reloads.
    let mark = set.evidence.text("go");
    let script = format!("echo up; while ! [ -e '{mark}' ]; do sleep 0.02; done");
    let mut command = server.run(&["--tls-ca", &ca, "--secret-file", &first, "-v", "held", "--", "sh", "-c"]);
    command.arg(&script).stdout(Stdio::piped());
    let mut holder = Running::spawn_piped(&mut command);
    let mut up = String::new();
    BufReader::new(holder.0.stdout.take().expect("a pipe")).read_line(&mut up).expect("UTF-8");

    // A new secret and a certificate without its key: nothing changes.
    set.evidence.write("secret", "the second secret, 16+\n");
    set.evidence.write("cert", other.identity(&["127.0.0.1"]).certificate);
    set.hang_up(&server, KEPT);
    assert!(set.evidence.read("log").contains("key does not match"), "{}", set.evidence.read("log"));
    assert_eq!(code(&ca, &first), Some(0));
    // A valid certificate and a secret that is too short: nothing changes.
    set.write(&other.identity(&["127.0.0.1"]));
    set.evidence.write("secret", "short\n");
    set.hang_up(&server, KEPT);
    assert_eq!(code(&ca, &first), Some(0));
    // Both are valid, so both take effect.
    set.evidence.write("secret", "the second secret, 16+\n");
    set.hang_up(&server, READ);
    assert_eq!(code(&ca, &first), Some(77));
    assert_eq!(code(&other_ca, &first), Some(77));
    assert_eq!(code(&other_ca, &secret), Some(0));

    fs::write(&mark, "").expect("written");
    assert_eq!(holder.code(), Some(0));
    let said = holder.stderr();
    assert!(said.contains("held: released"), "{said}");
    let log = set.evidence.read("log");
    assert!(!log.contains("second secret") && !log.contains("PRIVATE"), "{log}");
}

#[test]
fn a_hangup_without_files_ends_nothing() {
    let evidence = Evidence::new();
    let mut command = ticketing("serve");
    command.args(["--listen", "127.0.0.1:0"]);
    command.stderr(Stdio::from(fs::File::create(evidence.path("log")).expect("made")));
    let server = Server::spawn(command);
    server.signal(Signal::SIGHUP);
    eventually("a line in the log", || evidence.read("log").contains("credentials reloaded"));
    Wire::connect(&server.address(), b"");
}

/// A peer in the middle of its TLS handshake does not delay shutdown (`N12`).
#[test]
fn term_ends_a_server_with_peers_inside_the_tls_handshake() {
    let set = Set::new();
    set.write(&set.authority.identity(&["127.0.0.1"]));
    let mut server = set.serve(&[]);
    let silent: Vec<_> = (0..10).map(|_| Wire::silent(&server.address())).collect();
    let mut half = Wire::silent(&server.address());
    half.peer.send(b"\x16\x03\x01\x02\x00\x01");
    // A successful ping shows that the earlier connections have been accepted.
    assert_eq!(set.ping(&server.address(), &[]).status.code(), Some(0));
    let began = Instant::now();
    server.signal(Signal::SIGTERM);
    assert_eq!(server.child.wait().expect("it ends").code(), Some(0));
    assert!(began.elapsed() < Duration::from_secs(8), "{:?}", began.elapsed());
    drop((silent, half));
}

#[test]
#[ignore = "needs openssl"]
fn a_server_of_openssl_with_a_wrong_certificate_is_refused() {
    let set = Set::new();
    let names = ["127.0.0.1"];
    for (identity, code, words) in [
        (
            Authority::new("other").identity(&names),
            77,
            "tls failed: the server's certificate is not signed by",
        ),
        (
            set.authority.identity(&["locks.example"]),
            77,
            "tls failed: the server's certificate does not match the server name",
        ),
        (set.authority.expired(&names), 77, "tls failed: the server's certificate has expired"),
        // With a valid certificate, `ping` waits for the challenge, which OpenSSL never sends.
        (set.authority.identity(&names), 77, "authenticate failed"),
    ] {
        set.write(&identity);
        let server = openssl::Server::start(&set.evidence.path("cert"), &set.evidence.path("key"));
        failed(&set.ping(&server.address.to_string(), &["-t", "5"]), code, words);
    }
}

#[test]
fn kill_9_of_run_frees_the_key_inside_tls_too() {
    let set = Set::new();
    set.write(&set.authority.identity(&["127.0.0.1"]));
    let secret = "sixteen bytes or more";
    let server = set.serve(&["--secret-file", &set.evidence.write("secret", secret)]);
    let up = set.evidence.text("up");
    // The CA path is relative, and the guard has a different working directory.
    let run = |arguments: &[&str]| {
        let mut command = server.run(&[&["--tls-ca", "ca"], arguments].concat());
        command.current_dir(set.evidence.path("")).env("TICKETING_SECRET", secret);
        command
    };
    let script = format!("echo up > '{up}'; exec sleep 60");
    let mut first = Running::spawn(run(&["k", "--", "sh", "-c", &script]));
    set.evidence.line("up");
    first.signal(Signal::SIGKILL);
    first.wait();
    assert_eq!(output(&mut run(&["-w", "30", "k", "--", "true"])).status.code(), Some(0));
}
