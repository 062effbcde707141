//! `taskd events`: streams cluster events.

use std::collections::VecDeque;
use std::time::Duration;

use client::Client;
use proto::change::{Change, Subject};
use proto::task::TaskState;
use serde_json::json;

use super::args::EventsArgs;
use super::failure::Failure;
use super::output::{self, Output, Tone, clean, date, line, short};
use crate::exit::Exit;

/// The longest time that one request waits for events.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before a retry if the cluster does not respond.
const PAUSE: Duration = Duration::from_millis(500);
/// The number of printed events that are retained for deduplication. A new leader starts with at most 100 from the task log.
const PRINTED_MAX: usize = 1_000;

pub(super) async fn run(client: &Client, output: Output, args: &EventsArgs) -> Result<Exit, Failure> {
    let mut printed = Printed::default();
    let (mut after, mut silent) = (None, false);
    loop {
        // A cursor from an earlier leader causes a reset, so a gap is always reported.
        let first = after.is_none();
        let mut batch = match client.changes(after.clone(), POLL_TIMEOUT).await {
            Ok(batch) => batch,
            Err(error) if !first && error.is_transient() => {
                if !std::mem::replace(&mut silent, true) {
                    output::eprint_line("taskd: the cluster is not responding; retrying");
                }
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        if std::mem::take(&mut silent) {
            output::eprint_line("taskd: reconnected to the cluster");
        }
        if first {
            // The response may contain only the first page of the leader's retained events.
            while let Ok(more) = client.changes(Some(batch.next.clone()), Duration::ZERO).await
                && !more.changes.is_empty()
                && !more.reset
            {
                (batch.next, batch.changes) = (more.next, [batch.changes, more.changes].concat());
            }
        }
        batch.changes.retain(|change| args.decisions || change.what != Subject::Decision);
        if first {
            batch.changes.drain(..batch.changes.len().saturating_sub(args.lines));
        }
        if batch.reset {
            if output.is_json() {
                line(&json!({ "reset": true }).to_string())?;
            } else {
                output::eprint_line(
                    "taskd: events may be missing because the leader changed or the event buffer \
                     overflowed",
                );
            }
        }
        for change in &batch.changes {
            if printed.is_new(change, batch.reset) {
                let text = if output.is_json() { output::json(change).to_string() } else { text(change) };
                line(&text)?;
            }
        }
        after = Some(batch.next);
        if args.no_follow {
            return Ok(Exit::Ok);
        }
    }
}

/// The recently printed events, used to skip the task completions that a new leader reports again.
#[derive(Debug, Default)]
struct Printed(VecDeque<(Option<proto::TaskId>, u64)>);

impl Printed {
    fn is_new(&mut self, change: &Change, reset: bool) -> bool {
        let key = (change.task, change.at_ms);
        if reset && change.task.is_some() && self.0.contains(&key) {
            return false;
        }
        if self.0.len() == PRINTED_MAX {
            self.0.pop_front();
        }
        self.0.push_back(key);
        true
    }
}

fn text(change: &Change) -> String {
    let state = change.state.as_deref();
    let task = state.and_then(|state| state.parse::<TaskState>().ok()).map(Tone::of);
    let tone = match state {
        Some("silent" | "gone" | "stopping") => Tone::Bad,
        Some("draining" | "drained") => Tone::Busy,
        _ => task.unwrap_or(Tone::Plain),
    };
    let id = change.task.map(|task| format!("  {}", short(task))).unwrap_or_default();
    format!("{}  {}{id}", date(change.at_ms), tone.paint(&clean(&change.words)))
}
