//! The messages of the HTTP API, as a scripted server reads and writes them.

use httparse::Status;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

use super::protocol::number_or_text;
use crate::show::Show;

/// The maximum size of a request's head and body together.
const MAX_REQUEST: usize = 32 * 1024;
/// The maximum size of a batch's body, and its maximum number of operations (`HB-1`).
const MAX_BATCH: (usize, usize) = (14_000, 256);

/// An operation of the API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    Acquire,
    Renew,
    Release,
    Cancel,
    Watch,
    Advance,
}

impl Route {
    fn from_path(path: &str) -> Option<Self> {
        match path {
            "/v1/acquire" => Some(Self::Acquire),
            "/v1/renew" => Some(Self::Renew),
            "/v1/release" => Some(Self::Release),
            "/v1/cancel" => Some(Self::Cancel),
            "/v1/watch" => Some(Self::Watch),
            "/v1/advance" => Some(Self::Advance),
            _ => None,
        }
    }

    /// Returns the fields that a server accepts on this route.
    const fn fields(self) -> &'static [&'static str] {
        match self {
            Self::Acquire => &[
                "key",
                "keys",
                "wait",
                "lease",
                "label",
                "request_id",
                "poll",
                "position",
                "limit",
                "shared",
            ],
            Self::Renew => &["key", "keys", "token", "request_id", "lease"],
            Self::Release => &["key", "keys", "token", "request_id"],
            Self::Cancel => &["request_id"],
            Self::Watch => &["key", "version", "wait"],
            Self::Advance => &["key", "token", "request_id", "number", "time", "result", "due", "reason"],
        }
    }
}

impl Show for Route {
    fn show(&self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// The contents of an HTTP request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Message {
    Single(Box<Request>),
    Batch(Vec<Request>),
}

/// A well-formed request to an operation's own route, or an operation of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Request {
    pub(super) route: Route,
    pub(super) authorization: Option<String>,
    pub(super) body: Body,
    /// The path and the body, for the transcript.
    pub(super) text: String,
}

/// The fields of all routes. Durations are seconds, rounded up as a server does.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Body {
    key: Option<String>,
    keys: Vec<String>,
    #[serde(deserialize_with = "whole_seconds")]
    pub(super) wait: Option<u64>,
    #[serde(deserialize_with = "whole_seconds")]
    pub(super) lease: Option<u64>,
    #[serde(deserialize_with = "whole_seconds")]
    pub(super) poll: Option<u64>,
    pub(super) label: String,
    /// In lower case and without hyphens.
    #[serde(deserialize_with = "request_id")]
    pub(super) request_id: Option<String>,
    pub(super) position: Option<String>,
    pub(super) limit: Option<u32>,
    pub(super) shared: Option<bool>,
    #[serde(deserialize_with = "number_or_text")]
    pub(super) token: Option<u64>,
    pub(super) version: Option<String>,
    pub(super) number: Option<u64>,
    pub(super) time: Option<u64>,
    pub(super) result: Option<String>,
    pub(super) due: Option<u64>,
    pub(super) reason: Option<String>,
}

impl Body {
    /// Returns the key, or the keys of a set in ascending order.
    pub(super) fn keys(&self) -> Vec<&str> {
        let mut keys: Vec<_> = self.key.iter().chain(&self.keys).map(String::as_str).collect();
        keys.sort_unstable();
        keys
    }
}

fn whole_seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    match f64::deserialize(from)? {
        seconds if seconds >= 0.0 => Ok(Some(seconds.ceil() as u64)),
        seconds => Err(serde::de::Error::custom(format!("negative duration {seconds}"))),
    }
}

fn request_id<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    let id = String::deserialize(from)?.replace('-', "").to_ascii_lowercase();
    match id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        true => Ok(Some(id)),
        false => Err(serde::de::Error::custom("`request_id` is not a UUID")),
    }
}

