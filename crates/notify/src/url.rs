//! The URLs of receivers. Errors never quote a URL, because it can be a credential.

use std::fmt;
use std::net::IpAddr;

use hyper::Uri;

/// The maximum length of a URL, in bytes. Common servers reject longer ones.
const BYTES_MAX: usize = 4096;

/// A scheme with its default port and whether it implies TLS.
type Scheme = (&'static str, u16, bool);

/// An HTTP or SMTP URL without credentials in its authority.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Url {
    /// Whether the connection starts with a TLS handshake.
    pub(crate) tls: bool,
    /// The host name or IP address, without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The host and port as written.
    pub(crate) authority: String,
    /// The path and the query. It starts with a slash.
    pub(crate) path: String,
}

impl Url {
    /// Parses an `http` or `https` URL.
    pub(crate) fn http(text: &str) -> Result<Self, String> {
        Self::parse(text, [("https", 443, true), ("http", 80, false)])
    }

    /// Parses an `smtp` or `smtps` URL.
    pub(crate) fn smtp(text: &str) -> Result<Self, String> {
        Self::parse(text, [("smtp", 25, false), ("smtps", 465, true)])?.without_path()
    }

    /// Parses the URL of an HTTP proxy.
    pub(crate) fn proxy(text: &str) -> Result<Self, String> {
        if text.contains('@') {
            return Err(
                "the URL must not contain credentials: use the keys proxy_user and proxy_password".to_owned()
            );
        }
        Self::http(text)?.without_path()
    }

    fn without_path(self) -> Result<Self, String> {
        if self.path == "/" { Ok(self) } else { Err("the URL must not have a path or a query".to_owned()) }
    }

    fn parse(text: &str, schemes: [Scheme; 2]) -> Result<Self, String> {
        if text.len() > BYTES_MAX {
            return Err(format!("the URL is longer than {BYTES_MAX} bytes"));
        }
        let invalid = || {
            let [(first, ..), (second, ..)] = schemes;
            format!("invalid URL: expected {first}://HOST or {second}://HOST, without spaces")
        };
        let uri: Uri = text.parse().map_err(|_| invalid())?;
        let scheme = schemes.into_iter().find(|(name, ..)| uri.scheme_str() == Some(*name));
        let (Some((_, default_port, tls)), Some(authority)) = (scheme, uri.authority()) else {
            return Err(invalid());
        };
        if authority.as_str().contains('@') {
            return Err(
                "the URL must not contain a user or password: use the keys user and password".to_owned()
            );
        }
        let host = authority.host().trim_start_matches('[').trim_end_matches(']');
        if host.is_empty() || !text.is_ascii() {
            return Err(invalid());
        }
        let port = match authority.port_u16() {
            Some(port) if port > 0 => port,
            None if authority.as_str() == authority.host() => default_port,
            _ => return Err("the URL has an invalid port: expected a number from 1 to 65535".to_owned()),
        };
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let path = format!("{}{query}", uri.path());
        Ok(Self { tls, host: host.to_owned(), port, authority: authority.to_string(), path })
    }

    /// Returns whether the host is `localhost` or a loopback address.
    pub(crate) fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost")
            || self.host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }
}

impl fmt::Debug for Url {
    /// Omits the path, which often contains a token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Url").field("authority", &self.authority).finish_non_exhaustive()
    }
}
