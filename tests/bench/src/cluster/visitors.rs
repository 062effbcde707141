//! What visits a node's HTTP server in daily use: a Prometheus, and a person who has left the page open.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::Interrupt;
use tooling::install;
use tooling::workspace::Workspace;

/// Prometheus' own default is a minute; many set it to this.
const SCRAPE: Duration = Duration::from_secs(15);
/// How often the page reads its lists again although nothing changes, and the lists.
const REFRESH: Duration = Duration::from_secs(10);
const LISTS: [&str; 4] = ["vips", "nodes", "schedules", "tasks?state=failed,dead&limit=100"];

const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// A page that somebody has open.
#[derive(Debug)]
pub(super) enum Page {
    /// In a browser, which a Node.js program of `tests/web-ui` drives.
    Browser(Child),
    /// Only its requests, as there is no browser: the stream of events, and the lists at times.
    Requests { node: String, events: TcpStream, due: Instant },
}

impl Page {
    /// Opens the page of the node with this `IP:PORT`.
    pub(super) fn open(workspace: &Workspace, node: &str) -> Result<Self> {
        if let Err(error) = install::browser() {
            println!("its requests stand for the page, as there is no browser: {error}");
            let events = request(node, "/v1/events", None)?;
            events.set_nonblocking(true)?;
            return Ok(Self::Requests { node: node.to_owned(), events, due: Instant::now() });
        }
        let mut child = watch(&install::page_tests(workspace)?, node)?;
        let mut line = String::new();
        BufReader::new(child.stdout.take().context("no output")?).read_line(&mut line)?;
        if line.trim() != "open" {
            drop(child.kill());
            child.wait()?;
            bail!("the browser did not open the page of {node}");
        }
        Ok(Self::Browser(child))
    }

    /// How it is called in results.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Browser(_) => "page open",
            Self::Requests { .. } => "page's requests",
        }
    }

    fn go_on(&mut self) -> Result<()> {
        let Self::Requests { node, events, due } = self else { return Ok(()) };
        match events.read(&mut [0; 65_536]) {
            Ok(0) => bail!("{node} has ended its stream of events"),
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
            _ => {}
        }
        if Instant::now() >= *due {
            *due += REFRESH;
            LISTS.iter().try_for_each(|list| get(node, &format!("/v1/{list}")).map(drop))?;
        }
        Ok(())
    }

    /// Closes it, and the browser.
    pub(super) fn close(self) -> Result<()> {
        if let Self::Browser(mut child) = self {
            drop(child.stdin.take());
            child.wait().context("the browser did not end")?;
        }
        Ok(())
    }
}

/// Scrapes all `nodes` and keeps the page open for the time `window`.
pub(super) fn visit(page: &mut Page, nodes: &[&str], window: Duration, interrupt: &Interrupt) -> Result<()> {
    let begun = Instant::now();
    let mut due = begun;
    while begun.elapsed() < window {
        if Instant::now() >= due {
            due += SCRAPE;
            nodes.iter().try_for_each(|node| get(node, "/metrics").map(drop))?;
        }
        page.go_on()?;
        interrupt.sleep(Duration::from_millis(500))?;
    }
    Ok(())
}

fn watch(tests: &Path, node: &str) -> Result<Child> {
    let mut command = Command::new("node");
    command.current_dir(tests).arg("watch.mjs").env("TASKD_PAGE", format!("http://{node}/"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("failed to start Node.js")
}

/// Sends a POST request if there is a JSON body, and otherwise a GET request.
fn request(node: &str, path: &str, body: Option<&str>) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(node).with_context(|| format!("failed to reach {node}"))?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    stream.set_write_timeout(Some(ANSWER_WITHIN))?;
    let (method, rest) = body.map_or(("GET", "\r\n".to_owned()), |body| {
        ("POST", format!("Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
    });
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: {node}\r\nConnection: close\r\n{rest}")?;
    Ok(stream)
}

/// Returns the body of the successful response to a GET request.
pub(super) fn get(node: &str, path: &str) -> Result<Vec<u8>> {
    call(node, path, None)
}

/// Returns the body of the successful response to a [`request`].
pub(super) fn call(node: &str, path: &str, body: Option<&str>) -> Result<Vec<u8>> {
    let mut answer = Vec::new();
    request(node, path, body)?.read_to_end(&mut answer).with_context(|| format!("no answer to {path}"))?;
    let line = String::from_utf8_lossy(answer.split(|byte| *byte == b'\r').next().unwrap_or_default());
    ensure!(line.starts_with("HTTP/1.1 2"), "{node} answered {line:?} to {path}");
    let head =
        answer.windows(4).position(|bytes| bytes == b"\r\n\r\n").context("the response has no body")?;
    Ok(answer.split_off(head + 4))
}
