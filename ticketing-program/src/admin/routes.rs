//! Routes admin requests and builds their responses.

use std::borrow::Cow;
use std::str::FromStr;
use std::sync::Arc;
use std::time::SystemTime;

use http_body_util::channel::Channel;
use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue, REFERRER_POLICY,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde::de::DeserializeOwned;
use ticketing_host::server::ServerAdmin;
use ticketing_proto::id::ConnectionId;
use tracing::warn;

use super::checkpoints::Search;
use super::cluster::{Change, Clustered, readiness};
use super::error::{ApiError, Result, bad_request, internal};
use super::exchange::Exchange;
use super::gate::{check_host, check_page, check_token};
use super::history::{self, MAX_EVENTS};
use super::importer::Importer;
use super::live::MAX_STREAMS;
use super::locks::{Listing, LockRequest, ShowParams, parse_key, to_json};
use super::scan::{Filter, Order};
use super::schema::{Connection, Connections, Fault, truncated};
use super::view::{self, peer_of};
use super::{State, web};

/// The default page size.
const DEFAULT_PAGE: usize = 100;
/// The maximum page size.
const MAX_PAGE: usize = 1000;
/// The maximum size of a request body, in bytes.
const MAX_BODY: usize = 4096;
/// The maximum size of an import, which is enough for 100,000 checkpoints with the longest texts, all escaped.
const MAX_IMPORT: usize = 384 << 20;
/// The timeout of a request restarts after this many bytes of its body.
const UPLOAD_STEP: usize = 64 << 10;
const BOM: &[u8] = "\u{feff}".as_bytes();

/// A response with either a complete body or an event stream.
pub(super) type ApiResponse = Response<Either<Full<Bytes>, Channel<Bytes>>>;

pub(super) async fn handle(
    state: &Arc<State>,
    exchange: &Exchange,
    request: Request<Incoming>,
) -> ApiResponse {
    let result = respond(state, exchange, request).await;
    result.unwrap_or_else(|ApiError(status, error)| {
        let mut response = json(status, &Fault { error });
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if status == StatusCode::METHOD_NOT_ALLOWED {
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, POST"));
        }
        response
    })
}

