//! The extended codec against `conformance/vectors/extension.txt`, `sharing.txt`, `checkpoints.txt` and `jobs.txt`.

use std::time::Duration;

use proptest::prelude::*;
use ticketing_proto::checkpoint::{Report, RunResult};
use ticketing_proto::id::{Position, Token};
use ticketing_proto::key::Key;
use ticketing_proto::label::Label;
use ticketing_proto::sharing::{Holder, KeyState, Limit, Version};
use ticketing_proto::wire::auth::{self, Secret, Verdict};
use ticketing_proto::wire::extended::{
    self, Acquire, Decoder, Features, Malformed, Reason, Refused, Reply, Request,
};
use ticketing_proto::wire::{FromClient, FromServer};
use ticketing_test_support::frames::hex;
use ticketing_test_support::messages;

use super::text::{Case, cases};

/// Returns the cases that have `field`, each with the features that its file assumes.
fn cases_with(field: &str) -> Vec<(Case, Features)> {
    let fields =
        ["side", "frame", "end", "at", "secret", "offered", "answer", "nonce", "verdict", "selected"];
    let mut found = Vec::new();
    for (file, features) in [
        ("extension.txt", Features::EXTENDED),
        ("sharing.txt", Features::SHARING),
        ("checkpoints.txt", Features::CHECKPOINTS),
        ("jobs.txt", Features::JOBS),
    ] {
        let mut cases = cases(file, &fields);
        cases.retain(|case| case.field(field).is_some());
        assert!(!cases.is_empty());
        found.extend(cases.into_iter().map(|case| (case, features)));
    }
    found
}

fn describe(request: Request<'_>) -> String {
    match request {
        Request::Acquire(Acquire { id, stamp, request, attempt, wait, lease, label, keys, position }) => {
            let keys: Vec<_> = keys.as_slice().iter().map(|key| hex(key.as_bytes())).collect();
            let position = position.map_or_default(|position| hex(&position.to_bytes()));
            let (request, lease, label, keys) =
                (request.expose_hex(), lease.secs(), hex(label.as_bytes()), keys.join(","));
            format!(
                "acquire id={id} stamp={stamp} request={request} attempt={attempt} wait={wait} \
                 lease={lease} label={label} keys={keys} position={position}"
            )
        }
        Request::Release { id, token, key } => {
            format!("release id={id} token={token} key={}", hex(key.as_bytes()))
        }
        Request::Renew { id, request, token, lease, key } => format!(
            "renew id={id} request={} token={token} lease={} key={}",
            request.expose_hex(),
            lease.secs(),
            hex(key.as_bytes())
        ),
        Request::Cancel { id, request } => format!("cancel id={id} request={}", request.expose_hex()),
        Request::Withdraw { id, request, acquire, token } => format!(
            "withdraw id={id} request={} acquire={acquire} token={}",
            request.expose_hex(),
            token.map_or(0, Token::value)
        ),
        Request::Ping { id } => format!("ping id={id}"),
        Request::AcquireLimited { acquire, limit } => {
            let fields =
                describe(Request::Acquire(acquire)).replace(" stamp", &format!(" limit={limit} stamp"));
            fields.replace("acquire", "acquire_limited")
        }
        Request::Query { id, wait, key, version } => {
            let version = version.map_or_default(|version| version.to_string());
            format!("query id={id} wait={wait} key={} version={version}", hex(key.as_bytes()))
        }
        Request::Stop { id, query } => format!("stop id={id} query={query}"),
        Request::Advance { id, request, token, number, time, key } => format!(
            "advance id={id} request={} token={token} number={number} time={time} key={}",
            request.expose_hex(),
            hex(key.as_bytes())
        ),
        Request::Report { id, request, token, key, report: Report { result, number, time, due, .. } } => {
            let (result, reason) = match result {
                RunResult::Failure(reason) => (2, hex(reason.as_bytes())),
                other => (u8::from(other == RunResult::Start), String::new()),
            };
            format!(
                "report id={id} request={} token={token} result={result} number={number} time={time} due={due} \
                 key={} reason={reason}",
                request.expose_hex(),
                hex(key.as_bytes())
            )
        }
        other => panic!("no notation for {other:?}"),
    }
}

