//! The formats of a receipt. The fuzz target `text` includes this file, so it must use only `json` of this crate.

use serde::Serialize;
use ticketing_proto::id::{RequestId, Token};

use crate::json::{json, rounded};

/// The values that a script needs to release or renew its lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Receipt {
    pub(crate) token: Token,
    pub(crate) request_id: Option<RequestId>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    /// Omits the slot, because scripts read the words by position.
    Plain,
    Json,
    Shell,
}

#[derive(Serialize)]
struct JsonReceipt<'a> {
    key: &'a str,
    token: u64,
    lease_left: f64,
    valid_until: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<u16>,
}

impl Receipt {
    /// Describes a lock whose lease ends in `left` seconds, at the Unix time `until`.
    pub(super) fn line(self, format: Format, key: &str, left: f64, until: u64, slot: Option<u16>) -> String {
        let token = self.token.value();
        let request_id = self.request_id.map(|id| id.expose_uuid().to_string());
        let id = |before| request_id.as_ref().map_or_default(|id| format!("{before}{id}"));
        match format {
            Format::Plain => format!("{token} {left:.3}{}", id(" ")),
            Format::Json => json(&JsonReceipt {
                key,
                token,
                lease_left: rounded(left),
                valid_until: until,
                request_id,
                slot,
            }),
            Format::Shell => {
                let key = key.replace('\'', "'\\''");
                let id = id("; TICKETING_REQUEST_ID=");
                let slot = slot.map_or_default(|slot| format!(" TICKETING_SLOT={slot}"));
                format!(
                    "export TICKETING_KEY='{key}' TICKETING_FENCE={token} TICKETING_VALID_UNTIL={until}{slot}{id}"
                )
            }
        }
    }

    /// Reads a line in any format.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        if text.starts_with('{') {
            let json: serde_json::Value = serde_json::from_str(text).ok()?;
            let request_id = json.get("request_id").and_then(|id| id.as_str()?.parse().ok());
            Some(Self { token: Token::new(json.get("token")?.as_u64()?)?, request_id })
        } else if text.starts_with("export ") {
            // A key can contain tabs, but not spaces.
            let variable = |name| text.split(' ').find_map(|word| word.strip_prefix(name));
            let request_id = variable("TICKETING_REQUEST_ID=").and_then(|id| id.parse().ok());
            Some(Self { token: parse_token(variable("TICKETING_FENCE=")?)?, request_id })
        } else {
            let mut words = text.split_ascii_whitespace();
            let token = parse_token(words.next()?)?;
            Some(Self { token, request_id: words.take(2).find_map(|word| word.parse().ok()) })
        }
    }
}

fn parse_token(word: &str) -> Option<Token> {
    Token::new(word.parse().ok().filter(|_| word.bytes().all(|byte| byte.is_ascii_digit()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_the_first_word() {
        let token = |text| Receipt::parse(text).map(|receipt| receipt.token.value());
        for text in ["17", "17\n", " 17 249.750\n", "17\r\n"] {
            assert_eq!(token(text), Some(17), "{text:?}");
        }
        for text in ["", "\n", "0", "+17", "17.5", "-1", "x 17", "18446744073709551616"] {
            assert_eq!(token(text), None, "{text:?}");
        }
    }

    #[test]
    fn every_format_reads_back_whatever_the_key() {
        for format in [Format::Plain, Format::Json, Format::Shell] {
            for request_id in [None, RequestId::from_bytes([7; 16])] {
                let receipt = Receipt { token: Token::new(u64::MAX).expect("not 0"), request_id };
                let line = receipt.line(format, "'\"\tTICKETING_FENCE=1\t", 29.5, 1_800_000_000, Some(3));
                assert_eq!(Receipt::parse(&line), Some(receipt), "{line}");
            }
        }
    }
}
