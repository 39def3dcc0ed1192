//! Who is let in: nobody without the token, if there is one, and no web page in an operator's browser but the endpoint's own.

use std::net::IpAddr;

use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, HeaderValue, ORIGIN};
use hyper::http::uri::Authority;
use ticketing_proto::wire::auth::Secret;

/// What browsers say of where a request comes from.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Why a request is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    Host,
    Page,
    Token,
}

/// The host that a request is for. A web page elsewhere may have a name of its own resolve to this address (DNS rebinding),
/// and then that name stands there. So a name is good only where there is a token, which no such page has.
pub(super) fn check_host<'a>(headers: &'a HeaderMap, token: &Secret) -> Result<&'a [u8], Refusal> {
    let mut hosts = headers.get_all(HOST).iter();
    let (Some(given), None) = (hosts.next(), hosts.next()) else { return Err(Refusal::Host) };
    let host = Authority::try_from(given.as_bytes()).map_err(|_| Refusal::Host)?;
    let name = host.host();
    let literal = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
    let is_known = literal.parse::<IpAddr>().is_ok() || name.eq_ignore_ascii_case("localhost");
    if is_known || !token.is_empty() { Ok(given.as_bytes()) } else { Err(Refusal::Host) }
}

/// Refuses what another web page than that of this host has sent from an operator's browser, which says so.
pub(super) fn check_page(headers: &HeaderMap, host: &[u8]) -> Result<(), Refusal> {
    let is_own = |origin: &HeaderValue| {
        let origin = origin.as_bytes();
        let origin = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
        origin.is_some_and(|origin| origin.eq_ignore_ascii_case(host))
    };
    let is_from_here =
        headers.get_all(SEC_FETCH_SITE).iter().all(|site| site == "none" || site == "same-origin");
    if is_from_here && headers.get_all(ORIGIN).iter().all(is_own) { Ok(()) } else { Err(Refusal::Page) }
}

/// Refuses who does not know the token, in a time that tells nothing of it but its length.
pub(super) fn check_token(headers: &HeaderMap, token: &Secret) -> Result<(), Refusal> {
    let given = headers.get(AUTHORIZATION).and_then(|given| {
        let (scheme, given) = given.as_bytes().split_at_checked(b"Bearer ".len())?;
        scheme.eq_ignore_ascii_case(b"Bearer ").then(|| Secret::new(given))
    });
    if token.is_empty() || given.is_some_and(|given| given == *token) { Ok(()) } else { Err(Refusal::Token) }
}

impl Refusal {
    /// For whoever sent it.
    pub(super) const fn why(self) -> &'static str {
        match self {
            Self::Host => "Host must be an IP address or localhost unless --admin-token-file is set",
            Self::Page => {
                "cross-origin requests are not allowed; a reverse proxy must preserve the Host header"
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
    fn names_that_a_page_may_have_chosen_are_refused_without_a_token() {
        let check = |host: &str, token: &str| {
            check_host(&headers(&[("host", host)]), &secret(token)).map(<[u8]>::to_vec)
        };
        for host in ["127.0.0.1:5226", "[::1]:5226", "localhost", "LOCALHOST:1", "192.0.2.1"] {
            assert_eq!(check(host, ""), Ok(host.into()), "{host}");
        }
        for host in ["evil.example:5226", "127.0.0.1.evil.example", "localhost.evil.example", "", "a b"] {
            assert_eq!(check(host, ""), Err(Refusal::Host), "{host}");
        }
        assert_eq!(check("locks.example:5226", "sixteen bytes or more"), Ok("locks.example:5226".into()));
        assert_eq!(check_host(&headers(&[]), &secret("")), Err(Refusal::Host));
        let two = [("host", "127.0.0.1"), ("host", "evil.example")];
        assert_eq!(check_host(&headers(&two), &secret("")), Err(Refusal::Host));
    }

    #[test]
    fn what_another_page_sends_is_refused_wherever_it_is_from() {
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
    fn the_token_must_be_all_of_it_and_nothing_more() {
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
