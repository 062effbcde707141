//! Recognizes requests that a reverse proxy has forwarded. The headers need no trust, because they can only reduce access.

use axum::http::request::Parts;
use axum::http::{Version, header};

/// The header with which a proxy makes its clients authenticate. Its value is ignored.
const REQUIRE_TOKEN: &str = "taskd-require-token";

/// Headers that proxies commonly add.
const FORWARDING: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// The evidence that a proxy has forwarded a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proxied {
    /// The request looks like a direct one.
    Unknown,
    /// The request looks like a proxy's.
    Likely,
    /// The request has the header `Taskd-Require-Token`.
    Declared,
}

impl Proxied {
    pub(crate) fn of(Parts { headers, version, .. }: &Parts) -> Self {
        // By default, nginx adds no header except this one, which is redundant in HTTP/1.0.
        let is_nginx = *version == Version::HTTP_10
            && headers.get(header::CONNECTION).is_some_and(|value| value == "close");
        if headers.contains_key(REQUIRE_TOKEN) {
            Self::Declared
        } else if is_nginx || FORWARDING.iter().any(|name| headers.contains_key(*name)) {
            Self::Likely
        } else {
            Self::Unknown
        }
    }
}
