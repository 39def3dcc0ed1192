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
struct TlsFixture {
    evidence: Evidence,
    authority: Authority,
}

impl TlsFixture {
    fn new() -> Self {
        let tls = Self { evidence: Evidence::new(), authority: Authority::new("own") };
        tls.evidence.write("ca", tls.authority.pem());
        tls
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
    fn reload(&self, server: &Server, says: &str) {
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
fn assert_fails(output: &Output, code: i32, words: &str) {
    let text = stderr(output);
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(text.contains(words), "no `{words}` in {text}");
}

#[test]
fn bench_works_over_tls() {
    let tls = TlsFixture::new();
    tls.write(&tls.authority.identity(&["127.0.0.1"]));
    let server = tls.serve(&[]);
    let ca = tls.evidence.text("ca");
    // The window is large enough to span several TLS records in each direction.
    let arguments = ["-d", "6", "-c", "2", "-W", "2000", "--server", &server.address()];
    let bench = output(ticketing("bench").args(arguments).args(["--tls-ca", &ca]));
    assert_eq!(bench.status.code(), Some(0), "{}", stderr(&bench));
    assert!(stdout(&bench).contains("errors      none\n"), "{}", stdout(&bench));
    assert_fails(
        &output(ticketing("bench").args(arguments).arg("--tls")),
        77,
        "tls failed: the server's certificate",
    );
}

#[test]
fn ping_and_run_work_over_tls() {
    let tls = TlsFixture::new();
    tls.write(&tls.authority.identity(&["127.0.0.1"]));
    let server = tls.serve(&[]);
    let ping = tls.ping(&server.address(), &[]);
    assert_eq!(ping.status.code(), Some(0), "{}", stderr(&ping));
    let line = stdout(&ping);
    let places: Vec<_> =
        ["connect ", "tls ", "authenticate ", "acquire ", "release "].map(|step| line.find(step)).to_vec();
    assert!(places.iter().all(Option::is_some) && places.is_sorted(), "{line}");
    let mut run = server.run(&["--tls-ca", &tls.evidence.text("ca"), "k", "--", "echo", "inside"]);
    assert_eq!(stdout(&output(&mut run)), "inside\n");
    // The environment variables work too.
    let mut run = server.run(&["k", "--", "echo", "inside"]);
    run.env("TICKETING_TLS_CA", tls.evidence.path("ca"));
    assert_eq!(stdout(&output(run.env("TICKETING_TLS", "1"))), "inside\n");
    let mut ping = ticketing("ping");
    assert_fails(&output(ping.env("TICKETING_TLS", "maybe")), 64, "environment variable TICKETING_TLS\n");
    assert_fails(&output(ping.env("TICKETING_TLS", "1").arg("--tls=maybe")), 64, "neither true nor false");
    let mut ping = ticketing("ping");
    ping.env("TICKETING_TLS_CA", "ca").arg("--tls-dangerously-without-verification");
    assert_fails(&output(&mut ping), 64, "environment variable TICKETING_TLS_CA\n");
    let mut run = ticketing("run");
    let unrelated = stderr(&output(run.env("TICKETING_TLS_CA", "ca")));
    assert!(unrelated.contains("<KEY>") && !unrelated.contains("TICKETING"), "{unrelated}");
}

#[test]
fn invalid_certificates_are_rejected_with_a_reason() {
    let tls = TlsFixture::new();
    let other = tls.evidence.write("other", Authority::new("other").pem());
    tls.write(&tls.authority.identity(&["127.0.0.1", "locks.example"]));
    let server = tls.serve(&[]);
    let address = server.address();
    let ping = |arguments: &[&str]| output(ticketing("ping").args(["-s", &address]).args(arguments));
    let (ca, untrusted) = (tls.evidence.text("ca"), "not signed by a trusted CA");
    assert_fails(&ping(&["--tls-ca", &other]), 77, untrusted);
    assert_fails(
        &ping(&["--tls-ca", &ca, "--tls-name", "else.example"]),
        77,
        "does not match the server name",
    );
    assert_fails(&ping(&["--tls-ca", &ca, "--tls-name", "no name"]), 64, "`no name` is neither");
    assert_fails(&ping(&["--tls-ca", &tls.evidence.text("none")]), 64, "cannot be read");
    assert_fails(
        &ping(&["--tls-ca", &ca, "--tls-dangerously-without-verification"]),
        64,
        "cannot be used with",
    );
    assert_eq!(ping(&["--tls-ca", &ca, "--tls-name", "locks.example"]).status.code(), Some(0));
    assert_eq!(ping(&["--tls-dangerously-without-verification"]).status.code(), Some(0));
    // `--tls` alone uses the system's trust store.
    let system = output(ticketing("ping").args(["-s", &address, "--tls"]).env("SSL_CERT_FILE", &other));
    assert_fails(&system, 77, untrusted);
    let system = output(ticketing("ping").args(["-s", &address, "--tls"]).env("SSL_CERT_FILE", &ca));
    assert_eq!(system.status.code(), Some(0), "{}", stderr(&system));
    let [first, second] = [&other, &ca].map(|file| fs::read_to_string(file).unwrap());
    tls.evidence.write("joined", first.trim_end().to_owned() + &second);
    let joined = tls.evidence.text("joined");
    let system = output(ticketing("ping").args(["-s", &address, "--tls"]).env("SSL_CERT_FILE", joined));
    assert_eq!(system.status.code(), Some(0), "{}", stderr(&system));

    // Retrying would not help, so `run` fails before its deadline.
    let started = Instant::now();
    let run = server.run_to_end(&["--tls-ca", &other, "-w", "255", "k", "--", "echo", "never"]);
    assert_fails(&run, 77, untrusted);
    assert_eq!(stdout(&run), "");
    assert!(started.elapsed() < Duration::from_mins(2), "{:?}", started.elapsed());
    // Another server may still start, so `run` warns and keeps waiting.
    let closed = ticketing_testkit::port::Port::reserve();
    let servers = format!("{address},{}", closed.address());
    let waits = ticketing("run")
        .args(["-s", &servers, "--tls-ca", &other, "-w", "5", "k", "--", "true"])
        .output()
        .expect("it starts");
    assert_fails(
        &waits,
        69,
        &format!("ticketing: {address}: TLS: the server's certificate is {untrusted}; retrying"),
    );
}

/// `run` rejects the certificate on both of its connections.
#[test]
fn a_run_that_refuses_the_certificate_leaves_one_warning() {
    let tls = TlsFixture::new();
    let other = tls.evidence.write("other", Authority::new("other").pem());
    tls.write(&tls.authority.identity(&["127.0.0.1"]));
    let mut server = tls.serve(&[]);
    let started = Instant::now();
    assert_fails(&server.run_to_end(&["--tls-ca", &other, "-w", "60", "k", "--", "true"]), 77, "not signed");
    eventually("the rejection is logged", || tls.evidence.read("log").contains("the peer sent TLS alert"));
    // Shutting down flushes the log.
    server.signal(Signal::SIGTERM);
    server.child.wait().expect("it ends");
    // The rate limit allows one warning per second.
    let most = 1 + started.elapsed().as_secs() as usize;
    let log = tls.evidence.read("log");
    let told = log.lines().filter(|line| line.contains(" WARN connection closed ")).count();
    assert!((1..=most).contains(&told), "{log}");
}

/// With an expired certificate, `--check-config` fails, startup logs an error, and a reload keeps the old
/// one.
#[test]
fn an_expired_server_certificate_is_reported() {
    let tls = TlsFixture::new();
    let names = ["127.0.0.1"];
    let check = || output(ticketing("serve").args(["--check-config", "--in-memory"]).args(tls.arguments()));
    tls.write(&tls.authority.identity(&names));
    let good = tls.serve(&[]);
    tls.write(&tls.authority.expired(&names));
    assert_fails(&check(), 64, "expired on 2000-01-01T00:00:00Z");
    tls.reload(&good, "keeping the current credentials");
    assert!(tls.evidence.read("log").contains("expired on 2000-01-01"), "{}", tls.evidence.read("log"));
    assert_eq!(tls.ping(&good.address(), &[]).status.code(), Some(0), "the old certificate is in use");
    drop(good);

    let bad = tls.serve(&[]);
    assert_fails(&tls.ping(&bad.address(), &[]), 77, "has expired");
    let is_logged = |line: &str| {
        ["ERROR", "clients will reject this server's certificate", "expired on 2000"]
            .iter()
            .all(|words| line.contains(words))
    };
    eventually("the event is logged", || tls.evidence.read("log").lines().any(is_logged));
}

/// A world-readable key or secret causes a warning, but does not prevent startup.
#[test]
fn world_readable_files_cause_a_warning() {
    let tls = TlsFixture::new();
    tls.write(&tls.authority.identity(&["127.0.0.1"]));
    let secret = tls.evidence.write("secret", "sixteen bytes or more");
    let mode = |name: &str, mode| {
        fs::set_permissions(tls.evidence.path(name), fs::Permissions::from_mode(mode)).expect("it is ours");
    };
    let check = || {
        let mut command = ticketing("serve");
        // Avoids a warning on hosts with a low open file limit.
        command.arg("--max-connections=100");
        // `/tmp` may be a tmpfs, which also gets a warning.
        command.args(["--state-dir", concat!(env!("CARGO_TARGET_TMPDIR"), "/never-created")]);
        let output = output(command.args(["--check-config", "--secret-file", &secret]).args(tls.arguments()));
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        stderr(&output)
    };
    mode("secret", 0o600);
    mode("key", 0o640);
    assert_eq!(check(), "");
    mode("secret", 0o644);
    mode("key", 0o604);
    let text = check();
    for (name, mode) in [("secret", "0644"), ("key", "0604")] {
        let path = tls.evidence.text(name);
        let is_about = |line: &str| {
            line.contains(&path) && line.contains(mode) && line.contains("accessible to other users")
        };
        assert!(text.lines().any(is_about), "{name}: {text}");
    }
    let server = tls.serve(&["--secret-file", &secret]);
    let is_logged =
        |name| tls.evidence.read("log").contains(&format!("{name} file {} is", tls.evidence.text(name)));
    eventually("warnings", || is_logged("secret") && is_logged("key"));
    drop(server);
}

/// A TLS mismatch between client and server gives a clear error on both sides (`N06`).
#[test]
fn a_tls_mismatch_is_explained() {
    let tls = TlsFixture::new();
    tls.write(&tls.authority.identity(&["127.0.0.1"]));
    let (inside, plain) = (tls.serve(&[]), Server::start());
    let address = inside.address();
    thread::scope(|scope| {
        scope.spawn(|| {
            assert_fails(&output(ticketing("ping").args(["-t", "5", "-s", &address])), 77, "require --tls");
        });
        scope.spawn(|| {
            assert_fails(&inside.run_to_end(&["-w", "5", "k", "--", "echo", "never"]), 69, "requires --tls");
        });
        scope.spawn(|| assert_fails(&tls.ping(&plain.address(), &[]), 69, "does not speak TLS"));
        scope.spawn(|| {
            let run = plain.run_to_end(&[
                "-w",
                "5",
                "--tls-ca",
                &tls.evidence.text("ca"),
                "k",
                "--",
                "echo",
                "never",
            ]);
            assert_fails(&run, 69, "does not speak TLS");
        });
    });
    // The server closes a plaintext connection immediately and logs the reason.
    let mut unauthenticated = Wire::silent(&address);
    unauthenticated.peer.send(b"GET / HTTP/1.1\r\n\r\n");
    let mut heard = Vec::new();
    // The connection ends with either EOF or a reset.
    let _ = unauthenticated.peer.stream.read_to_end(&mut heard);
    assert!(!heard.starts_with(b"sha256"), "{heard:?}");
    eventually("a line in the log", || tls.evidence.read("log").contains("the peer does not speak TLS"));
}

/// `--check-config` performs the same validation as startup.
#[test]
fn wrong_certificates_and_keys_are_refused_at_the_start_with_their_reason() {
    let tls = TlsFixture::new();
    let own = tls.authority.identity(&["127.0.0.1"]);
    let check = |arguments: &[String]| {
        output(ticketing("serve").args(["--check-config", "--in-memory"]).args(arguments))
    };
    let all = tls.arguments();
    assert_fails(&check(&all), 64, "cannot be read");
    tls.write(&own);
    assert_eq!(check(&all).status.code(), Some(0), "{}", stderr(&check(&all)));
    assert_fails(&check(&all[..2]), 64, "--tls-key");
    assert_fails(&check(&all[2..]), 64, "--tls-cert");
    tls.evidence.write("key", tls.authority.identity(&["127.0.0.1"]).key);
    assert_fails(&check(&all), 64, "key does not match");
    tls.evidence
        .write("key", "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n");
    assert_fails(&check(&all), 64, "encrypted with a password");
    tls.evidence.write("cert", "");
    assert_fails(&check(&all), 64, "no `BEGIN CERTIFICATE`");
    // The paths can also come from the configuration file.
    tls.write(&own);
    let [_, cert, _, key] = tls.arguments();
    let config = tls.evidence.write("config", format!("tls-cert = {cert:?}\ntls-key = {key:?}\n"));
    assert_eq!(check(&["--config".into(), config]).status.code(), Some(0));
}

/// SIGHUP replaces the certificate, key and secret atomically: if one is invalid, none changes.
#[test]
fn sighup_reloads_certificate_key_and_secret_atomically() {
    const READ: &str = "credentials reloaded";
    const KEPT: &str = "keeping the current credentials";
    let tls = TlsFixture::new();
    let other = Authority::new("other");
    let other_ca = tls.evidence.write("other", other.pem());
    let secret = tls.evidence.write("secret", "the first secret, 16+\n");
    let first = tls.evidence.write("first", "the first secret, 16+\n");
    tls.write(&tls.authority.identity(&["127.0.0.1"]));
    let server = tls.serve(&["--secret-file", &secret]);
    let address = server.address();
    let code = |ca: &str, secret: &str| {
        let mut ping = ticketing("ping");
        output(ping.args(["-s", &address, "--tls-ca", ca, "--secret-file", secret])).status.code()
    };
    let ca = tls.evidence.text("ca");
    assert_eq!(code(&ca, &first), Some(0));
    // An existing holder survives all of the reloads.
    let mark = tls.evidence.text("go");
    let script = format!("echo up; while ! [ -e '{mark}' ]; do sleep 0.02; done");
    let mut command = server.run(&["--tls-ca", &ca, "--secret-file", &first, "-v", "held", "--", "sh", "-c"]);
    command.arg(&script).stdout(Stdio::piped());
    let mut holder = Running::spawn_piped(&mut command);
    let mut up = String::new();
    BufReader::new(holder.0.stdout.take().expect("a pipe")).read_line(&mut up).expect("UTF-8");

    // A new secret and a certificate without its key: nothing changes.
    tls.evidence.write("secret", "the second secret, 16+\n");
    tls.evidence.write("cert", other.identity(&["127.0.0.1"]).certificate);
    tls.reload(&server, KEPT);
    assert!(tls.evidence.read("log").contains("key does not match"), "{}", tls.evidence.read("log"));
    assert_eq!(code(&ca, &first), Some(0));
    // A valid certificate and a secret that is too short: nothing changes.
    tls.write(&other.identity(&["127.0.0.1"]));
    tls.evidence.write("secret", "short\n");
    tls.reload(&server, KEPT);
    assert_eq!(code(&ca, &first), Some(0));
    // Both are valid, so both take effect.
    tls.evidence.write("secret", "the second secret, 16+\n");
    tls.reload(&server, READ);
    assert_eq!(code(&ca, &first), Some(77));
    assert_eq!(code(&other_ca, &first), Some(77));
    assert_eq!(code(&other_ca, &secret), Some(0));

    fs::write(&mark, "").expect("written");
    assert_eq!(holder.code(), Some(0));
    let text = holder.stderr();
    assert!(text.contains("held: released"), "{text}");
    let log = tls.evidence.read("log");
    assert!(!log.contains("second secret") && !log.contains("PRIVATE"), "{log}");
}

#[test]
fn sighup_without_files_is_harmless() {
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
fn pending_tls_handshakes_do_not_delay_shutdown() {
    let tls = TlsFixture::new();
    tls.write(&tls.authority.identity(&["127.0.0.1"]));
    let mut server = tls.serve(&[]);
    let began = Instant::now();
    let silent: Vec<_> = (0..10).map(|_| Wire::silent(&server.address())).collect();
    let mut half = Wire::silent(&server.address());
    half.peer.send(b"\x16\x03\x01\x02\x00\x01");
    // A successful ping shows that the earlier connections have been accepted.
    assert_eq!(tls.ping(&server.address(), &[]).status.code(), Some(0));
    server.signal(Signal::SIGTERM);
    assert_eq!(server.child.wait().expect("it ends").code(), Some(0));
    // The handshakes would time out 10 s after they began.
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    drop((silent, half));
}

#[test]
#[ignore = "needs openssl"]
fn an_openssl_server_with_an_invalid_certificate_is_rejected() {
    let tls = TlsFixture::new();
    let names = ["127.0.0.1"];
    for (identity, code, words) in [
        (
            Authority::new("other").identity(&names),
            77,
            "tls failed: the server's certificate is not signed by",
        ),
        (
            tls.authority.identity(&["locks.example"]),
            77,
            "tls failed: the server's certificate does not match the server name",
        ),
        (tls.authority.expired(&names), 77, "tls failed: the server's certificate has expired"),
        // With a valid certificate, `ping` waits for the challenge, which OpenSSL never sends.
        (tls.authority.identity(&names), 77, "authenticate failed"),
    ] {
        tls.write(&identity);
        let server = openssl::Server::start(&tls.evidence.path("cert"), &tls.evidence.path("key"));
        assert_fails(&tls.ping(&server.address.to_string(), &["-t", "5"]), code, words);
    }
}

#[test]
fn killing_run_releases_the_lock_over_tls() {
    let tls = TlsFixture::new();
    tls.write(&tls.authority.identity(&["127.0.0.1"]));
    let secret = "sixteen bytes or more";
    let server = tls.serve(&["--secret-file", &tls.evidence.write("secret", secret)]);
    let up = tls.evidence.text("up");
    // The CA path is relative, and the monitor has a different working directory.
    let run = |arguments: &[&str]| {
        let mut command = server.run(&[&["--tls-ca", "ca"], arguments].concat());
        command.current_dir(tls.evidence.path("")).env("TICKETING_SECRET", secret);
        command
    };
    let script = format!("echo up > '{up}'; exec sleep 60");
    let mut first = Running::spawn(run(&["k", "--", "sh", "-c", &script]));
    tls.evidence.line("up");
    first.signal(Signal::SIGKILL);
    first.wait();
    assert_eq!(output(&mut run(&["-w", "30", "k", "--", "true"])).status.code(), Some(0));
}

#[test]
fn ping_names_the_connection_limit_of_a_tls_server() {
    let tls = TlsFixture::new();
    tls.write(&tls.authority.identity(&["127.0.0.1"]));
    let server = tls.serve(&["--max-connections", "1"]);
    let _open = Wire::silent(&server.address());
    assert_fails(&tls.ping(&server.address(), &[]), 69, "--max-connections");
}

/// Runs a shell script that calls OpenSSL in the fixture's directory.
fn generate(tls: &TlsFixture, script: &str) {
    let generated = output(Command::new("sh").args(["-ec", script]).current_dir(tls.evidence.path("")));
    assert!(generated.status.success(), "{}", stderr(&generated));
}

#[test]
#[ignore = "needs openssl"]
fn an_unsupported_signature_algorithm_is_named_by_the_server_and_the_client() {
    // Only the signature of the root does not matter.
    for (digests, faulty) in [("512 384 512", Some(1)), ("384 512 384", Some(2)), ("512 384 384", None)] {
        let tls = TlsFixture::new();
        let script = "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes'
            $new -sha$1 -subj /CN=root -keyout ca.key -out ca
            $new -sha$2 -subj /CN=middle -keyout middle.key -out middle -CA ca -CAkey ca.key
            $new -sha$3 -subj /CN=locks -keyout key -out leaf -CA middle -CAkey middle.key \\
                -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
            cat leaf middle ca > cert";
        generate(&tls, &format!("set -- {digests}\n{script}"));
        let server = tls.serve(&[]);
        let ping = tls.ping(&server.address(), &[]);
        eventually("the server logs its start", || {
            tls.evidence.read("log").contains("clients are not authenticated")
        });
        let log = tls.evidence.read("log");
        assert_eq!(log.matches("signature algorithm").count(), usize::from(faulty.is_some()), "{log}");
        match faulty {
            Some(number) => {
                assert!(log.contains(&format!("certificate {number}: ")), "{log}");
                assert_fails(&ping, 77, "signature algorithm");
            }
            None => assert!(ping.status.success(), "{}", stderr(&ping)),
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn the_advice_for_an_ecdsa_key_without_its_public_key_works() {
    let tls = TlsFixture::new();
    tls.write(&tls.authority.identity(&["127.0.0.1"]));
    generate(
        &tls,
        "openssl ec -in key -no_public | openssl pkcs8 -topk8 -nocrypt -out key.pem; cp key.pem key",
    );
    let check = || output(ticketing("serve").args(["--check-config", "--in-memory"]).args(tls.arguments()));
    let advice = "openssl ec -in key.pem -out new.pem";
    assert_fails(&check(), 64, advice);
    generate(&tls, &format!("{advice}; cp new.pem key"));
    assert!(check().status.success(), "{}", stderr(&check()));
}
