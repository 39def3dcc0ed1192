//! Access checks for HTTP APIs: bearer tokens, DNS rebinding and cross-origin requests.

use std::net::IpAddr;

use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, HeaderValue, ORIGIN};
use hyper::http::uri::Authority;
use ticketing_host::input::bearer_token;
use ticketing_proto::address::without_brackets;
use ticketing_proto::wire::auth::Secret;

/// The header in which browsers report whether a request is cross-site.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Why a request is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Refusal {
    /// The `Host` header is missing, malformed or not allowed.
    Host,
    /// A web page of another origin sent the request.
    Page,
    /// The token is missing or wrong.
    Token,
    /// The read-only token was used for a change.
    ReadOnly,
}

/// Returns the request's `Host`.
///
/// # Errors
/// Unless the API requires a token, rejects hosts other than IP addresses and `localhost`, because a foreign web
/// page can make its own name resolve to this server (DNS rebinding).
pub fn check_host(headers: &HeaderMap, has_token: bool) -> Result<&[u8], Refusal> {
    let mut hosts = headers.get_all(HOST).iter();
    let (Some(given), None) = (hosts.next(), hosts.next()) else { return Err(Refusal::Host) };
    let host = Authority::try_from(given.as_bytes()).map_err(|_| Refusal::Host)?;
    let name = host.host();
    let is_known = without_brackets(name).parse::<IpAddr>().is_ok() || name.eq_ignore_ascii_case("localhost");
    if is_known || has_token { Ok(given.as_bytes()) } else { Err(Refusal::Host) }
}

/// Checks `Origin` and `Sec-Fetch-Site`.
///
/// # Errors
/// Rejects a browser request from an origin other than `host`.
pub fn check_page(headers: &HeaderMap, host: &[u8]) -> Result<(), Refusal> {
    let is_own = |origin: &HeaderValue| {
        let origin = origin.as_bytes();
        let origin = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
        origin.is_some_and(|origin| origin.eq_ignore_ascii_case(host))
    };
    let is_from_here =
        headers.get_all(SEC_FETCH_SITE).iter().all(|site| site == "none" || site == "same-origin");
    if is_from_here && headers.get_all(ORIGIN).iter().all(is_own) { Ok(()) } else { Err(Refusal::Page) }
}

/// Returns the bearer token of the `Authorization` header, as it was sent.
#[must_use]
pub fn bearer(headers: &HeaderMap) -> Option<Secret> {
    let (scheme, given) = headers.get(AUTHORIZATION)?.as_bytes().split_at_checked(b"Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| Secret::new(given))
}

/// Checks that the request carries `token`, or `read_token` if it only reads. Timing reveals only their lengths.
pub(super) fn check_token(
    headers: &HeaderMap,
    token: &Secret,
    read_token: &Secret,
    is_read: bool,
) -> Result<(), Refusal> {
    let trimmed = |token: &Secret| Secret::new(bearer_token(token.expose()));
    let given = trimmed(&bearer(headers).unwrap_or_default());
    let carries = |token| !given.is_empty() && given == trimmed(token);
    match (token.is_empty() || carries(token), carries(read_token)) {
        (false, false) => Err(Refusal::Token),
        (false, true) if !is_read => Err(Refusal::ReadOnly),
        _ => Ok(()),
    }
}

impl Refusal {
    /// Returns the error message for the client.
    pub(super) const fn message(self) -> &'static str {
        match self {
            Self::Host => "Host must be an IP address or localhost unless --admin-token-file is set",
            Self::Page => {
                "cross-origin requests are not allowed; a reverse proxy must preserve the Host header"
            }
            Self::ReadOnly => {
                "this admin token is read-only; changing locks, checkpoints or the cluster needs the token \
                 from the server's --admin-token-file"
            }
            Self::Token => {
                "missing or wrong admin token; send the token from --admin-token-file as `Authorization: \
             Bearer TOKEN`"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(fields: &[(&str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in fields {
            let name = HeaderName::from_bytes(name.as_bytes()).expect("a name");
            headers.append(name, value.parse().expect("a value"));
        }
        headers
    }

    #[test]
    fn dns_names_are_rejected_without_a_token() {
        let check = |host: &str, token: &str| {
            check_host(&headers(&[("host", host)]), !token.is_empty()).map(<[u8]>::to_vec)
        };
        for host in ["127.0.0.1:5226", "[::1]:5226", "localhost", "LOCALHOST:1", "192.0.2.1"] {
            assert_eq!(check(host, ""), Ok(host.into()), "{host}");
        }
        for host in ["evil.example:5226", "127.0.0.1.evil.example", "localhost.evil.example", "", "a b"] {
            assert_eq!(check(host, ""), Err(Refusal::Host), "{host}");
        }
        assert_eq!(check("locks.example:5226", "sixteen bytes or more"), Ok("locks.example:5226".into()));
        assert_eq!(check_host(&headers(&[]), false), Err(Refusal::Host));
        let two = [("host", "127.0.0.1"), ("host", "evil.example")];
        assert_eq!(check_host(&headers(&two), false), Err(Refusal::Host));
    }

    #[test]
    fn cross_origin_requests_are_rejected() {
        let check = |fields: &[(&str, &str)]| check_page(&headers(fields), b"127.0.0.1:5226");
        for field in [
            ("origin", "http://evil.example"),
            ("origin", "null"),
            ("origin", "127.0.0.1:5226"),
            ("origin", "http://127.0.0.1:8080"),
            ("origin", "http://127.0.0.1:5226.evil.example"),
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-site", "same-site"),
        ] {
            assert_eq!(check(&[field]), Err(Refusal::Page), "{field:?}");
            assert_eq!(check(&[("sec-fetch-site", "same-origin"), field]), Err(Refusal::Page), "{field:?}");
        }
        let own = [("origin", "http://127.0.0.1:5226"), ("sec-fetch-site", "same-origin")];
        assert_eq!((check(&own), check(&[("sec-fetch-site", "none")]), check(&[])), (Ok(()), Ok(()), Ok(())));
    }

    #[test]
    fn token_must_match_exactly() {
        let check_token =
            |headers: &HeaderMap, token: &Secret| check_token(headers, token, &secret(""), true);
        let check = |given: &str| check_token(&headers(&[("authorization", given)]), &secret("the token"));
        assert_eq!((check("Bearer the token"), check("bearer the token")), (Ok(()), Ok(())));
        for given in ["Bearer the toke", "Bearer the token2", "Bearer ", "Basic the token", "the token", "B"]
        {
            assert_eq!(check(given), Err(Refusal::Token), "{given}");
        }
        assert_eq!(check_token(&headers(&[]), &secret("the token")), Err(Refusal::Token));
        assert_eq!(check_token(&headers(&[]), &secret("")), Ok(()));
    }

    fn secret(text: &str) -> Secret {
        Secret::new(text.as_bytes())
    }
}