async fn respond(state: &Arc<State>, exchange: &Exchange, request: Request<Incoming>) -> Result<ApiResponse> {
    let path = request.uri().path();
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    // Health checks often send no `Host`, or an arbitrary one. HAProxy's default method is OPTIONS.
    let is_check = is_read || request.method() == Method::OPTIONS;
    match path {
        "/livez" if is_check => return Ok(text(StatusCode::OK, "live\n")),
        "/readyz" if is_check => {
            let (overview, node) = state.snapshot();
            let (is_ready, remark) = readiness(&overview, node.as_ref());
            let remark = remark.map_or_default(|remark| format!(": {remark}"));
            return Ok(match is_ready {
                true => text(StatusCode::OK, &format!("ready{remark}\n")),
                false => text(StatusCode::SERVICE_UNAVAILABLE, &format!("not ready{remark}\n")),
            });
        }
        _ => {}
    }
    let credentials = state.credentials();
    check_host(request.headers(), true)
        .map_err(|_| ApiError(StatusCode::BAD_REQUEST, "send exactly one valid Host header".to_owned()))?;
    let host = check_host(request.headers(), !credentials.token.is_empty())?;
    if let Some((content_type, content)) = web::file(path).filter(|_| is_read) {
        // Static files reveal nothing about this server, so other sites may link to them.
        return Ok(with_type(StatusCode::OK, content_type, content));
    }
    check_page(request.headers(), host)?;
    check_token(request.headers(), &credentials.token, &credentials.read_token, is_read)?;
    let query = Query(request.uri().query().unwrap_or_default());
    if request.method() == Method::POST && path == "/api/cluster" {
        return change_cluster(state, exchange, request).await;
    }
    if request.method() == Method::POST {
        let operator = exchange.peer;
        let change = match path {
            "/api/checkpoints/forget" => {
                LockRequest::Forget { what: read_json(exchange, request).await?, operator }
            }
            "/api/checkpoints/clear" => {
                LockRequest::Clear { what: read_json(exchange, request).await?, operator }
            }
            "/api/checkpoints/import" => return import(state, exchange, request).await,
            _ => {
                let key = named_key(path, "/break", query)?;
                LockRequest::Break { key, what: read_json(exchange, request).await?, operator }
            }
        };
        return ask(state, change).await;
    }
    if !is_read {
        return Err(ApiError(
            StatusCode::METHOD_NOT_ALLOWED,
            format!("method {} is not allowed; use GET, HEAD or POST", request.method()),
        ));
    }
    Ok(match path {
        "/metrics" => {
            with_type(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", state.metrics().await?)
        }
        "/api/status" => {
            let files = state.check_files().await;
            let (overview, node) = state.snapshot();
            let mut status = view::status(&overview, node, credentials.certificate_end);
            state.locks.complete(&mut status).await;
            status.diagnostics.extend(state.diagnostics());
            status.is_joint = state.node.as_ref().map(|node| node.is_joint());
            status.files = files;
            status.storage_faults = state.storage_faults();
            let may_write =
                check_token(request.headers(), &credentials.token, &credentials.read_token, false);
            status.is_read_only = Some(may_write.is_err());
            json(StatusCode::OK, &status)
        }
        "/api/events" => {
            let events = state.live.subscribe(state, exchange.clone()).ok_or_else(|| {
                let why = format!("limit of {MAX_STREAMS} event streams reached; close another web UI tab");
                ApiError(StatusCode::SERVICE_UNAVAILABLE, why)
            })?;
            with_body(StatusCode::OK, "text/event-stream", Either::Right(events))
        }
        "/api/cluster" => json(StatusCode::OK, &node(state)?.survey().await?),
        "/api/locks" => ask(state, LockRequest::List(listing(query)?)).await?,
        "/api/history" => json(StatusCode::OK, &state.locks.history(history_search(query)?).await?),
        "/api/recent" => {
            json(StatusCode::OK, &history::lost_holds(state.locks.history(history::lost()).await?))
        }
        "/api/checkpoints" => ask(state, LockRequest::Checkpoints(search(query)?)).await?,
        "/api/connections" => json(StatusCode::OK, &connections(&*state.server, query)?),
        _ => ask(state, LockRequest::Show(show_params(path, query)?)).await?,
    })
}

async fn ask(state: &State, request: LockRequest) -> Result<ApiResponse> {
    Ok(with_type(StatusCode::OK, "application/json", state.locks.ask(request).await? + "\n"))
}

fn listing(query: Query<'_>) -> Result<Listing> {
    let prefix = query.text("prefix").unwrap_or_default().into_owned();
    let order = query.value::<Order>("order")?;
    let from = query.value("from")?.unwrap_or(0);
    let limit = query.limit()?;
    let after = query.text("after").map(Cow::into_owned);
    if after.is_some() && order != Some(Order::Key) {
        return Err(bad_request("`after` requires order=key"));
    }
    let filter = Filter::new(prefix, &query.text("label").unwrap_or_default(), query.has_all()?);
    Ok(Listing { filter, order, after, from, limit })
}

fn search(query: Query<'_>) -> Result<Search> {
    Ok(Search {
        prefix: query.text("prefix").unwrap_or_default().into_owned(),
        after: query.text("after").map(Cow::into_owned),
        limit: query.limit()?,
        problem: query.value("problem")?,
    })
}

fn history_search(query: Query<'_>) -> Result<history::Search> {
    let key = query.text("key").map(Cow::into_owned);
    key.as_deref().map(parse_key).transpose()?;
    let seconds = query.value::<u64>("since")?.unwrap_or(u64::MAX);
    Ok(history::Search {
        key,
        prefix: query.text("prefix").unwrap_or_default().into_owned(),
        since: history::millis(SystemTime::now()).saturating_sub(seconds.saturating_mul(1000)),
        only_lost: false,
        limit: query.limit_up_to(MAX_EVENTS)?,
    })
}

fn show_params(path: &str, query: Query<'_>) -> Result<ShowParams> {
    let key = named_key(path, "", query)?;
    let after = query.value("after")?.unwrap_or(0);
    Ok(ShowParams { key, has_all: query.has_all()?, after, limit: query.limit()? })
}

fn connections(server: &dyn ServerAdmin, query: Query<'_>) -> Result<Connections> {
    let behind = query.value("from")?.map(ConnectionId::new);
    let limit = query.limit()?;
    let found = server.connections_behind(behind, limit);
    let next = found.last().filter(|_| found.len() == limit).map(|(id, _)| id.value());
    let shown = |&(id, is_authenticated): &(ConnectionId, bool)| Connection {
        connection: id.value(),
        peer: peer_of(server, id),
        is_authenticated,
    };
    Ok(Connections { connections: found.iter().map(shown).collect(), next })
}

fn node(state: &State) -> Result<&dyn Clustered> {
    let standalone = || ApiError(StatusCode::NOT_FOUND, "this server is not a cluster node".to_owned());
    state.node.as_deref().ok_or_else(standalone)
}

async fn change_cluster(
    state: &Arc<State>,
    exchange: &Exchange,
    request: Request<Incoming>,
) -> Result<ApiResponse> {
    let node = node(state)?;
    let Change { change, by } = read_json(exchange, request).await?;
    warn!(peer = %exchange.peer, by = truncated(by), %change, "cluster change requested");
    node.change(change.clone()).await?;
    Ok(json(StatusCode::OK, &change))
}

async fn import(state: &State, exchange: &Exchange, request: Request<Incoming>) -> Result<ApiResponse> {
    let turn = exchange.without_deadline(Arc::clone(&state.import_lock).lock_owned()).await;
    let body = read_body(exchange, request, MAX_IMPORT).await?;
    let importer = Importer::parse(state.locks.clone(), exchange.peer, body);
    // The task outlives the connection, so a client that stops waiting leaves no partial import.
    let task = tokio::spawn(async move {
        let _turn = turn;
        importer.await?.run().await
    });
    let imported = exchange.without_deadline(task).await.map_err(|error| internal(&error))?;
    Ok(json(StatusCode::OK, &imported?))
}

/// Reads and parses a small JSON request body.
async fn read_json<T: DeserializeOwned>(exchange: &Exchange, request: Request<Incoming>) -> Result<T> {
    serde_json::from_slice(&read_body(exchange, request, MAX_BODY).await?)
        .map_err(|error| bad_request(&error))
}

/// Reads a JSON request body of at most `limit` bytes, and drops its byte order mark.
async fn read_body(exchange: &Exchange, request: Request<Incoming>, limit: usize) -> Result<Vec<u8>> {
    // HTML forms cannot send this content type, which prevents cross-site form posts.
    let is_json = request.headers().get(CONTENT_TYPE).is_some_and(|given| {
        let media_type = given.as_bytes().split(|&byte| byte == b';').next().unwrap_or_default();
        media_type.trim_ascii().eq_ignore_ascii_case(b"application/json")
    });
    if !is_json {
        let why = "the Content-Type must be application/json".to_owned();
        return Err(ApiError(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    }
    let mut body = Limited::new(request.into_body(), limit);
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ApiError(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()))?;
        let steps = bytes.len() / UPLOAD_STEP;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        if bytes.len() / UPLOAD_STEP > steps {
            exchange.extend_deadline();
        }
    }
    if bytes.starts_with(BOM) {
        bytes.drain(..BOM.len());
    }
    Ok(bytes)
}

/// The query string of a URL.
#[derive(Clone, Copy)]
struct Query<'a>(&'a str);

