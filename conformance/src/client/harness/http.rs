//! The steps of the HTTP cases.

use std::time::{Duration, Instant};

use serde_json::json;

use super::super::http::{Response, Route};
use super::super::protocol::{ClientOptions, Command, JobOptions};
use super::super::servers::Greeting;
use super::super::timeline::{Event, HttpRequest};
use super::args::AcquireArgs;
use super::{Call, CallResult, Harness, LONGEST_PROTOCOL_TIMEOUT, secs};
use crate::case::{Stop, Verdict, expect_eq};

/// The bearer token of the scripted servers.
pub(in crate::client) const HTTP_SECRET: &str = "conformance-secret";
/// The lease of [`http_args`]. A grant that is valid for less than 40 s is due for renewal, so a case can
/// trigger renewals without risking expiry on a slow machine.
pub(in crate::client) const HTTP_LEASE: Duration = secs(60);
/// The validity of a grant in a case that awaits several renewals, each of which may come at its end (`HR-2`).
pub(in crate::client) const SHORT_VALIDITY: Duration = secs(15);

/// Returns an acquire of `key` that waits for 30 s.
pub(in crate::client) fn http_args(key: &str) -> AcquireArgs {
    AcquireArgs::new(key).wait(secs(30)).lease(HTTP_LEASE)
}

impl HttpRequest {
    /// Returns a grant for this acquire.
    pub(in crate::client) fn grant(&self, token: u64, valid_for: Duration) -> Response {
        let id = &self.body.request_id;
        let valid_for = valid_for.as_secs_f64();
        Response::ok(&json!({"token": token, "request_id": id, "waited": 0.0, "valid_for": valid_for}))
    }

    /// Returns `still_waiting` for this acquire, with `wait` seconds left.
    pub(in crate::client) fn still_waiting(&self, wait: u64, position: Option<&str>) -> Response {
        let fields = json!({"request_id": self.body.request_id, "wait": wait, "position": position});
        Response::error_with("still_waiting", &fields)
    }

    /// Returns the success response to this renewal, release or cancel, or `busy` for another request.
    pub(in crate::client) fn routine_response(&self) -> Response {
        match self.route {
            Route::Renew => Response::renewed(HTTP_LEASE),
            Route::Release => Response::ok(&json!({"released": true})),
            Route::Cancel => Response::ok(&json!({"cancelled": "waiter"})),
            Route::Acquire | Route::Watch | Route::Advance => Response::error("busy"),
        }
    }

    /// Checks that this request is another copy of the acquire `first` (`HA-2`).
    pub(in crate::client) fn expect_copy_of(&self, first: &Self) -> Verdict {
        let copy = &self.body;
        let first = &first.body;
        expect_eq("the request id of the copy", &copy.request_id, &first.request_id)?;
        expect_eq(
            "the keys, lease, label, limit and sharing of the copy",
            &(copy.keys(), copy.lease, &copy.label, copy.limit, copy.shared),
            &(first.keys(), first.lease, &first.label, first.limit, first.shared),
        )
    }

    /// Returns whether this request releases or cancels the hold that `acquire` got with `token`.
    pub(in crate::client) fn ends(&self, acquire: &Self, token: u64) -> bool {
        match self.route {
            Route::Release => self.body.token == Some(token),
            Route::Cancel => self.body.request_id == acquire.body.request_id,
            _ => false,
        }
    }

    /// Checks that this request went to another node than the `failed` one (`HT-2`). After a delay, the client may
    /// have tried the others already.
    pub(in crate::client) fn expect_other_node(&self, failed: &Self) -> Verdict {
        match self.peer.node == failed.peer.node {
            true => Err(Stop::late("a repeat at the node that failed", "a repeat at the next address")),
            false => Ok(()),
        }
    }
}

impl Response {
    pub(in crate::client) fn renewed(valid_for: Duration) -> Self {
        Self::ok(&json!({"waited": 0.0, "valid_for": valid_for.as_secs_f64()}))
    }
}

impl Harness {
    /// Starts `nodes` HTTP nodes and returns client options with their URLs and the secret.
    pub(in crate::client) fn http_nodes(&mut self, nodes: usize) -> Result<ClientOptions, Stop> {
        let addresses = (0..nodes).map(|_| Ok(format!("http://{}", self.add_node(Greeting::Http)?)));
        let addresses = addresses.collect::<Result<_, Stop>>()?;
        Ok(ClientOptions { addresses, secret: Some(HTTP_SECRET.to_owned()), ..ClientOptions::default() })
    }

    /// Opens a client with `nodes` nodes.
    pub(in crate::client) fn open_http(&mut self, nodes: usize) -> Verdict {
        let options = self.http_nodes(nodes)?;
        self.open_http_as(options)
    }

    /// Opens a client and completes one acquire, so that no timed step includes the start of its HTTP stack.
    pub(in crate::client) fn open_http_as(&mut self, options: ClientOptions) -> Verdict {
        self.open_as(options)?;
        self.http_sentinel()
    }

    /// Completes an acquire, which gives requests and responses from earlier steps time to arrive.
    pub(in crate::client) fn http_sentinel(&mut self) -> Verdict {
        let call = self.acquire(&http_args("sentinel"))?;
        let is_sentinel = |request: &HttpRequest| request.body.keys() == ["sentinel"];
        let request = self.next_http_where("an acquire of \"sentinel\"", is_sentinel)?;
        self.respond(&request, &Response::error("locked"));
        self.result_of(&call).map(drop)
    }

