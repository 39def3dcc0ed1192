//! Describes extended and V3 frames field by field, for transcripts and failure messages.

use super::number;
use super::v3::Frame;
use crate::transcript::{hex, readable};

use Field::{Bytes, Keys, Number, Repeated, Rest, Text};

/// The name and encoding of a field.
#[derive(Clone, Copy)]
enum Field {
    /// An integer of this many bytes.
    Number(&'static str, usize),
    /// 16 opaque bytes.
    Bytes(&'static str),
    /// A length, then text.
    Text(&'static str),
    /// A count, then that many keys.
    Keys(&'static str),
    /// Text up to the end of the body.
    Rest(&'static str),
    /// A group of fields that occurs any number of times.
    Repeated(&'static [Self]),
}

const ID: Field = Number("id", 8);
const TOKEN: Field = Number("token", 8);
const REQUEST: Field = Bytes("request");
const STAMP: Field = Number("stamp", 4);
const WAIT: Field = Number("wait", 2);
const LEASE: Field = Number("lease", 1);
const LIMIT: Field = Number("limit", 2);
const SLOT: Field = Number("slot", 2);
const QUEUED: Field = Number("queued ms", 4);
const HOLDS: Field = Number("holds", 2);
const WAITERS: Field = Number("waiters", 4);
const FLAGS: Field = Number("flags", 1);
const NUMBER: Field = Number("number", 8);
const TIME: Field = Number("time", 8);
const DUE: Field = Number("due", 8);
const KEY: Field = Text("key");
const KEYS: Field = Keys("keys");
const LABEL: Field = Text("label");
const REASON: Field = Text("reason");
const POSITION: Field = Bytes("position");
const VERSION: Field = Bytes("version");
const ATTEMPT: Field = Number("attempt", 2);
const HOLDERS: Field = Repeated(&[Number("holder", 8), SLOT, LIMIT, Number("age ms", 8), FLAGS, LABEL]);

/// The op, name and fields of each frame that one side of a protocol sends.
pub(crate) struct Layouts(&'static [(u8, &'static str, &'static [Field])]);

/// The requests of `XF-1`, `SH-11`, `CP-8` and `JB-16`.
pub(crate) const EXTENDED_REQUESTS: Layouts = Layouts(&[
    (b'A', "acquire", &[ID, STAMP, REQUEST, ATTEMPT, WAIT, LEASE, LABEL, KEYS, POSITION]),
    (b'G', "acquire", &[ID, LIMIT, STAMP, REQUEST, ATTEMPT, WAIT, LEASE, LABEL, KEYS, POSITION]),
    (b'R', "release", &[ID, TOKEN, KEY]),
    (b'K', "renew", &[ID, REQUEST, TOKEN, LEASE, KEY]),
    (b'C', "cancel", &[ID, REQUEST]),
    (b'W', "withdraw", &[ID, REQUEST, Number("acquire", 8), TOKEN]),
    (b'P', "ping", &[ID]),
    (b'O', "query", &[ID, WAIT, KEY, VERSION]),
    (b'X', "stop", &[ID, Number("query", 8)]),
    (b'V', "advance", &[ID, REQUEST, TOKEN, NUMBER, TIME, KEY]),
    (b'J', "report", &[ID, REQUEST, TOKEN, Number("result", 1), NUMBER, TIME, DUE, KEY, REASON]),
]);

/// The replies of `XF-1`, `SH-11`, `CP-8` and `JB-16`.
pub(crate) const EXTENDED_REPLIES: Layouts = Layouts(&[
    (b'A', "acquired", &[ID, TOKEN, QUEUED]),
    (b'G', "acquired", &[ID, TOKEN, QUEUED, SLOT]),
    (b'Q', "queued", &[ID, POSITION]),
    (b'T', "timed out", &[ID]),
    (b'D', "blocked", &[ID, KEY, HOLDS, WAITERS, FLAGS, HOLDERS]),
    (b'B', "busy", &[ID]),
    (b'F', "finished", &[ID]),
    (b'U', "superseded", &[ID]),
    (b'S', "stale", &[ID, STAMP]),
    (b'R', "released", &[ID]),
    (b'K', "renewed", &[ID]),
    (b'N', "not held", &[ID]),
    (b'C', "cancelled", &[ID, Number("effect", 1)]),
    (b'P', "pong", &[ID]),
    (b'I', "outcome unknown", &[ID]),
    (b'M', "moved", &[ID, Rest("leader")]),
    (b'E', "error", &[ID, Rest("reason")]),
    (b'L', "leader changed", &[Rest("leader")]),
    (b'O', "holders", &[ID, VERSION, HOLDS, WAITERS, Keys("needs"), HOLDERS]),
    (b'V', "checkpoint", &[ID, NUMBER, TOKEN, TIME, LABEL]),
    (b'J', "job", JOB),
]);

const JOB: &[Field] = &[
    ID,
    NUMBER,
    TOKEN,
    TIME,
    LABEL,
    DUE,
    Number("last success", 8),
    Number("started", 1),
    Number("failures", 4),
    Number("failed token", 8),
    TIME,
    LABEL,
    REASON,
];

/// The requests of `W3-4`.
pub(crate) const V3_REQUESTS: Layouts = Layouts(&[
    (b'A', "acquire", &[ID, Number("wait", 1), LEASE, Rest("key")]),
    (b'S', "acquire a set", &[ID, Number("wait", 1), LEASE, KEYS]),
    (b'R', "release", &[ID, TOKEN, Rest("key")]),
    (b'G', "release a set", &[ID, TOKEN, KEYS]),
]);

/// The replies of `W3-4`.
pub(crate) const V3_REPLIES: Layouts = Layouts(&[
    (b'A', "acquired", &[ID, TOKEN]),
    (b'S', "acquired", &[ID, TOKEN]),
    (b'R', "released", &[ID]),
    (b'G', "released", &[ID]),
    (b'N', "not held", &[ID]),
    (b'T', "timed out", &[ID]),
    (b'B', "busy", &[ID]),
    (b'I', "outcome unknown", &[ID]),
    (b'M', "moved", &[ID, Number("slot", 1)]),
    (b'E', "error", &[ID, Number("code", 1)]),
    (b'L', "leader changed", &[Number("slot", 1)]),
]);

impl Layouts {
    /// Describes the fields that `frame` has. Bytes that fit no field follow in hexadecimal.
    pub(crate) fn describe(&self, frame: &Frame) -> String {
        let layout = self.0.iter().find(|(op, ..)| *op == frame.op);
        let (name, fields) = layout.map_or(("unknown op", &[][..]), |&(_, name, fields)| (name, fields));
        let body = frame.body();
        let mut rest = &body[..];
        let mut parts = Vec::new();
        read_fields(fields, &mut rest, &mut parts);
        if !rest.is_empty() {
            parts.push(format!("undecoded bytes {}", hex(rest)));
        }
        let colon = if parts.is_empty() { "" } else { ": " };
        format!("{}, {name}{colon}{}", frame.op.escape_ascii(), parts.join(", "))
    }
}

/// Moves fields from `rest` to `parts`. Returns `None` at the first field that is incomplete.
fn read_fields(fields: &[Field], rest: &mut &[u8], parts: &mut Vec<String>) -> Option<()> {
    for field in fields {
        let mut unread = *rest;
        let part = match *field {
            Number(name, len) => format!("{name} {}", number(unread.split_off(..len)?)),
            Bytes(name) => format!("{name} {}", hex(unread.split_off(..16)?).replace(' ', "")),
            Text(name) => format!("{name} {}", read_text(&mut unread)?),
            Keys(name) => {
                let count = *unread.split_off_first()?;
                let keys: Option<Vec<_>> = (0..count).map(|_| read_text(&mut unread)).collect();
                format!("{name} [{}]", keys?.join(", "))
            }
            Rest(name) => format!("{name} {}", readable(std::mem::take(&mut unread))),
            Repeated(group) => loop {
                read_fields(group, rest, parts)?;
            },
        };
        parts.push(part);
        *rest = unread;
    }
    Some(())
}

fn read_text(rest: &mut &[u8]) -> Option<String> {
    let len = *rest.split_off_first()?;
    rest.split_off(..usize::from(len)).map(readable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vectors::{Vector, bytes};

    fn describe(layouts: &Layouts, bytes: &[u8]) -> String {
        layouts.describe(&Frame::decode(bytes).unwrap().0)
    }

    #[test]
    fn leader_announcement_has_no_id() {
        let long = describe(&EXTENDED_REPLIES, b"L\0\x0d10.0.0.2:5225");
        assert_eq!(long, r#"L, leader changed: leader "10.0.0.2:5225""#);
        assert_eq!(describe(&EXTENDED_REPLIES, b"L\0\0"), r#"L, leader changed: leader """#);
        assert_eq!(describe(&V3_REPLIES, b"L\0\x01\xff"), "L, leader changed: slot 255");
    }

    #[test]
    fn malformed_frame_shows_its_undecoded_bytes() {
        let release = Frame::new(b'R', 1, bytes("00*7 07 05 6b"));
        assert_eq!(EXTENDED_REQUESTS.describe(&release), "R, release: id 1, token 7, undecoded bytes 05 6b");
        assert_eq!(describe(&EXTENDED_REQUESTS, b"?\0\0"), "?, unknown op");
    }

    #[test]
    fn example_session_matches_its_descriptions() {
        let document = include_str!("../../EXTENSION.md");
        let (_, session) = document.split_once("## Example session").unwrap();
        let lines: Vec<_> = session.split("```").nth(1).unwrap().lines().collect();
        let nonce = lines[2].strip_prefix("S→C1  sha256 ").unwrap();
        assert_eq!(lines[3], format!("C1→S  {} AB", crate::wire::response(b"secret", nonce.as_bytes())));
        let frames: Vec<_> = lines[4..].array_windows().filter(|[line, _]| line.contains('→')).collect();
        assert!(!frames.is_empty());
        for [line, description] in frames {
            let (direction, digits) = line.split_once(' ').unwrap();
            let layouts = if direction.starts_with('S') { &EXTENDED_REPLIES } else { &EXTENDED_REQUESTS };
            let (frame, _) = Frame::decode(&bytes(digits)).unwrap();
            assert_eq!(frame.encode(), bytes(digits));
            assert_eq!(layouts.describe(&frame), description.trim());
        }
    }

    #[test]
    fn valid_vectors_are_decoded_to_their_last_byte() {
        let files = [
            include_str!("../../vectors/extension.txt"),
            include_str!("../../vectors/sharing.txt"),
            include_str!("../../vectors/checkpoints.txt"),
            include_str!("../../vectors/jobs.txt"),
        ];
        for file in files {
            let vectors = Vector::parse(file);
            let valid: Vec<_> = vectors.iter().filter(|vector| vector.one("end") == "between").collect();
            assert!(!valid.is_empty());
            for vector in valid {
                let layouts =
                    if vector.one("side") == "client" { &EXTENDED_REQUESTS } else { &EXTENDED_REPLIES };
                let text = describe(layouts, &vector.stream());
                assert!(
                    !text.contains("undecoded") && !text.contains("unknown op"),
                    "{}: {text}",
                    vector.one("case")
                );
            }
        }
    }
}
