//! Events and followed output through a proxy: delivery, silence and resumption.

use std::fs::File;
use std::io::Write as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::process;

use super::PROMPTLY;
use super::curl::{self, Event, Stream};
use super::proxy::Proxy;
use super::site::Site;

/// Longer than the read timeouts of nginx (60 s) and of Debian's HAProxy (50 s).
const SILENCE: Duration = Duration::from_secs(65);

pub(super) fn check(site: &Site, proxy: &mut Proxy) -> Result<()> {
    let (port, prefix) = (proxy.port, proxy.process.name().to_owned());
    let plain =
        |name: &str, path: &str| Stream::open(site, &format!("{prefix}-{name}"), &mut curl::get(port, path));
    let sse = |name: &str, port: u16, path: &str, resumes: Option<&Stream<'_>>| {
        let mut request = curl::get(port, path);
        request.args(["--header", "Accept: text/event-stream"]);
        if let Some(stream) = resumes {
            let id = stream
                .events()?
                .into_iter()
                .rev()
                .find_map(|event| event.id)
                .context("no event has an ID")?;
            request.args(["--header", &format!("Last-Event-ID: {id}")]);
        }
        Stream::open(site, &format!("{prefix}-{name}"), &mut request)
    };

    // Each line arrives before the task prints the next one.
    let mut reference = sse("direct-events", site.port, "/v1/events", None)?;
    let mut events = sse("events", port, "/v1/events", None)?;
    let mut task = Echo::start(site, port, &prefix)?;
    let follow = format!("/v1/tasks/{}/output?follow=1", task.id);
    let mut text = plain("text", &follow)?;
    let mut output = sse("output", port, &follow, None)?;
    for line in ["first", "second €"] {
        task.print(line)?;
        text.wait_for(line, |text| Ok(text.text()? == task.printed))?;
        output.wait_for(line, |output| Ok(text_of(&output.events()?) == task.printed))?;
    }
    let first_task = site.submit(port, &["true"])?;
    wait_for_success(&mut events, &first_task)?;

    // Plain text has no keep-alives, so its end proves that the proxy's timeout has expired. The other streams stay open.
    site.interrupt.sleep(SILENCE)?;
    text.wait_until_closed()?;
    task.print("after the silence")?;
    output.wait_for("a line after the silence", |output| Ok(text_of(&output.events()?) == task.printed))?;
    wait_for_success(&mut events, &site.submit(port, &["true"])?)?;

    // A line is printed and a task runs while the proxy is down.
    proxy.process.kill()?;
    output.wait_until_closed()?;
    events.wait_until_closed()?;
    task.print("during the outage")?;
    wait_for_success(&mut reference, &site.submit(site.port, &["true"])?)?;
    proxy.start(&site.interrupt)?;
    let mut more_text = plain("resumed-text", &format!("{follow}&offset={}", text.text()?.len()))?;
    let mut more_output = sse("resumed-output", port, &follow, Some(&output))?;
    let mut more_events = sse("resumed-events", port, "/v1/events", Some(&events))?;
    task.print("last")?;
    more_text.wait_for("the last line", |text| Ok(text.text()?.ends_with("last\n")))?;
    more_output.wait_for("the last line", |output| Ok(text_of(&output.events()?).ends_with("last\n")))?;

    let Echo { id, printed, input } = task;
    drop(input);
    more_output
        .wait_for("the end event", |output| Ok(output.events()?.iter().any(|event| event.name == "end")))?;
    more_text.wait_until_closed()?;
    for received in
        [text.text()? + &more_text.text()?, text_of(&output.events()?) + &text_of(&more_output.events()?)]
    {
        ensure!(received == printed, "the resumed output is {received:?}, expected {printed:?}");
    }
    wait_for_success(&mut more_events, &id)?;
    wait_for_success(&mut reference, &id)?;
    let received = changes(events.events()?.into_iter().chain(more_events.events()?), &first_task, &id);
    let expected = changes(reference.events()?, &first_task, &id);
    ensure!(received == expected, "the resumed events are {received:?}, expected {expected:?}");
    Ok(())
}

/// A task that prints the lines of a named pipe, and exits when the pipe is closed.
struct Echo {
    id: String,
    input: File,
    printed: String,
}

impl Echo {
    /// Submits the task and waits until it has an attempt to follow.
    fn start(site: &Site, port: u16, name: &str) -> Result<Self> {
        let pipe = site.dir.join(format!("{name}.fifo"));
        process::run(Command::new("mkfifo").arg(&pipe), "")?;
        // Opening a pipe for both reading and writing does not block.
        let input = File::options().read(true).write(true).open(&pipe)?;
        let id = site.submit(port, &["cat", &pipe.to_string_lossy()])?;
        site.interrupt.poll("the start of the task", PROMPTLY, || {
            let mut request = curl::get(port, &format!("/v1/tasks/{id}"));
            let task = curl::send(request.args(["--oauth2-bearer", &site.operator_token]))?.json()?;
            Ok((task["state"] == "running").then_some(()))
        })?;
        Ok(Self { id, input, printed: String::new() })
    }

    fn print(&mut self, line: &str) -> Result<()> {
        let line = format!("{line}\n");
        self.printed += &line;
        Ok(self.input.write_all(line.as_bytes())?)
    }
}

fn text_of(events: &[Event]) -> String {
    events
        .iter()
        .filter(|event| event.name == "output")
        .filter_map(|event| event.data["text"].as_str())
        .collect()
}

fn is_success(event: &Event, task: &str) -> bool {
    event.data["task"] == task && event.data["state"] == "succeeded"
}

fn wait_for_success(events: &mut Stream<'_>, task: &str) -> Result<()> {
    events.wait_for("a task's result", |events| {
        Ok(events.events()?.iter().any(|event| is_success(event, task)))
    })
}

/// Returns the names and IDs of all events other than `status`, from the success of `first` to that of `last`.
fn changes(
    events: impl IntoIterator<Item = Event>,
    first: &str,
    last: &str,
) -> Vec<(String, Option<String>)> {
    events
        .into_iter()
        .skip_while(|event| !is_success(event, first))
        .take_while(|event| !is_success(event, last))
        .filter(|event| event.name != "status")
        .map(|event| (event.name, event.id))
        .collect()
}