impl Message {
    /// Removes the first request from `received`, or returns `None` if it is incomplete. The error describes
    /// a request that a server would reject as malformed.
    pub(super) fn take_from(received: &mut Vec<u8>) -> Result<Option<Self>, String> {
        if received.len() > MAX_REQUEST {
            return Err(format!("a request of over {MAX_REQUEST} bytes"));
        }
        let mut headers = [httparse::EMPTY_HEADER; 100];
        let mut head = httparse::Request::new(&mut headers);
        let parsed = head.parse(received).map_err(|error| format!("invalid HTTP: {error}"))?;
        let Status::Complete(head_len) = parsed else { return Ok(None) };
        let header = |name: &str| {
            let header = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
            header.map(|header| String::from_utf8_lossy(header.value).into_owned())
        };
        let rest = &received[head_len..];
        let body = match (header("transfer-encoding"), header("content-length")) {
            (Some(_), _) => chunked_body(rest)?,
            (None, len) => {
                let len = len.map_or(Ok(0), |len| len.parse()).map_err(|_| "an invalid Content-Length")?;
                rest.get(..len).map(|body| (body.to_vec(), len))
            }
        };
        let Some((body, body_len)) = body else { return Ok(None) };
        let method = head.method.unwrap_or_default();
        let path = head.path.unwrap_or_default();
        let text = format!("{method} {path} {}", String::from_utf8_lossy(&body).trim_end());
        let authorization = header("authorization");
        let message = match Route::from_path(path) {
            Some(route) if method == "POST" => serde_json::from_slice(&body)
                .map_err(|error| error.to_string())
                .and_then(|fields| parse_body(route, fields))
                .map(|body| Self::Single(Request { route, authorization, body, text: text.clone() }.into())),
            _ if (method, path) == ("POST", "/v1/batch") => {
                parse_batch(&body, authorization.as_ref()).map(Self::Batch)
            }
            _ => Err("an unknown route".to_owned()),
        };
        received.drain(..head_len + body_len);
        message.map(Some).map_err(|error| format!("{error}: {text}"))
    }
}

/// Returns a chunked body and its encoded length, or `None` if it is incomplete.
fn chunked_body(bytes: &[u8]) -> Result<Option<(Vec<u8>, usize)>, String> {
    let mut body = Vec::new();
    let mut rest = bytes;
    loop {
        let parsed = httparse::parse_chunk_size(rest).map_err(|_| "an invalid chunk size")?;
        let Status::Complete((start, size)) = parsed else { return Ok(None) };
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        let Some((chunk, after)) = rest[start..].split_at_checked(size) else { return Ok(None) };
        let Some(after) = after.get("\r\n".len()..) else { return Ok(None) };
        body.extend_from_slice(chunk);
        rest = after;
        if size == 0 {
            return Ok(Some((body, bytes.len() - rest.len())));
        }
    }
}

fn parse_batch(bytes: &[u8], authorization: Option<&String>) -> Result<Vec<Request>, String> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Envelope {
        operations: Vec<Map<String, Value>>,
        #[serde(rename = "patient")]
        _patient: Option<bool>,
    }
    let Envelope { operations, .. } = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    if bytes.len() > MAX_BATCH.0 || !(1..=MAX_BATCH.1).contains(&operations.len()) {
        return Err(format!("a batch of {} operations and {} bytes", operations.len(), bytes.len()));
    }
    let count = operations.len();
    let parse = |(index, mut fields): (usize, Map<String, Value>)| {
        let text = format!("POST /v1/batch, {} of {count}: {}", index + 1, Value::from(fields.clone()));
        let route = fields.remove("op").and_then(|op| Route::from_path(&format!("/v1/{}", op.as_str()?)));
        let route =
            route.filter(|it| !matches!(it, Route::Watch | Route::Advance)).ok_or("an unknown `op`")?;
        let body = parse_body(route, fields)?;
        if route == Route::Acquire && body.request_id.is_none() {
            return Err("a batched acquire without `request_id`".to_owned());
        }
        Ok(Request { route, authorization: authorization.cloned(), body, text })
    };
    operations.into_iter().enumerate().map(parse).collect()
}

fn parse_body(route: Route, mut fields: Map<String, Value>) -> Result<Body, String> {
    fields.retain(|_, value| !value.is_null());
    if let Some(name) = fields.keys().find(|name| !route.fields().contains(&name.as_str())) {
        return Err(format!("unknown field `{name}`"));
    }
    if route != Route::Cancel && fields.contains_key("key") == fields.contains_key("keys") {
        return Err("not exactly one of `key` and `keys`".to_owned());
    }
    serde_json::from_value(fields.into()).map_err(|error| error.to_string())
}

/// A response of the API or of a proxy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    /// Header lines, each with its CRLF.
    headers: String,
    pub(super) body: String,
}

impl Response {
    pub(super) fn ok(body: &Value) -> Self {
        Self { status: 200, headers: "Content-Type: application/json\r\n".to_owned(), body: body.to_string() }
    }