    /// Starts a job with the lease [`HTTP_LEASE`].
    pub(in crate::client) fn once(
        &mut self,
        key: &str,
        number: u64,
        options: JobOptions,
    ) -> Result<Call, Stop> {
        let key = key.to_owned();
        let lease_ms = HTTP_LEASE.as_secs() * 1000;
        self.call("the job", |id| Command::Once { id, key, number, lease_ms, options })
    }

    /// Waits for the next request on `route`.
    pub(in crate::client) fn next_http(&self, route: Route) -> Result<HttpRequest, Stop> {
        self.next_http_where(&format!("a {route:?} request"), |request| request.route == route)
    }

    pub(in crate::client) fn next_http_where(
        &self,
        what: &str,
        is_wanted: impl Fn(&HttpRequest) -> bool,
    ) -> Result<HttpRequest, Stop> {
        self.next_http_within(LONGEST_PROTOCOL_TIMEOUT, what, is_wanted)
    }

    /// Like [`next_http_where`](Self::next_http_where), for a request that a client may delay for `time`.
    pub(in crate::client) fn next_http_within(
        &self,
        time: Duration,
        what: &str,
        is_wanted: impl Fn(&HttpRequest) -> bool,
    ) -> Result<HttpRequest, Stop> {
        let request = self.take_within(time, what, |event| match event {
            Event::Http(request) if is_wanted(request) => Some(request.clone()),
            _ => None,
        });
        request.map(|(_, request)| request)
    }

    /// Waits for the next request on `route`, and fails if `call` reports a result first.
    pub(in crate::client) fn next_http_for(&self, call: &Call, route: Route) -> Result<HttpRequest, Stop> {
        self.request_or_result(call, Some(route))?
            .map_err(|early| early.unexpected(call, &format!("a {route:?} request")))
    }

    /// Waits for the next request, on `route` if given, or for the next result of `call`.
    fn request_or_result(
        &self,
        call: &Call,
        route: Option<Route>,
    ) -> Result<Result<HttpRequest, CallResult>, Stop> {
        let what = match route {
            Some(route) => format!("a {route:?} request"),
            None => format!("a result for {}", call.what),
        };
        // The cases grant up to two thirds of the lease, and a client may renew at any time in that validity (`HR-2`).
        let time = if route == Some(Route::Renew) { HTTP_LEASE * 2 / 3 } else { LONGEST_PROTOCOL_TIMEOUT };
        let (at, next) = self.take_within(time, &what, |event| match event {
            Event::Http(request) if route.is_none_or(|route| route == request.route) => {
                Some(Ok(request.clone()))
            }
            Event::Completed(answer) if answer.id == call.id => Some(Err(answer.clone())),
            _ => None,
        })?;
        Ok(next.map_err(|answer| CallResult { at, answer }))
    }

    /// Responds to every request with `script` until `call` returns, and checks that it returns `result`.
    pub(in crate::client) fn serve(
        &self,
        call: &Call,
        result: &str,
        mut script: impl FnMut(&HttpRequest) -> Response,
    ) -> Result<CallResult, Stop> {
        // No case keeps a client retrying for longer than a short wait, its grace period and its cancel.
        let until = Instant::now() + secs(12) + self.settings.timeout;
        while Instant::now() < until {
            match self.request_or_result(call, None)? {
                Ok(request) => self.respond(&request, &script(&request)),
                Err(outcome) => return outcome.one_of(call, &[result]),
            }
        }
        Err(Stop::late(format!("{} keeps sending requests", call.what), result))
    }

    /// Returns all requests so far, including consumed ones.
    pub(in crate::client) fn http_requests(&self) -> Vec<HttpRequest> {
        let requests = self.seen(|event| match event {
            Event::Http(request) => Some(request.clone()),
            _ => None,
        });
        requests.into_iter().map(|(_, request)| request).collect()
    }

    /// Checks that no request on `route` has arrived after `since`. Such a request may be a delayed one.
    pub(in crate::client) fn expect_no_http(&self, route: Route, since: Instant) -> Verdict {
        let is_unexpected = |it: &HttpRequest| it.route == route && it.at > since;
        match self.http_requests().into_iter().find(is_unexpected) {
            Some(request) => Err(Stop::late(&request.text, format!("no further {route:?} request"))),
            None => Ok(()),
        }
    }

    /// Checks that a copy, sent after `earliest`, carries the remainder of the call's `wait` (`HA-3`).
    pub(in crate::client) fn expect_http_wait(
        &self,
        request: &HttpRequest,
        call: &Call,
        wait: Duration,
        earliest: Instant,
    ) -> Verdict {
        self.expect_wait(request.body.wait.unwrap_or(0), call, wait, earliest..=request.at)
    }

    pub(in crate::client) fn respond(&self, request: &HttpRequest, response: &Response) {
        self.servers.respond(request, response);
    }

    /// Grants an acquire for `valid_for`, and checks that `call` returns the ticket. Returns the token.
    pub(in crate::client) fn grant_http(
        &mut self,
        call: &Call,
        request: &HttpRequest,
        valid_for: Duration,
    ) -> Result<u64, Stop> {
        let token = self.token();
        self.respond(request, &request.grant(token, valid_for));
        self.expect_ticket(call, token).map(|_| token)
    }

    /// Makes the client acquire a lock that is valid for `valid_for`. Returns the call, request and token.
    pub(in crate::client) fn hold_http(
        &mut self,
        args: &AcquireArgs,
        valid_for: Duration,
    ) -> Result<(Call, HttpRequest, u64), Stop> {
        let call = self.acquire(args)?;
        let request = self.next_http_for(&call, Route::Acquire)?;
        let token = self.grant_http(&call, &request, valid_for)?;
        Ok((call, request, token))
    }
}
