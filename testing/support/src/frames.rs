//! Decodes frame streams to text, so that tests do not depend on the message types.

use ticketing_proto::key::KeyRef;
use ticketing_proto::wire::{
    Acquire, DecodeError, Decoder, Direction, Frame, FromClient, FromServer, MalformedReply, Release, Reply,
    Request,
};

/// A decoded frame: its description or `refused REASON`, and its raw bytes with the LF.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decoded {
    pub text: String,
    pub raw: Vec<u8>,
    /// The message encoded again, or `None` for a rejected frame.
    pub encoded: Option<Vec<u8>>,
}

/// The decoder's state at the end of the input.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum End {
    Between,
    Inside,
    Fatal(String),
}

/// A correctly delimited but invalid frame.
pub struct Refusal {
    reason: &'static str,
    is_fatal: bool,
}

/// A stream direction: requests or replies.
pub trait Side {
    type Frames: Direction;

    /// Parses a frame and returns its description and encoding.
    fn parse(frame: Frame<'_, Self::Frames>) -> Result<(String, Vec<u8>), Refusal>;

    fn reason(error: DecodeError) -> &'static str;
}

pub enum Requests {}
pub enum Replies {}

impl Side for Requests {
    type Frames = FromClient;

    fn parse(frame: Frame<'_, FromClient>) -> Result<(String, Vec<u8>), Refusal> {
        let request = Request::parse(frame)
            .map_err(|error| Refusal { reason: error.reason().as_str(), is_fatal: error.is_fatal() })?;
        let mut encoded = Vec::new();
        request.encode(&mut encoded);
        let text = match request {
            Request::Acquire(Acquire { wait, lease, owner, key }) => format!(
                "acquire wait={} lease={} owner={owner} key={}",
                wait.secs(),
                lease.secs(),
                hex(key.as_bytes())
            ),
            Request::Release(Release { token, key }) => {
                format!("release token={token} key={}", hex(key.as_bytes()))
            }
        };
        Ok((text, encoded))
    }

    fn reason(error: DecodeError) -> &'static str {
        error.reason().as_str()
    }
}

impl Side for Replies {
    type Frames = FromServer;

    fn parse(frame: Frame<'_, FromServer>) -> Result<(String, Vec<u8>), Refusal> {
        let reply = Reply::parse(frame).map_err(|error| Refusal {
            is_fatal: true,
            reason: match error {
                MalformedReply::ZeroToken => "zero_token",
                MalformedReply::ZeroOwner => "zero_owner",
                MalformedReply::BadKey(_) => "bad_key",
                MalformedReply::BadAddress => "bad_address",
                MalformedReply::UnknownReason => "unknown_reason",
                _ => "unknown error",
            },
        })?;
        let mut encoded = Vec::new();
        reply.encode(&mut encoded);
        let key_text = |key: KeyRef<'_>| hex(key.as_bytes());
        let text = match reply {
            Reply::Acquired { token, owner, key } => {
                format!("acquired token={token} owner={owner} key={}", key_text(key))
            }
            Reply::TimedOut { owner, key } => format!("timed_out owner={owner} key={}", key_text(key)),
            Reply::Busy { owner, key } => format!("busy owner={owner} key={}", key_text(key)),
            Reply::Released { token, key } => format!("released token={token} key={}", key_text(key)),
            Reply::NotHeld { token, key } => format!("not_held token={token} key={}", key_text(key)),
            Reply::Moved { leader } => format!("moved leader={leader}"),
            Reply::LeaderChanged { leader } => {
                format!("leader_changed leader={}", leader.unwrap_or_default())
            }
            Reply::Error(reason) => format!("error reason={reason}"),
        };
        Ok((text, encoded))
    }

    fn reason(error: DecodeError) -> &'static str {
        match error {
            DecodeError::UnknownOp { .. } => "unknown_op",
            DecodeError::LineTooLong => "line_too_long",
            _ => "unknown error",
        }
    }
}

/// Decodes the pieces of a stream until its end or a fatal error.
pub fn decode<'a, S: Side>(pieces: impl IntoIterator<Item = &'a [u8]>) -> (Vec<Decoded>, End) {
    let mut decoder = Decoder::<S::Frames>::new();
    let mut frames = Vec::new();
    for piece in pieces {
        let mut input = piece;
        loop {
            let frame = match decoder.next(&mut input) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => return (frames, End::Fatal(S::reason(error).to_owned())),
            };
            let raw = [&[frame.op], frame.header, frame.body, b"\n"].concat();
            match S::parse(frame) {
                Ok((text, encoded)) => frames.push(Decoded { text, raw, encoded: Some(encoded) }),
                Err(Refusal { reason, is_fatal: true }) => return (frames, End::Fatal(reason.to_owned())),
                Err(Refusal { reason, is_fatal: false }) => {
                    frames.push(Decoded { text: format!("refused {reason}"), raw, encoded: None });
                }
            }
        }
        assert!(input.is_empty(), "the decoder returns `None` only after consuming all input");
    }
    let end = if decoder.is_mid_frame() { End::Inside } else { End::Between };
    assert_eq!(decoder.finish().is_err(), end == End::Inside, "`finish` agrees with `is_mid_frame`");
    (frames, end)
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
