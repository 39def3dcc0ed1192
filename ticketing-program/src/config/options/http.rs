//! The options of the HTTP lock API, which only `ticketing serve` offers.

use std::net::SocketAddr;

use super::{ServerOption, ValueKind};
use crate::config::values::{http_listen_address, limit};

/// The configuration of the HTTP lock API, as produced by [`resolve_http`](crate::resolve_http).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct HttpSettings {
    /// The listen address, if the API is enabled.
    pub listen: Option<SocketAddr>,
    /// The limit on concurrent connections.
    pub max_connections: u32,
    /// Whether `max_connections` was set explicitly.
    pub(crate) is_limit_given: bool,
}

impl Default for HttpSettings {
    fn default() -> Self {
        Self { listen: None, max_connections: 10_000, is_limit_given: false }
    }
}

/// The options of the HTTP lock API. They are not part of [`OPTIONS`](super::OPTIONS).
pub const HTTP_OPTIONS: &[ServerOption] = &[
    ServerOption {
        name: "listen-http",
        group: "HTTP lock API",
        summary: "Address for HTTP clients",
        help: "Address for the HTTP lock API. A bare port binds to 127.0.0.1. Clients send their secret as a \
               bearer token. Uses TLS if --tls-cert is set",
        kind: ValueKind::Text("ADDR", |draft, text| {
            let (address, is_https) = http_listen_address(text)?;
            draft.http.listen = Some(address);
            draft.needs_tls = is_https;
            Ok(())
        }),
        default: None,
    },
    ServerOption {
        name: "http-max-connections",
        group: "HTTP lock API",
        summary: "Limit on HTTP connections",
        help: "Limit on connections to the HTTP lock API. Each waiting acquire uses one. Unless it is set, \
               new connections also wait while memory is short",
        kind: ValueKind::Number(|draft, text| {
            draft.http.max_connections = limit(text)?.get();
            draft.http.is_limit_given = true;
            Ok(())
        }),
        default: Some("10000"),
    },
];
