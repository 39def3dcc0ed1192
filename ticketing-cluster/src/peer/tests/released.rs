//! Compatibility with peer messages captured from releases.

use bytes::BytesMut;
use hmac::Mac as _;
use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::LeaseSecs;
use ticketing_proto::lock::{self, Command, Keys};

use super::*;
use crate::order::Order;
use crate::peer::handshake::frames;
use crate::record::{Change, Content};

/// Returns a request and its response, captured from 0.1.1.
///
/// The comments in the captured files name each release by its commit, which docs/upgrading.md maps to a version.
fn captured(name: &str) -> [BytesMut; 2] {
    find(include_str!("0.1.1.txt"), name)
}

fn captured_0_1_2(name: &str) -> [BytesMut; 2] {
    find(include_str!("0.1.2.txt"), name)
}

fn captured_0_1_3(name: &str) -> [BytesMut; 2] {
    find(include_str!("0.1.3.txt"), name)
}

fn find(capture: &str, name: &str) -> [BytesMut; 2] {
    let mut lines = capture.lines();
    let line = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap();
    <[&str; 2]>::from(line.split_once(' ').unwrap()).map(|hex| {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    })
}

/// Decodes an exchange, and checks that this version encodes it identically.
fn decoded(exchange: [BytesMut; 2]) -> (Request, Response) {
    decoded_in(1, exchange)
}

fn decoded_in(protocol: u16, [request, response]: [BytesMut; 2]) -> (Request, Response) {
    let asked: Numbered<Request> = decode(&request).unwrap();
    let body = decode::<Numbered<Response>>(&response).unwrap().body.upgrade();
    assert_eq!(encode(&asked), request);
    assert_eq!(encode(&Numbered { number: asked.number, body: body.clone().downgrade(protocol) }), response);
    (asked.body, body)
}

macro_rules! assert_exchange {
    ($name:literal, $($pattern:tt)+) => {
        let exchange = decoded(captured($name));
        assert!(matches!(&exchange, $($pattern)+), "{exchange:?}");
    };
}

#[test]
fn elections_keep_their_encoding() {
    const LAST: Option<Place> = Some(Place { term: 1, index: 4 });
    const VOTE: Ballot = Ballot { is_won: false, ..BALLOT };
    assert_exchange!(
        "vote",
        (
            Request::Vote { ballot: VOTE, is_transfer: false, is_pre_vote: false, .. },
            Response::Vote { ballot: VOTE, last: None, is_granted: true }
        )
    );
    assert_exchange!(
        "transfer",
        (Request::Transfer { ballot: BALLOT, to: 2, last: LAST }, Response::Transfer(None))
    );
    assert_exchange!(
        "transfer_vote",
        (Request::Vote { last: LAST, is_transfer: true, is_pre_vote: false, .. }, _)
    );
    assert_exchange!(
        "miss",
        (
            Request::LeaderLost { leader: 2, last: Some(Place { term: 2, index: 8 }) },
            Response::LeaderLost(true)
        )
    );
}

