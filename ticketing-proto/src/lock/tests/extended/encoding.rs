//! Formats 2 to 4 of commands and holds.

use alloc::format;

use sha2::{Digest as _, Sha256};

use super::*;
use crate::sharing::Limit;

fn changes() -> [Change<'static>; 4] {
    [
        Change::Grant {
            keys: keys(&["a", "b"]),
            lease: lease(9),
            request: id(7),
            label: Some(Label::truncated("é")),
        },
        Change::Base(Command::Grant { keys: keys(&["c"]), lease: lease(5) }),
        Change::Renew { key: key("b"), token: token(1), lease: lease(30), total: millis(0x1_0203) },
        Change::Expire { keys: keys(&["a", "b"]), token: token(1), renewal: token(3) },
    ]
}

/// Returns the holds after the first three changes, without their checksum.
fn content() -> Vec<u8> {
    let [one, two, three] = [1, 2, 3].map(u64::to_be_bytes);
    let extended =
        [&one[..], b"\0\x1e\x02\x01a\x01b\x01", &id(7).expose(), &three, b"\0\0\0\x01\x02\x03\x02\xc3\xa9"];
    [&[2][..], &three, &two, &extended.concat(), &two, b"\0\x05\x01\x01c\0"].concat()
}

fn sealed(content: &[u8]) -> Vec<u8> {
    [content, &Sha256::digest(content)].concat()
}

fn encoded(holds: &Holds) -> Vec<u8> {
    let mut bytes = Vec::new();
    holds.write(&mut bytes);
    bytes
}

#[test]
fn changes_have_a_fixed_encoding() {
    let [one, three] = [1, 3].map(u64::to_be_bytes);
    let encodings = [
        [&b"\x02G\x02\x01a\x01b\0\x09"[..], &id(7).expose(), b"\x02\xc3\xa9"].concat(),
        b"\x01G\0\x05\x01\x01c".to_vec(),
        [&b"\x02K\x01b"[..], &one, b"\0\x1e\0\0\0\x01\x02\x03"].concat(),
        [&b"\x02E\x02\x01a\x01b"[..], &one, &three].concat(),
    ];
    for (change, expected) in changes().into_iter().zip(encodings) {
        let mut bytes = Vec::new();
        change.write(&mut bytes);
        assert_eq!(bytes, expected);
        assert_eq!(Change::read(&mut &bytes[..]), Ok(change));
        for len in 0..bytes.len() {
            assert_eq!(Change::read(&mut &bytes[..len]), Err(Malformed::Truncated));
        }
    }
}

#[test]
fn holds_use_format_2_only_while_an_extended_hold_exists() {
    let mut holds = Holds::new(token(1), [1, 2]);
    let [changes @ .., expiry] = changes();
    assert_eq!(changes.map(|change| holds.apply_change(&change)), [1, 2, 1].map(token).map(Effect::Granted));
    assert_eq!(encoded(&holds), sealed(&content()));
    let mut holds = Holds::read(&sealed(&content()), [3, 4]).unwrap();
    let duplicate = Change::Grant { keys: keys(&["d"]), lease: lease(9), request: id(7), label: None };
    assert_eq!(holds.apply_change(&duplicate), Effect::Held(token(1)));
    assert_eq!(encoded(&holds), sealed(&content()));
    assert_eq!(holds.apply_change(&expiry), Effect::Ended);
    assert_eq!((encoded(&holds)[0], holds.len()), (1, 1));
}

