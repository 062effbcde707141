//! Revalidation of the web UI through a proxy.

use anyhow::{Result, ensure};

use super::curl;
use super::proxy::Proxy;
use super::site::Site;

/// Checks that the weak form of the current ETag gets 304, and that another weak ETag does not.
pub(super) fn check(site: &Site, proxy: &Proxy) -> Result<()> {
    let send = |headers: &[&str]| {
        let mut request = curl::get(proxy.port, "/");
        curl::send(request.args(["--oauth2-bearer", &site.operator_token]).args(headers))
    };
    let first = send(&[])?;
    ensure!(first.status == 200, "the web UI returned {}", first.status);
    ensure!(first.etag.starts_with("W/") == proxy.compresses, "unexpected ETag {}", first.etag);
    for (tag, expected) in [(first.etag.trim_start_matches("W/"), 304), ("\"stale\"", 200)] {
        let header = format!("If-None-Match: W/{tag}");
        let status = send(&["--header", &header])?.status;
        ensure!(status == expected, "{header} returned {status}, expected {expected}");
    }
    Ok(())
}
