//! Rejects cross-site requests and DNS rebinding.
//!
//! Any web page can make a browser on this machine send requests with its user's authority. Two rules prevent abuse. `Host` must
//! be an IP address or a name of this node, so that a foreign name cannot be pointed here (DNS rebinding). A request that changes
//! state must come from this node's web UI, if the browser reports its origin.
//!
//! Both headers are compared as text. `headers::Host` and `headers::Origin` would accept more, such as a user name before the
//! host.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use axum::http::{HeaderMap, Method, StatusCode, header};

use crate::problem::{ApiResult, Problem};

/// Names by which browsers may reach this node, besides its addresses and `localhost`. Lower case, without a port.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    names: Arc<[String]>,
    /// Whether every name without a dot is accepted. Names with a dot are still checked, because a foreign site can also reach a
    /// Unix socket through a forwarded port.
    short: bool,
}

impl Names {
    pub(crate) fn new(names: &[String]) -> Self {
        let names = names.iter().map(|name| name.trim_end_matches('.').to_ascii_lowercase());
        Self { names: names.collect(), short: false }
    }

    pub(crate) fn with_short_names(self) -> Self {
        Self { short: true, ..self }
    }

    /// Returns true if `host`, in lower case and without a port, is an IP address or one of these names.
    pub(crate) fn has(&self, host: &str) -> bool {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        match bare {
            Some(address) => address.parse::<Ipv6Addr>().is_ok(),
            None => {
                host.parse::<IpAddr>().is_ok()
                    || host == "localhost"
                    || self.names.iter().any(|name| name == host)
                    || self.short && !host.contains('.')
            }
        }
    }
}

/// Returns true if a certificate with these DNS names is valid for `host`. As in TLS clients, a wildcard matches exactly one label,
/// and never directly below a top-level domain, where anyone can register a name.
pub(crate) fn covers(names: &[String], host: &str) -> bool {
    let parent = host.split_once('.').filter(|(label, parent)| !label.is_empty() && parent.contains('.'));
    names.iter().any(|name| match name.strip_prefix("*.") {
        Some(domain) => parent.is_some_and(|(_, parent)| parent == domain),
        None => name == host,
    })
}

/// Checks a request before it is handled. `is_own` receives the host in lower case, without a port or a final dot.
///
/// # Errors
/// The request is addressed to another host, or is a cross-site request.
pub(crate) fn check(
    method: &Method,
    host: Option<&str>,
    headers: &HeaderMap,
    is_own: impl FnOnce(&str) -> bool,
) -> ApiResult<()> {
    let text = |name: header::HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let host = host.or_else(|| text(header::HOST)).unwrap_or_default();
    if !is_own(&without_port(host).trim_end_matches('.').to_ascii_lowercase()) {
        let detail = format!(
            "host {host:?} is not a name of this node: use its IP address, its node ID or a name in \
             its certificate, or add the name to http.names"
        );
        return Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, "misdirected", detail));
    }
    if [Method::GET, Method::HEAD, Method::OPTIONS].contains(method) {
        return Ok(());
    }
    let foreign_site = text(header::HeaderName::from_static("sec-fetch-site"))
        .is_some_and(|site| !["same-origin", "none"].contains(&site));
    // Compare only the host, because the scheme can differ behind a proxy.
    let foreign_origin = text(header::ORIGIN)
        .is_some_and(|origin| origin.split_once("://").map(|(_, rest)| rest) != Some(host));
    if foreign_site || foreign_origin {
        let detail = "cross-site request rejected: use the web UI of this node; if it is behind a proxy, configure \
             the proxy to forward the Host header";
        return Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", detail));
    }
    Ok(())
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) && !name.ends_with(':') => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(method: Method, fields: &[(&'static str, &str)]) -> u16 {
        let mut headers = HeaderMap::new();
        for (name, value) in fields {
            headers.insert(*name, value.parse().unwrap());
        }
        let names = Names::new(&["Taskd.Example.org".to_owned()]);
        check(&method, None, &headers, |host| names.has(host))
            .map_or_else(|problem| problem.status(), |()| 200)
    }

    #[test]
    fn only_names_of_this_node_are_answered() {
        for host in [
            "127.0.0.1:10680",
            "localhost",
            "LOCALHOST:1",
            "[::1]:10680",
            "192.0.2.7",
            "taskd.example.org.:80",
        ] {
            assert_eq!(status(Method::GET, &[("host", host)]), 200, "{host}");
        }
        for host in [
            "evil.example",
            "127.0.0.1.evil.example",
            "localhost.evil.example:10680",
            "",
            "[evil]",
            "::1:x",
            "evil@localhost",
        ] {
            assert_eq!(status(Method::GET, &[("host", host)]), 421, "{host}");
        }
    }

    #[test]
    fn a_wildcard_covers_exactly_one_label() {
        let names = ["*.example.org", "n1.internal", "*.com"].map(str::to_owned);
        for host in ["taskd.example.org", "n1.internal"] {
            assert!(covers(&names, host), "{host}");
        }
        for host in [
            "example.org",
            ".example.org",
            "a.b.example.org",
            "a.notexample.org",
            "a.example.org.other.example",
            "a.n1.internal",
            "example.com",
            "",
        ] {
            assert!(!covers(&names, host), "{host}");
        }
    }

    #[test]
    fn other_web_sites_change_nothing() {
        let host = ("host", "127.0.0.1:10680");
        let post = |fields: &[(&'static str, &str)]| status(Method::POST, &[&[host], fields].concat());
        assert_eq!(post(&[]), 200, "curl says nothing of its origin");
        assert_eq!(post(&[("origin", "http://127.0.0.1:10680"), ("sec-fetch-site", "same-origin")]), 200);
        assert_eq!(post(&[("origin", "https://127.0.0.1:10680")]), 200, "a proxy speaks TLS");
        for origin in [
            "http://evil.example",
            "null",
            "http://127.0.0.1:8080",
            "http://localhost:10680",
            "http://evil@127.0.0.1:10680",
        ] {
            assert_eq!(post(&[("origin", origin)]), 403, "{origin}");
        }
        assert_eq!(post(&[("sec-fetch-site", "cross-site")]), 403);
        assert_eq!(post(&[("sec-fetch-site", "same-site")]), 403, "another port of this machine");
        assert_eq!(status(Method::GET, &[host, ("sec-fetch-site", "cross-site")]), 200, "a link to the page");
    }

    #[test]
    fn a_unix_socket_may_be_called_by_any_short_name() {
        let headers = HeaderMap::new();
        let answers =
            |host, names: Names| check(&Method::GET, Some(host), &headers, |host| names.has(host)).is_ok();
        assert!(!answers("taskd", Names::default()));
        assert!(answers("taskd", Names::default().with_short_names()));
        assert!(
            !answers("evil.example:10681", Names::default().with_short_names()),
            "through a forwarded port"
        );
    }
}