#[test]
fn finished_ids_use_format_3() {
    let finish = |number, evict| Change::Finish { request: id(number), evict };
    let mut bytes = Vec::new();
    finish(8, 2).write(&mut bytes);
    assert_eq!(bytes, [&b"\x03F"[..], &id(8).expose(), &[2]].concat());
    assert_eq!(Change::read(&mut &bytes[..]), Ok(finish(8, 2)));
    assert_eq!(Change::read(&mut &bytes[..18]), Err(Malformed::Truncated));
    bytes[0] = 2;
    assert_eq!(Change::read(&mut &bytes[..]), Err(Malformed::Op { found: b'F' }));

    let mut holds = Holds::read(&sealed(&content()), [3, 4]).unwrap();
    let effects =
        [(5, 9), (9, 0), (9, 1), (8, 1)].map(|(number, evict)| holds.apply_change(&finish(number, evict)));
    assert_eq!(effects, [Effect::Ended, Effect::Ended, Effect::NotCurrent, Effect::Ended]);
    let with_ids = |numbers: &[u64]| {
        let ids: Vec<u8> = numbers.iter().flat_map(|&number| id(number).expose()).collect();
        sealed(&[&[3], &content()[1..], &(numbers.len() as u64).to_be_bytes(), &ids].concat())
    };
    assert_eq!(encoded(&holds), with_ids(&[9, 8]));
    assert_eq!(encoded(&Holds::read(&with_ids(&[9, 8]), [5, 6]).unwrap()), with_ids(&[9, 8]));
    assert_eq!(Holds::read(&with_ids(&[9, 9]), [5, 6]).err(), Some(Malformed::RequestId));
    assert_eq!(Holds::read(&with_ids(&[]), [5, 6]).err(), Some(Malformed::HoldKind));
}

#[test]
fn shared_holds_use_format_4() {
    let share = |number, limit| {
        let limit = Limit::new(limit).unwrap();
        Change::Share { key: key("k"), lease: lease(9), request: id(number), label: None, limit }
    };
    let mut bytes = Vec::new();
    share(7, 3).write(&mut bytes);
    assert_eq!(bytes, [&b"\x04S\x01k\0\x09"[..], &id(7).expose(), b"\0\0\x03"].concat());
    assert_eq!(Change::read(&mut &bytes[..]), Ok(share(7, 3)));

    let mut holds = Holds::new(token(1), [1, 2]);
    let effects = [share(1, 3), share(2, 3), share(3, 3), share(4, 9)].map(|it| holds.apply_change(&it));
    assert_eq!(effects[2..], [Effect::Granted(token(3)), Effect::Held(token(1))]);
    holds.apply(&Command::Release { keys: keys(&["k"]), token: token(1) });
    // The limit and slot of the holds with tokens 2 and 3.
    let with_shares = |shares: [[u8; 2]; 2]| {
        let mut content = [&[4][..], &3_u64.to_be_bytes(), &2_u64.to_be_bytes()].concat();
        for (number, [limit, slot]) in (2_u64..).zip(shares) {
            content
                .extend([&number.to_be_bytes()[..], b"\0\x09\x01\x01k\x02", &id(number).expose()].concat());
            content.extend([&[0; 8][..], b"\0\0\0\0\x23\x28\0", &[0, limit, 0, slot]].concat());
        }
        sealed(&[content, [0; 8].to_vec()].concat())
    };
    let valid = with_shares([[3, 1], [3, 2]]);
    assert_eq!(encoded(&holds), valid);
    assert_eq!(encoded(&Holds::read(&valid, [3, 4]).unwrap()), valid);
    for invalid in [[[3, 1], [3, 1]], [[3, 1], [3, 3]], [[3, 1], [1, 0]], [[0, 0], [3, 1]]] {
        assert_eq!(Holds::read(&with_shares(invalid), [3, 4]).err(), Some(Malformed::Share), "{invalid:?}");
    }
}

#[test]
fn malformed_holds_are_rejected() {
    let cases = [
        (32, 2, Malformed::HoldKind),
        (48, 0, Malformed::RequestId),
        (56, 1, Malformed::Token { token: 1 }),
        (56, 4, Malformed::Token { token: 4 }),
        (64, 0xff, Malformed::Label),
    ];
    for (at, byte, error) in cases {
        let mut content = content();
        content[at] = byte;
        assert_eq!(Holds::read(&sealed(&content), [1, 2]).err(), Some(error));
    }
}

#[test]
fn debug_output_omits_encoded_request_ids() {
    let secret = Resumable { request: RequestId::from_bytes([171; 16]).unwrap(), ..copy(1, &["k"]) };
    let mut table = standalone(config());
    granted(table.acquire(secret.clone()));
    let now = table.now;
    let mut leader = Node { locks: Leader::new(now, config()), now };
    leader.locks.lead(now, &mut Inheritance::new(now, &Holds::new(token(1), [1, 2]), |_| secs(0), [3, 4]));
    assert_eq!(leader.acquire(secret), None);
    assert!(!format!("{:?} {:?}", table.locks.left(now, None), leader.locks).contains("171, 171"));
}
