//! HTTP requests and streams with curl.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::cluster::Host;
use harness::{Daemon, process};
use serde_json::Value;

use super::PROMPTLY;
use super::site::Site;

/// Returns a curl command that ignores the user's configuration and proxy settings.
pub(super) fn command() -> Command {
    let mut curl = Host::Loopback.command("curl");
    curl.args(["--disable", "--silent", "--show-error", "--noproxy", "*"]);
    curl
}

/// Returns a request to a loopback port. Like a browser, it accepts a compressed response.
pub(super) fn get(port: u16, path: &str) -> Command {
    let mut curl = command();
    curl.arg("--compressed").arg(format!("http://127.0.0.1:{port}{path}"));
    curl
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    /// Empty if the response has no `ETag` header.
    pub(super) etag: String,
    body: String,
}

impl Response {
    /// Parses the body of a successful response.
    pub(super) fn json(&self) -> Result<Value> {
        ensure!(self.status / 100 == 2, "the request returned {}: {}", self.status, self.body);
        serde_json::from_str(&self.body).with_context(|| format!("invalid JSON: {}", self.body))
    }
}

pub(super) fn send(request: &mut Command) -> Result<Response> {
    send_within(request, PROMPTLY)
}

pub(super) fn send_within(request: &mut Command, timeout: Duration) -> Result<Response> {
    let output =
        process::output(request.args(["--write-out", "%{stderr}%{http_code} %header{etag}"]), timeout)?;
    ensure!(output.status.success(), "{}", output.stderr.trim());
    let (status, etag) = output.stderr.split_once(' ').context("curl printed no status")?;
    Ok(Response { status: status.parse()?, etag: etag.to_owned(), body: output.stdout })
}

/// A response that curl writes to a file as it arrives.
#[derive(Debug)]
pub(super) struct Stream<'a> {
    site: &'a Site,
    curl: Daemon,
    body: PathBuf,
}

/// A server-sent event.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) name: String,
    pub(super) id: Option<String>,
    pub(super) data: Value,
}

impl<'a> Stream<'a> {
    /// Sends `request` with the operator's token. `name` identifies the stream in errors and file names.
    pub(super) fn open(site: &'a Site, name: &str, request: &mut Command) -> Result<Self> {
        let body = site.dir.join(format!("{name}.body"));
        fs::write(&body, "")?;
        let mut curl = Daemon::new(name, body.with_extension("log"));
        request.args([
            "--oauth2-bearer",
            &site.operator_token,
            "--fail-with-body",
            "--no-buffer",
            "--output",
        ]);
        curl.start(request.arg(&body))?;
        Ok(Self { site, curl, body })
    }

    /// Returns the body received so far.
    pub(super) fn text(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&fs::read(&self.body)?).into_owned())
    }

    /// Returns the complete events received so far.
    pub(super) fn events(&self) -> Result<Vec<Event>> {
        parse_events(&self.text()?)
    }

    /// Waits until `arrived` returns true. Fails early if the stream is closed.
    pub(super) fn wait_for(&mut self, what: &str, arrived: impl Fn(&Self) -> Result<bool>) -> Result<()> {
        let what = format!("the delivery of {what} on {}", self.curl.name());
        self.site.interrupt.poll(&what, PROMPTLY, || {
            let is_open = self.is_open()?;
            if arrived(self)? {
                return Ok(Some(()));
            }
            let last = process::tail(&self.body, 3);
            ensure!(is_open, "the stream was closed before {what}: {} {last}", self.curl.last_words());
            Ok(None)
        })
    }

    pub(super) fn wait_until_closed(&mut self) -> Result<()> {
        let what = format!("the end of {}", self.curl.name());
        self.site.interrupt.poll(&what, PROMPTLY, || Ok((!self.is_open()?).then_some(())))
    }

    fn is_open(&mut self) -> Result<bool> {
        self.curl.ended()?;
        Ok(self.curl.runs())
    }
}

/// Parses server-sent events, ignoring comments and an incomplete last event.
fn parse_events(text: &str) -> Result<Vec<Event>> {
    let mut events = Vec::new();
    for block in text.split_inclusive("\n\n").filter(|block| block.ends_with("\n\n")) {
        let field = |name: &str| block.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        if let Some(data) = field("data:") {
            events.push(Event {
                name: field("event:").unwrap_or("message").to_owned(),
                id: field("id:").map(str::to_owned),
                data: serde_json::from_str(data).with_context(|| format!("invalid event: {block}"))?,
            });
        }
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use super::parse_events;

    #[test]
    fn comments_and_incomplete_events_are_ignored() {
        let events = parse_events("event: a\nid: 1\ndata: 7\n\n: keep-alive\n\nid: 2\ndata: 8\n").unwrap();
        let [event] = &events[..] else { panic!("{events:?}") };
        assert_eq!((&*event.name, event.id.as_deref(), event.data.as_u64()), ("a", Some("1"), Some(7)));
    }
}