/// Returns the messages, the final state, and the valid messages encoded again.
fn decode<'a>(
    (is_client, features): (bool, Features),
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<String>, String, Vec<u8>) {
    let mut requests = Decoder::<FromClient>::with_features(features);
    let mut replies = Decoder::<FromServer>::with_features(features);
    let (mut texts, mut encoded) = (Vec::new(), Vec::new());
    let result = pieces.into_iter().try_for_each(|mut piece| {
        while is_client && let Some(frame) = requests.next(&mut piece)? {
            texts.push(match Request::parse(frame)? {
                Ok(request) => {
                    request.encode(&mut encoded);
                    describe(request)
                }
                Err(Refused { id, reason, .. }) => format!("refused {reason} id={id}"),
            });
        }
        while let Some(frame) = replies.next(&mut piece)? {
            let reply = Reply::parse(frame)?;
            match reply {
                Reply::Blocked { id, blocker } => {
                    extended::encode_blocked(id, &blocker.decode(), &mut encoded);
                }
                Reply::Holders { id, state } => extended::encode_holders(id, &state.decode(), &mut encoded),
                Reply::Job { id, checkpoint } => extended::encode_job(id, &checkpoint.decode(), &mut encoded),
                _ => reply.encode(&mut encoded),
            }
            texts.push(messages::describe(reply));
        }
        Ok::<(), Malformed>(())
    });
    let end = match result {
        Err(error) if is_client => &format!("fatal {}", error.reason()),
        Err(_) => "fatal malformed",
        Ok(()) if requests.is_mid_frame() || replies.is_mid_frame() => "inside",
        Ok(()) => "between",
    };
    (texts, end.to_owned(), encoded)
}

#[test]
fn frames_match_the_vectors_however_they_are_split() {
    for (case, features) in cases_with("end") {
        let selected = case.field("selected").and_then(|bits| Features::from_bits(bits.parse().unwrap()));
        let side = (case.field("side") == Some("client"), selected.unwrap_or(features));
        let (name, stream) = (case.name(), case.stream());
        let whole = decode(side, [&stream[..]]);
        let (texts, end, encoded) = &whole;
        assert_eq!(*texts, case.fields("frame").collect::<Vec<_>>(), "{name}");
        assert_eq!(Some(&**end), case.field("end"), "{name}");
        if end == "between" && !texts[0].starts_with("refused") {
            assert_eq!(*encoded, stream, "{name}");
        }
        assert_eq!(decode(side, stream.chunks(1)), whole, "{name}");
        for at in 0..stream.len().min(200) {
            assert_eq!(decode(side, [&stream[..at], &stream[at..]]), whole, "{name}, split at {at}");
        }
        if let Some(at) = case.field("at") {
            let at: usize = at.parse().unwrap();
            assert_eq!(decode(side, [&stream[..at]]).1, *end, "{name}");
            assert_ne!(decode(side, [&stream[..at - 1]]).1, *end, "{name}");
        }
    }
}

#[test]
fn offers_match_the_vectors() {
    for (case, known) in cases_with("offered") {
        let stream = case.stream();
        let nonce = auth::parse_challenge(stream.trim_ascii_end()).unwrap();
        let offered = extended::offered(nonce);
        assert_eq!(Some(&*offered.bits().to_string()), case.field("offered"), "{}", case.name());
        let mut answer = auth::respond(&Secret::new(case.secret()), nonce).to_vec();
        let masks = [known, Features::CHECKPOINTS, Features::EXTENDED];
        if let Some(selected) = masks.into_iter().find(|&mask| known.contains(mask) && offered.contains(mask))
        {
            extended::encode_selection(selected, &mut answer);
        }
        assert_eq!(str::from_utf8(&answer).ok(), case.field("answer"), "{}", case.name());
    }
}

#[test]
fn selections_match_the_vectors() {
    for (case, _) in cases_with("verdict") {
        let (stream, nonce) = (case.stream(), case.field("nonce").unwrap().as_bytes());
        let (response, selected) =
            extended::split_selection(stream.strip_suffix(b"\n").unwrap(), extended::offered(nonce));
        let verdict = match auth::verify(&Secret::new(case.secret()), nonce, response) {
            Verdict::Accepted => "accepted",
            Verdict::Wrong => "auth_failed",
            Verdict::Malformed => "bad_request",
        };
        assert_eq!(Some(verdict), case.field("verdict"), "{}", case.name());
        assert_eq!(Some(&*selected.bits().to_string()), case.field("selected"), "{}", case.name());
    }
}

#[test]
fn a_future_reason_is_not_a_protocol_violation() {
    assert_eq!(Reason::from_bytes(b"over_quota"), Reason::Unknown);
}

#[test]
fn debug_output_omits_request_ids() {
    let (bytes, mut decoder) = (messages::cancel(1, 0xdede), Decoder::<FromClient>::new());
    let (mut front, mut back) = bytes.split_at(bytes.len() - 1);
    assert_eq!(decoder.next(&mut front), Ok(None));
    let buffered = format!("{decoder:?}");
    let frame = decoder.next(&mut back).unwrap().unwrap();
    let text = format!("{buffered} {frame:?} {:?}", Request::parse(frame));
    assert!(!text.contains("222") && !text.contains("dede"), "{text}");
}

fn decode_state(mut frame: &[u8]) -> KeyState {
    let mut decoder = Decoder::<FromServer>::with_features(Features::SHARING);
    match Reply::parse(decoder.next(&mut frame).unwrap().unwrap()).unwrap() {
        Reply::Holders { state, .. } if frame.is_empty() => state.decode(),
        other => panic!("{other:?} and {} more bytes", frame.len()),
    }
}

