//! Mutation tests of the `extension/` cases. A mutant is a real server whose frames are rewritten in transit.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;

use ticketing_conformance::case::Outcome;
use ticketing_conformance::select::Selection;
use ticketing_conformance::server::{Suite, cases, tcp};
use ticketing_conformance::wire::v3::Frame;
use ticketing_host::server::{ServerConfig, fresh_tokens};
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::server::Running;

const SECRET: &[u8] = b"the secret of this test";

type Rewrite = fn(&mut Frame);

/// A server bug. `Request` and `Reply` rewrite every frame with the given op.
#[derive(Clone, Copy)]
enum Mutant {
    None,
    Request(u8, Rewrite),
    Reply(u8, Rewrite),
    /// Selects the extension whatever the mask is.
    AnyMask,
}

/// Makes each copy of an acquire a new request, by mixing the attempt into the request id.
fn forget_request_id(acquire: &mut Frame) {
    acquire.fields[4] ^= acquire.fields[21];
}

/// Removes the position from an acquire with one key and no label.
fn forget_position(acquire: &mut Frame) {
    acquire.fields.truncate(28 + usize::from(acquire.fields[27]));
}

fn withdraw_as_cancel(withdraw: &mut Frame) {
    withdraw.op = b'C';
    withdraw.fields.truncate(16);
}

const MUTANTS: &[(&str, Mutant)] = &[
    ("shared-locks", Mutant::Request(b'A', |frame| frame.fields[28] = b'x')),
    ("wrong-secret", Mutant::Reply(b'E', |frame| frame.fields = b"bad_request".to_vec())),
    ("invalid-mask", Mutant::AnyMask),
    ("largest-acquire", Mutant::Request(b'A', |frame| frame.fields.truncate(2048))),
    ("invalid-fields", Mutant::Request(b'A', |frame| frame.fields[24] = frame.fields[24].min(250))),
    ("malformed-frames", Mutant::Reply(b'E', |frame| frame.fields = b"bad_op".to_vec())),
    ("resume-hold", Mutant::Request(b'A', forget_request_id)),
    ("resume-waiter", Mutant::Request(b'A', |frame| frame.fields[21] = 0)),
    ("cancel", Mutant::Request(b'C', |frame| frame.fields[0] ^= 1)),
    ("failure-is-final", Mutant::Request(b'C', |frame| frame.fields[0] ^= 1)),
    ("wrong-stamp", Mutant::Request(b'A', |frame| frame.fields[..4].fill(0))),
    ("copy-after-release", Mutant::Request(b'A', forget_request_id)),
    ("withdraw", Mutant::Request(b'W', withdraw_as_cancel)),
    ("resumed-grant-is-kept", Mutant::Request(b'W', withdraw_as_cancel)),
    ("queued-time", Mutant::Reply(b'A', |frame| frame.fields[9] += 1)),
    ("silent-waiter", Mutant::Reply(b'S', |frame| frame.op = b'T')),
    ("position", Mutant::Request(b'A', forget_position)),
    (
        "key-set",
        Mutant::Request(b'A', |frame| {
            frame.fields[26] = 1;
            forget_position(frame);
        }),
    ),
    ("renewal-extends", Mutant::Request(b'K', |frame| frame.fields[24] = 1)),
    ("resume-renews", Mutant::Request(b'A', |frame| frame.fields[24] -= 2 * frame.fields[21])),
    ("renewal-never-shortens", Mutant::Request(b'A', |frame| frame.fields[24] = 1)),
    ("renewal-must-match", Mutant::Reply(b'N', |frame| frame.op = b'K')),
    ("renewal-never-revives", Mutant::Reply(b'N', |frame| frame.op = b'K')),
];

/// Copies a stream to its end, applying `rewrite` to the frames with its op.
fn relay(mut from: impl Read, mut to: &TcpStream, rewrite: Option<(u8, Rewrite)>) -> io::Result<()> {
    let Some((op, rewrite)) = rewrite else { return io::copy(&mut from, &mut to).map(drop) };
    loop {
        let mut bytes = vec![0; 3];
        from.read_exact(&mut bytes)?;
        bytes.resize(3 + usize::from(u16::from_be_bytes([bytes[1], bytes[2]])), 0);
        from.read_exact(&mut bytes[3..])?;
        let (mut frame, _) = Frame::decode(&bytes).unwrap();
        if frame.op == op {
            rewrite(&mut frame);
        }
        to.write_all(&frame.encode())?;
    }
}

fn proxy(mut client: &TcpStream, mut server: &TcpStream, mutant: Mutant) -> io::Result<()> {
    let (mut requests, mut replies) = (BufReader::new(client), BufReader::new(server));
    let (mut challenge, mut response) = (String::new(), String::new());
    replies.read_line(&mut challenge)?;
    client.write_all(challenge.as_bytes())?;
    requests.read_line(&mut response)?;
    let (on_request, on_reply) = match (response.find(' '), mutant) {
        (None, _) | (_, Mutant::None) => (None, None),
        (Some(_), Mutant::Request(op, rewrite)) => (Some((op, rewrite)), None),
        (Some(_), Mutant::Reply(op, rewrite)) => (None, Some((op, rewrite))),
        (Some(space), Mutant::AnyMask) => {
            response.replace_range(space.., " AB\n");
            (None, None)
        }
    };
    server.write_all(response.as_bytes())?;
    thread::scope(|scope| {
        scope.spawn(|| relay(requests, server, on_request).and(server.shutdown(Shutdown::Write)));
        relay(replies, client, on_reply).and(client.shutdown(Shutdown::Write))
    })
}

fn connect(server: SocketAddr, mutant: Mutant) -> io::Result<TcpStream> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || proxy(&listener.accept()?.0, &tcp(server)?, mutant));
    tcp(address)
}

#[test]
#[ignore = "some mutants are detected only by a 10 s timeout"]
fn each_case_fails_on_its_mutant_and_passes_without_it() {
    assert_eq!(cases().iter().filter(|case| case.id.starts_with("extension/")).count(), MUTANTS.len());
    let config = ServerConfig::new(Secret::new(SECRET), fresh_tokens().unwrap());
    let server =
        Running::on(Adapter::Tokio.flavours()[0], &["127.0.0.1:0".parse().unwrap()], config).unwrap();
    let address = server.address();
    let run = move |case: &str, mutant| {
        let selection = Selection { prefixes: vec![format!("extension/{case}")], ..Selection::default() };
        Suite::new(move || connect(address, mutant)).secret(SECRET).select(selection).run()
    };
    thread::scope(|scope| {
        for &(case, mutant) in MUTANTS {
            scope.spawn(move || {
                let report = run(case, Mutant::None);
                assert_eq!(report.cases[0].outcome, Outcome::Passed, "{report}");
                let report = run(case, mutant);
                assert!(report.cases[0].is_failed(), "{case}: {report}");
            });
        }
    });
}