#[test]
fn appends_keep_their_encoding() {
    let contents = |name| match decoded(captured(name)) {
        (Request::Append { ballot: BALLOT, records, .. }, Response::Append(AppendResult::All)) => {
            records.into_iter().map(|record| record.content).collect::<Vec<_>>()
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(contents("heartbeat"), []);
    let [Content::Members(members), Content::Blank] = &contents("members")[..] else {
        panic!("not the first entries")
    };
    assert_eq!(members.voters, [[1, 2, 3].into()]);
    assert_eq!(members.nodes[&3].client_address, "127.77.0.1:7223");
    let lead = Change::Lead { first_token: 1_885_518_390_998_691, least_token: 0 };
    assert_eq!(contents("lead"), [Content::Change(lead)]);
    let (keys, mut commands) = (Keys::one(KeyRef::new(b"report").unwrap()), Vec::new());
    Command::Grant { keys, lease: LeaseSecs::new(30).unwrap() }.write(&mut commands);
    let batch = Change::Batch { leadership: 2, number: 0, commands: commands.into() };
    assert_eq!(contents("grant"), [Content::Change(batch)]);
}

#[test]
fn membership_messages_keep_their_encoding() {
    assert_exchange!("refused", (_, Response::Refused(why)) if why.starts_with("it has just started"));
    assert_exchange!("bootstrap", (Request::Bootstrap { nodes }, Response::Ready(_)) if nodes[2].1 == "127.77.0.1:7303");
    assert_exchange!("member", (Request::Bootstrap { .. }, Response::Member));
    assert_exchange!("join", (Request::Join, Response::Ready(it)) if it.peer_address == "127.77.0.1:7304");
    assert_exchange!("add", (Request::Order(Order::Add { id: 4, .. }), Response::Order(Ok(()))));
    assert_exchange!("order", (Request::Order(Order::Transfer { to: Some(2) }), Response::Order(Ok(()))));
}

#[test]
fn reports_keep_their_encoding_and_imply_feature_level_1() {
    let (Request::Report, Response::Report(report)) = decoded(captured("report")) else {
        panic!("not a report")
    };
    assert_eq!((&*report.version, report.leader, report.applied, report.log_len), ("0.1.0", Some(1), 4, 618));
    assert_eq!((report.feature_level, report.max_feature_level), (1, 1));
    let (Request::Survey, Response::Survey(survey)) = decoded(captured("survey")) else {
        panic!("not a survey")
    };
    assert_eq!((&*survey.cluster, survey.by, survey.members.len()), ("shop", 1, 3));
    let follower = &survey.members[1];
    assert_eq!((follower.lag, follower.silent_millis, &follower.report), (Some(0), Some(169), &Ok(report)));
}

/// These bytes follow from the release's type definitions. The captured run transferred no snapshot.
#[test]
fn snapshot_parts_keep_their_encoding() {
    let exchange = decoded([&[0, 4, 1, 1, 1, 9, 1, b'x', 1][..], &[0, 4, 1, 1, 1, 1]].map(BytesMut::from));
    let (Request::Snapshot { ballot, at, part, is_last }, Response::Snapshot(vote)) = exchange else {
        panic!("{exchange:?}")
    };
    assert_eq!((ballot, at, &part[..], is_last, vote), (BALLOT, 9, &b"x"[..], true, Some(BALLOT)));
}

fn proof(role: &str, hello: &[u8], welcome: &[u8]) -> Bytes {
    let mac = primary(&node("shop", 1, SECRET)).proof(role, &[hello, welcome]).finalize().into_bytes();
    [&[1], &mac[..]].concat().into()
}

#[test]
fn proofs_match_those_of_the_release() {
    let [hello, welcome] = captured("hello");
    assert_eq!(["dialler", "acceptor"].map(|role| proof(role, &hello, &welcome)), captured("proof"));
}

/// Replays the captured handshake of release 0.1.1 against a current node, first as the initiator and then
/// as the acceptor. Returns the negotiated protocol versions.
async fn meet_release(level: u16) -> [Result<u16, String>; 2] {
    let [hello, welcome] = captured("hello").map(BytesMut::freeze);
    let current = node("shop", 9, SECRET);
    current.require_level(level);

    let (here, there) = duplex(4096);
    let mut release = frames(Box::new(there));
    let (accepted, ()) = tokio::join!(current.accept(Box::new(here)), async {
        release.send(hello.clone()).await.unwrap();
        let welcome = release.next().await.unwrap().unwrap();
        drop(release.send(proof("dialler", &hello, &welcome)).await);
    });

    let (here, there) = duplex(4096);
    let mut release = frames(Box::new(there));
    let (dialled, ()) = tokio::join!(current.initiate(Box::new(here), None, primary(&current)), async {
        let hello = release.next().await.unwrap().unwrap();
        assert!(hello.starts_with(b"ticketing peer\0\x01\x04shop"));
        release.send(welcome.clone()).await.unwrap();
        drop(release.send(proof("acceptor", &hello, &welcome)).await);
    });
    assert_eq!(current.met_base_peer.is_cancelled(), accepted.is_ok());
    [accepted, dialled].map(|met| met.map(|met| met.protocol).map_err(|error| error.to_string()))
}

#[tokio::test(start_paused = true)]
async fn the_release_is_accepted_until_the_feature_level_rises() {
    assert_eq!(meet_release(1).await, [Ok(1), Ok(1)]);
    for error in meet_release(2).await.map(Result::unwrap_err) {
        assert!(
            error.contains("supports feature level 1, but the cluster is at level 2; upgrade node"),
            "{error}"
        );
    }
}

fn appended(exchange: (Request, Response)) -> Content {
    match exchange {
        (Request::Append { mut records, .. }, Response::Append(AppendResult::All)) => {
            records.remove(0).content
        }
        other => panic!("{other:?}"),
    }
}

fn assert_commands_round_trip(exchange: (Request, Response)) {
    let Content::Change(Change::Batch { commands, .. }) = appended(exchange) else { panic!("not a batch") };
    let (mut rest, mut encoded) = (&commands[..], Vec::new());
    while !rest.is_empty() {
        lock::Change::read(&mut rest).unwrap().write(&mut encoded);
    }
    assert_eq!(encoded, commands);
}

#[test]
fn level_7_keeps_its_encoding() {
    let exchange = |name| decoded_in(6, find(include_str!("0.1.5.txt"), name));
    for name in ["success", "failure", "break"] {
        assert_commands_round_trip(exchange(name));
    }
    assert!(matches!(exchange("report"), (Request::Report, Response::Report(it)) if it.feature_level == 7));
    assert!(
        matches!(exchange("health"), (Request::Application(it), Response::Application(_)) if it == br#""health""#)
    );
}

#[test]
fn protocol_6_keeps_its_encoding() {
    let exchange = |name| decoded_in(6, find(include_str!("0.1.4.txt"), name));
    for name in ["read", "advance", "forget"] {
        assert_commands_round_trip(exchange(name));
    }
    assert!(matches!(exchange("seeded"), (Request::Bootstrap { .. }, Response::Seeded(_))));
    assert!(matches!(exchange("seed"), (Request::Seed { .. }, Response::Seed(page)) if !page.is_empty()));
    assert!(matches!(exchange("report"), (Request::Report, Response::Report(it)) if it.version == "0.1.4"));
    assert!(matches!(exchange("survey"), (Request::Survey, Response::Survey(it)) if it.members.len() == 3));
    assert!(matches!(exchange("trunk"), (Request::Trunk, Response::Tunnel)));
}

#[test]
fn protocol_5_keeps_its_encoding() {
    let exchange = |name| decoded_in(5, captured_0_1_3(name));
    for name in ["finish", "semaphore", "shared"] {
        assert_commands_round_trip(exchange(name));
    }
    assert!(matches!(exchange("report"), (Request::Report, Response::Report(it)) if it.version == "0.1.3"));
    assert!(matches!(exchange("survey"), (Request::Survey, Response::Survey(it)) if it.members.len() == 3));
    assert!(matches!(exchange("clock"), (Request::Clock, Response::Clock(_))));
    assert!(matches!(exchange("application"), (Request::Application(_), Response::Application(_))));
    assert!(matches!(exchange("trunk"), (Request::Trunk, Response::Tunnel)));
}

#[test]
fn protocol_3_keeps_its_encoding() {
    let exchange = |name| decoded_in(3, captured_0_1_2(name));
    assert_eq!(appended(exchange("level")), Content::Change(Change::Level { level: 3 }));
    for name in ["grant", "renew", "expire"] {
        assert_commands_round_trip(exchange(name));
    }
    let snapshot = include_bytes!("../../../tests/fixtures/0.1.2/with-snapshot/snapshot");
    assert!(matches!(
        exchange("snapshot"),
        (Request::Snapshot { at: 0, part, is_last: true, .. }, Response::Snapshot(Some(_))) if part == snapshot[..]
    ));
    assert!(matches!(exchange("report"), (Request::Report, Response::Report(it)) if it.feature_level == 3));
    assert!(matches!(exchange("survey"), (Request::Survey, Response::Survey(it)) if it.members.len() == 3));
    assert!(matches!(exchange("ages"), (Request::Ages, Response::Ages(_))));
    assert!(matches!(exchange("tunnel"), (Request::Tunnel, Response::Tunnel)));
}

#[tokio::test(start_paused = true)]
async fn later_releases_are_accepted_at_their_feature_level() {
    let captures = [
        (include_str!("0.1.2.txt"), 3, 3),
        (include_str!("0.1.3.txt"), 5, 5),
        (include_str!("0.1.4.txt"), 6, 6),
        (include_str!("0.1.5.txt"), 6, 7),
    ];
    for (capture, protocol, level) in captures {
        let [hello, welcome] = find(capture, "hello");
        assert_eq!(["dialler", "acceptor"].map(|role| proof(role, &hello, &welcome)), find(capture, "proof"));
        // The captured greeting expects the identity in the captured response.
        let (0, id, instance) = decode::<(u8, u64, u128)>(&welcome).unwrap() else { panic!("not a welcome") };
        let current =
            HandshakeContext::new("fixture".to_owned(), Identity { id, instance }, vec![Secret::new(SECRET)]);
        current.require_level(level);
        let (here, there) = duplex(4096);
        let mut release = frames(Box::new(there));
        let (accepted, ()) = tokio::join!(current.accept(Box::new(here)), async {
            release.send(hello.clone().freeze()).await.unwrap();
            let welcome = release.next().await.unwrap().unwrap();
            release.send(proof("dialler", &hello, &welcome)).await.unwrap();
        });
        assert_eq!(accepted.unwrap().protocol, protocol);
    }
}