#[test]
fn a_reply_lists_up_to_the_maximum_number_of_holders() {
    let (mut state, mut frame) = (KeyState::default(), Vec::new());
    state.holders = (1..=200).filter_map(Token::new).map(Holder::new).collect();
    state.holder_count = 200;
    extended::encode_holders(1, &state, &mut frame);
    assert_eq!(decode_state(&frame).holders, state.holders[..extended::MAX_LISTED_HOLDERS]);
}

#[test]
fn unknown_flags_are_ignored() {
    let (mut state, mut frame) = (KeyState::default(), Vec::new());
    (state.holders, state.holder_count) = (vec![Holder::new(Token::new(7).unwrap())], 1);
    extended::encode_holders(1, &state, &mut frame);
    *frame.iter_mut().nth_back(1).unwrap() = 0xfe;
    assert_eq!(decode_state(&frame), state);
}

proptest! {
    #[test]
    fn a_key_state_keeps_the_oldest_holders_that_fit(
        version: [u8; 16],
        needs in prop::collection::btree_set("[a-z]{1,128}", 0..=15),
        holders in prop::collection::vec((1..=u64::MAX, 1..=u16::MAX, any::<(u16, u64, bool)>(), ".{0,50}"), 0..40),
    ) {
        let mut state = KeyState::default();
        (state.version, state.holder_count) = (Version::from_bytes(version), holders.len() as u16);
        state.needs = needs.iter().map(|key| Key::new(key.as_bytes()).unwrap()).collect();
        for (token, limit, (slot, age_ms, renews), label) in holders {
            let mut holder = Holder::new(Token::new(token).unwrap());
            (holder.slot, holder.limit, holder.renews) = (slot, Limit::new(limit).unwrap(), renews);
            (holder.age, holder.label) = (Duration::from_millis(age_ms), Label::truncated(&label));
            state.holders.push(holder);
        }
        let mut out = b"earlier output".to_vec();
        extended::encode_holders(1, &state, &mut out);
        let frame = out.strip_prefix(b"earlier output").unwrap();
        let decoded = decode_state(frame);
        let omitted = state.holders.split_off(decoded.holders.len());
        prop_assert_eq!(&decoded, &state);
        prop_assert_eq!(decoded.is_truncated(), !omitted.is_empty());
        if let Some(next) = omitted.first() {
            prop_assert!(frame.len() - 3 + 22 + next.label.as_bytes().len() > extended::MAX_BODY_LEN);
        }
    }

    #[test]
    fn sharing_requests_round_trip(
        id in 1..=u64::MAX,
        limit in 1..=u16::MAX,
        (wait, version, query) in any::<(u16, Option<[u8; 16]>, u64)>(),
        key in "[^ ,\n]{1,32}",
        piece in 1..100_usize,
    ) {
        let bytes = [
            messages::acquire_limited(id, id, &key, limit, |acquire| acquire.wait = wait),
            messages::query(id, &key, version.map(Version::from_bytes), wait),
            messages::stop(id, query),
        ].concat();
        let (texts, end, encoded) = decode((true, Features::SHARING), bytes.chunks(piece));
        prop_assert_eq!((texts.len(), &*end, encoded), (3, "between", bytes));
    }

    #[test]
    fn an_offer_is_a_valid_nonce_and_keeps_its_random_tail(random: [u8; 32], bits in 1..4096_u16) {
        let mut nonce = auth::nonce_text(&random);
        extended::offer(Features::from_bits(bits).unwrap(), &mut nonce);
        prop_assert_eq!(&nonce[10..], &auth::nonce_text(&random)[10..]);
        let line = [b"sha256 ", &nonce[..]].concat();
        prop_assert_eq!(extended::offered(auth::parse_challenge(&line).unwrap()).bits(), bits);
    }

    #[test]
    fn acquires_round_trip(
        (id, request) in (1..=u64::MAX, 1..=u64::MAX),
        numbers: (u32, u16, u16),
        position: Option<[u8; 16]>,
        label in ".{0,130}",
        keys in prop::collection::btree_set("[^ ,\n]{1,32}", 1..=16),
        piece in 1..100_usize,
    ) {
        let mut sent = Vec::new();
        let bytes = messages::acquire_with(id, request, &Vec::from_iter(keys).join(","), |acquire| {
            (acquire.stamp, acquire.attempt, acquire.wait) = numbers;
            acquire.position = position.map(Position::from_bytes);
            acquire.label = Label::truncated(&label);
            sent.push(describe(Request::Acquire(acquire.clone())));
        });
        prop_assert_eq!(decode((true, Features::EXTENDED), bytes.chunks(piece)), (sent, "between".to_owned(), bytes));
    }
}
