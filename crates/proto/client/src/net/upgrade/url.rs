//! The URL of a node's HTTP port.

use std::fmt;

use crate::net::parse_address;

/// A URL of the form `http[s]://HOST[:PORT][/PREFIX]`. The prefix is that of a reverse proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Url {
    is_encrypted: bool,
    /// The host and the optional port, as they were written.
    pub(super) authority: String,
    /// The address in the form `HOST:PORT`.
    pub(super) address: String,
    /// The path without a final slash.
    pub(super) prefix: String,
}

impl Url {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let (is_encrypted, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "https" => (true, 443),
            "http" => (false, 80),
            _ => return None,
        };
        if !rest.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte)) {
            return None;
        }
        let (authority, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let has_port = authority.contains(':') && !authority.ends_with(']');
        let address = if has_port { authority.to_owned() } else { format!("{authority}:{default_port}") };
        parse_address(&address).ok()?;
        let prefix = prefix.trim_end_matches('/').to_owned();
        Some(Self { is_encrypted, authority: authority.to_owned(), address, prefix })
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Returns the host name, or the IP address without brackets.
    pub(crate) fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']'])
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        write!(f, "{scheme}://{}{}", self.authority, self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_an_address_a_host_and_a_prefix() {
        for (text, expected) in [
            ("https://10.0.0.1:10680", Some(("10.0.0.1:10680", "10.0.0.1", ""))),
            ("HTTPS://example.org/taskd/", Some(("example.org:443", "example.org", "/taskd"))),
            ("http://[::1]/", Some(("[::1]:80", "::1", ""))),
            ("http://[::1]:8", Some(("[::1]:8", "::1", ""))),
            ("10.0.0.1:10680", None),
            ("unix:///run/taskd.sock", None),
            ("https://", None),
            ("https://a:0", None),
            ("https://user@a", None),
            ("https://a/b?c", None),
            ("https://a/b\r\nc", None),
        ] {
            let url = Url::parse(text);
            let parts = url.as_ref().map(|url| (url.address.as_str(), url.host(), url.prefix.as_str()));
            assert_eq!(parts, expected, "{text}");
        }
    }
}
