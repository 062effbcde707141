//! Observation of tasks that retention purges during a run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, bail};
use checkers::tasks::{View, facts};
use harness::{Client, Interrupt, process};

use super::workload::Shared;
use super::{STUCK, list};

/// Exit code of the command line for an unknown task.
pub(super) const NOT_FOUND: i32 = 4;
/// Pause between two lists. It is shorter than the time for which every finished task is retained.
const LIST_EVERY: Duration = Duration::from_secs(1);
/// Number of tasks in one query for final states.
const QUERY_TASKS: usize = 200;
/// Number of times that a query is sent before the run fails.
const QUERY_TRIES: usize = 3;

/// Thread that lists tasks during faults as well, because no client waits for the tasks of schedules.
#[derive(Debug)]
pub(super) struct Lister {
    stop: Interrupt,
    thread: Option<JoinHandle<()>>,
}

impl Lister {
    pub(super) fn start(client: &Client, shared: &Arc<Shared>) -> Self {
        let stop = Interrupt::default();
        let (client, shared, stopped) = (client.clone(), Arc::clone(shared), stop.clone());
        let thread = thread::spawn(move || {
            while stopped.sleep(LIST_EVERY).is_ok() {
                list(&client, &shared);
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Lister {
    fn drop(&mut self) {
        self.stop.set();
        // A panic there has been printed, and the checker reports the tasks that are missing.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Returns finished tasks, including purged ones. The error is the exit code of the query, if it has one.
pub(super) fn final_states(client: &Client, ids: &[&str]) -> Result<Vec<View>, Option<i32>> {
    let args = [&["task", "wait", "--timeout", "1s", "-o", "json"], ids].concat();
    let (code, text) = process::ask(&mut client.command(&client.addresses, &args), STUCK).ok_or(None)?;
    serde_json::from_str(&text).map_err(|_| Some(code))
}

/// Checks that every task that was acknowledged, ran or was listed still has its final state. Returns the number of purged tasks,
/// and of all tasks.
///
/// # Errors
/// The cluster does not respond.
pub(super) fn audit(
    client: &Client,
    shared: &Shared,
    violations: &mut Vec<String>,
) -> Result<(usize, usize)> {
    let facts = facts::parse(&fs::read_to_string(&shared.ledger.path)?);
    let seen: BTreeMap<String, View> =
        shared.views().into_iter().map(|view| (view.id.clone(), view)).collect();
    let ran = facts.runs.iter().map(|run| &run.task);
    let ids: BTreeSet<&String> =
        facts.acknowledged.values().flatten().chain(ran).chain(seen.keys()).collect();
    let ids: Vec<&str> = ids.into_iter().map(String::as_str).collect();
    let mut purged = 0;
    for ids in ids.chunks(QUERY_TASKS) {
        let mut tries = (0..QUERY_TRIES).map(|_| final_states(client, ids));
        let views = match tries.find(|views| matches!(views, Ok(_) | Err(Some(NOT_FOUND)))) {
            Some(Ok(views)) => views,
            Some(Err(_)) => {
                let gone = ids.iter().find(|id| matches!(final_states(client, &[id]), Err(Some(NOT_FOUND))));
                violations.push(format!("Lost: the final state of task {gone:?} is not retained"));
                continue;
            }
            None if violations.is_empty() => bail!("the final states cannot be read"),
            None => continue,
        };
        for view in &views {
            purged += usize::from(view.is_purged());
            // The late success of an attempt that was given up is the only change of a final state.
            if let Some(before) = seen.get(&view.id).filter(|before| before.is_final())
                && before.state != view.state
                && view.state != "succeeded"
            {
                violations.push(format!(
                    "Untrue: task {} was {}, and is {} now",
                    view.id, before.state, view.state
                ));
            }
        }
        shared.seen(views);
    }
    Ok((purged, ids.len()))
}
