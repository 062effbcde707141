//! What visits a node's HTTP server in daily use: a Prometheus, and a person who has left the page open.

use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use harness::{Interrupt, http};
use tooling::install;
use tooling::workspace::Workspace;

/// Prometheus' own default is a minute; many set it to this.
const SCRAPE: Duration = Duration::from_secs(15);
/// How often the page reads its lists again although nothing changes, and the lists.
const REFRESH: Duration = Duration::from_secs(10);
const LISTS: [&str; 4] = ["vips", "nodes", "schedules", "tasks?state=failed,dead&limit=100"];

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
            let events = http::send(node, "GET", "/v1/events", "")?;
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
            LISTS.iter().try_for_each(|list| http::get(node, &format!("/v1/{list}")).map(drop))?;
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
            nodes.iter().try_for_each(|node| http::get(node, "/metrics").map(drop))?;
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