    /// Creates the API's error with this code.
    pub(super) fn error(code: &str) -> Self {
        Self::error_with(code, &json!({}))
    }

    /// Like [`error`](Self::error), with the non-null `fields` added or replaced.
    pub(super) fn error_with(code: &str, fields: &Value) -> Self {
        let status = match code {
            "invalid_field" | "unknown_field" => 400,
            "unauthorized" => 401,
            "forbidden" => 403,
            "not_found" => 404,
            "busy" => 429,
            "unsupported" | "no_state_dir" => 501,
            "storage_failed" | "unavailable" => 503,
            _ => 409,
        };
        let definite = !matches!(code, "unavailable" | "superseded" | "still_waiting");
        let mut body =
            json!({"status": status, "title": "Error", "code": code, "detail": code, "definite": definite});
        for (name, value) in fields.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
            body[name] = value.clone();
        }
        let challenge = if status == 401 { "WWW-Authenticate: Bearer\r\n" } else { "" };
        let headers = format!("Content-Type: application/problem+json\r\n{challenge}");
        Self { status, headers, body: body.to_string() }
    }

    /// Creates a proxy's HTML page.
    pub(super) fn page(status: u16) -> Self {
        let body = format!("<html><body><h1>{status}</h1></body></html>");
        Self { status, headers: "Content-Type: text/html\r\n".to_owned(), body }
    }

    /// Returns the response as one result of a batch, or `None` if it can only answer a whole request.
    pub(super) fn to_result(&self) -> Option<Value> {
        let body: Value = serde_json::from_str(&self.body).ok()?;
        let is_api_error = body["definite"].is_boolean() && !matches!(self.status, 401 | 404);
        (is_api_error || self.status == 200 && body["results"].is_null()).then_some(body)
    }

    pub(super) fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    pub(super) fn with_header(self, name: &str, value: &str) -> Self {
        Self { headers: format!("{}{name}: {value}\r\n", self.headers), ..self }
    }

    pub(super) fn encode(&self) -> String {
        let Self { status, headers, body } = self;
        format!("HTTP/1.1 {status} Status\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
    }

    /// Encodes the response with one chunk per character.
    pub(super) fn encode_chunked(&self) -> String {
        let Self { status, headers, body } = self;
        let chunks: String = body.chars().map(|it| format!("{}\r\n{it}\r\n", it.len_utf8())).collect();
        format!("HTTP/1.1 {status} Status\r\n{headers}Transfer-Encoding: chunked\r\n\r\n{chunks}0\r\n\r\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(path: &str, body: &str) -> Result<Option<Message>, String> {
        let text = format!("POST {path} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        Message::take_from(&mut text.into_bytes())
    }

    #[test]
    fn a_chunked_request_is_taken_once_it_is_complete() {
        let text = "POST /v1/watch HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n\
                    7\r\n{\"key\":\r\n4\r\n\"k\"}\r\n0\r\n\r\n";
        for len in 0..text.len() {
            assert_eq!(Message::take_from(&mut text.as_bytes()[..len].to_vec()), Ok(None));
        }
        let mut received = format!("{text}POST").into_bytes();
        let Ok(Some(Message::Single(request))) = Message::take_from(&mut received) else {
            panic!("no request")
        };
        assert_eq!((request.body.keys(), &received[..]), (vec!["k"], &b"POST"[..]));
    }

    #[test]
    fn requests_that_a_server_rejects_are_malformed() {
        assert!(parse("/v1/acquire", r#"{"key":"k","wait":0.5,"label":null}"#).is_ok());
        for (path, body) in [
            ("/v1/lock", r#"{"key":"k"}"#),
            ("/v1/acquire", "[]"),
            ("/v1/acquire", r#"{"key":"k","keys":["k"]}"#),
            ("/v1/acquire", r#"{"key":"k","wait":-1}"#),
            ("/v1/release", r#"{"key":"k","token":-1}"#),
            ("/v1/release", r#"{"key":"k","token":1,"lease":5}"#),
            ("/v1/cancel", r#"{"request_id":"1"}"#),
            ("/v1/batch", r#"{"operations":[]}"#),
            ("/v1/batch", r#"{"operations":[{"op":"watch","key":"k"}]}"#),
            ("/v1/batch", r#"{"operations":[{"op":"acquire","key":"k"}]}"#),
        ] {
            assert!(parse(path, body).is_err(), "{path} {body}");
        }
    }
}