impl<'a> Query<'a> {
    fn text(self, name: &str) -> Option<Cow<'a, str>> {
        form_urlencoded::parse(self.0.as_bytes()).find(|(known, _)| known == name).map(|(_, value)| value)
    }

    fn value<T: FromStr<Err: ToString>>(self, name: &str) -> Result<Option<T>> {
        let parse = |text: Cow<'_, str>| {
            text.parse().map_err(|error: T::Err| bad_request(&format!("{name}: {}", error.to_string())))
        };
        self.text(name).map(parse).transpose()
    }

    fn has_all(self) -> Result<bool> {
        match self.text("holds").as_deref() {
            None => Ok(false),
            Some("all") => Ok(true),
            Some(other) => Err(bad_request(&format!("holds: `{other}` is not valid; use `all` or omit it"))),
        }
    }

    fn limit(self) -> Result<usize> {
        self.limit_up_to(MAX_PAGE)
    }

    fn limit_up_to(self, max: usize) -> Result<usize> {
        let limit = self.value("limit")?.unwrap_or(DEFAULT_PAGE);
        if (1..=max).contains(&limit) {
            Ok(limit)
        } else {
            Err(bad_request(&format!("limit: {limit} is out of range (1 to {max})")))
        }
    }
}

/// Returns the key of `/api/locks/KEY` or `/api/lock?key=KEY`, where the path ends with `action`.
///
/// Browsers and proxies remove the path segments `.` and `..`, even if they are percent-encoded.
fn named_key(path: &str, action: &str, query: Query<'_>) -> Result<String> {
    let rest = path.strip_suffix(action).unwrap_or_default();
    if rest == "/api/lock" {
        return query
            .text("key")
            .map(Cow::into_owned)
            .ok_or_else(|| bad_request("the `key` parameter is missing"));
    }
    let text = rest.strip_prefix("/api/locks/").ok_or_else(|| unknown(path))?;
    let decoded = percent_decode_str(text).decode_utf8().map_err(|error| bad_request(&error))?;
    Ok(decoded.into_owned())
}

fn unknown(path: &str) -> ApiError {
    ApiError(StatusCode::NOT_FOUND, format!("unknown path {path}"))
}

fn json(status: StatusCode, content: &impl Serialize) -> ApiResponse {
    with_type(status, "application/json", to_json(content) + "\n")
}

fn text(status: StatusCode, text: &str) -> ApiResponse {
    with_type(status, "text/plain; charset=utf-8", text.to_owned())
}

fn with_type(status: StatusCode, content_type: &'static str, content: impl Into<Bytes>) -> ApiResponse {
    with_body(status, content_type, Either::Left(Full::new(content.into())))
}

fn with_body(
    status: StatusCode,
    content_type: &'static str,
    body: Either<Full<Bytes>, Channel<Bytes>>,
) -> ApiResponse {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    for (name, value) in [
        (CONTENT_TYPE, content_type),
        (CACHE_CONTROL, "no-store"),
        (CONTENT_SECURITY_POLICY, web::POLICY),
        (REFERRER_POLICY, "no-referrer"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
