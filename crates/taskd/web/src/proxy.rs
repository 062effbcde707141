//! Recognizes requests that a reverse proxy has forwarded. The headers need not be trusted, because they can only reduce access.

use axum::http::request::Parts;
use axum::http::{HeaderName, Version, header};

/// The header with which a proxy makes its clients authenticate. Its value is ignored.
const REQUIRE_TOKEN: &str = "taskd-require-token";

/// The name prefixes of headers that proxies add.
const FORWARDING: [&str; 12] = [
    "cdn-loop",
    "cf-connecting-ip",
    "forwarded",
    "tailscale-",
    "true-client-ip",
    "via",
    "x-client-ip",
    "x-envoy-",
    "x-forwarded",
    "x-original-",
    "x-real-ip",
    "x-varnish",
];

/// The evidence that a proxy has forwarded a request, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proxied {
    /// The request shows no sign of a proxy.
    Unknown,
    /// The request has headers that are typical of a proxy.
    Likely,
    /// The request has the header `Taskd-Require-Token`.
    Declared,
}

/// The reason why a request that may have come through a proxy is denied. The message is meant for the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    /// The proxy requires a token, but the node has no access rules.
    #[error("the proxy requires a bearer token, but this node cannot verify tokens; set access.file")]
    CannotVerify,
    /// The request was forwarded and has no token.
    #[error("a request through a proxy requires a bearer token; create one with taskd token new")]
    Forwarded,
    /// The request has no token, and its connection belongs to a user that runs a proxy.
    #[error(
        "the user that opened this connection runs a proxy, so its requests require a bearer token; create one \
         with taskd token new"
    )]
    UserRunsProxy,
}

impl Proxied {
    pub(crate) fn of(Parts { headers, version, .. }: &Parts) -> Self {
        // Before version 1.29.7, nginx adds no header except this one, which is redundant in HTTP/1.0.
        let is_nginx = *version == Version::HTTP_10
            && headers.get(header::CONNECTION).is_some_and(|value| value == "close");
        let is_forwarding =
            |name: &HeaderName| FORWARDING.iter().any(|start| name.as_str().starts_with(start));
        if headers.contains_key(REQUIRE_TOKEN) {
            Self::Declared
        } else if is_nginx || headers.keys().any(is_forwarding) {
            Self::Likely
        } else {
            Self::Unknown
        }
    }
}
