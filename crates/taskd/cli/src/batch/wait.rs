//! Waits for the tasks of a batch and summarizes their outcomes.
//!
//! A response contains every task of its request, so each request covers only a window of the unfinished tasks. A finished task is
//! read once, and unfinished ones are read at a fixed rate, regardless of the size of the batch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::Client;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use ordered::{CollectMap as _, OrderByKey as _};
use proto::TaskId;
use proto::api::Submitted;
use proto::task::TaskState;
use task_spec::graph::Item;
use text::count;
use tokio::time::Instant;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::outage::retrying;
use crate::output::{self, Tone, table};

/// The number of the oldest unfinished tasks in each request. As many of the others are added in rotation.
const WINDOW_TASKS: usize = 500;
/// The pause for each unfinished task in a response, which limits the leader to serializing 2,000 of them per second.
const PAUSE_PER_TASK: Duration = Duration::from_micros(500);
/// The longest time that one request waits for a task to finish.
const POLL: Duration = Duration::from_secs(1);
/// The shortest interval between progress lines when stderr is not a terminal.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// The maximum number of unsuccessful tasks that the summary lists.
const FAILURES_MAX: usize = 20;
/// Length to which the cause of a failure is shortened.
const REASON_CHARS_MAX: usize = 160;

/// The progress of a batch whose tasks have all been accepted.
pub(super) struct Batch<'a> {
    items: &'a [Item],
    /// The ID of each item in the cluster. Items with the same idempotency key have the same ID.
    ids: Vec<TaskId>,
    /// The final state of each finished task, with the cause if it is unsuccessful.
    finished: BTreeMap<TaskId, (TaskState, String)>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(items: &'a [Item], responses: &[Submitted]) -> Self {
        let ids = items.iter().zip(responses).map(|(item, response)| match response {
            Submitted::Accepted { id } | Submitted::Existing { id, .. } => *id,
            Submitted::Refused(_) => item.submission.id,
        });
        Self { items, ids: ids.collect(), finished: BTreeMap::new() }
    }

    /// Returns the final state of a task, or `None` if it has not been seen to finish.
    pub(super) fn state(&self, id: TaskId) -> Option<TaskState> {
        self.finished.get(&id).map(|(state, _)| *state)
    }

    /// Waits until all tasks have finished or the user presses Ctrl-C, and prints a summary.
    pub(super) async fn wait(&mut self, client: &Client) -> Result<Exit, Failure> {
        let waited = crate::submit::unless_interrupted(tokio::signal::ctrl_c(), self.poll(client)).await;
        if waited.transpose()?.is_none() {
            let open = self.tasks().filter(|(_, id)| self.state(*id).is_none()).count();
            output::eprint_line(&format!(
                "\ntaskd: stopped waiting; {} may still be active",
                output::tasks(open as u64)
            ));
            return Ok(Exit::Interrupted);
        }
        let (summary, exit) = self.summary();
        output::eprint_line(&summary);
        Ok(exit)
    }

    /// Returns the tasks of the file, without joins.
    fn tasks(&self) -> impl Iterator<Item = (&Item, TaskId)> {
        self.items.iter().zip(self.ids.iter().copied()).filter(|(item, _)| !item.join)
    }

    async fn poll(&mut self, client: &Client) -> Result<(), Failure> {
        let total = self.tasks().count() as u64;
        let bar = ProgressBar::new(total).with_finish(ProgressFinish::AndClear);
        if let Ok(style) = ProgressStyle::with_template("{bar:40} {pos}/{len} finished  {elapsed}  {msg}") {
            bar.set_style(style);
        }
        let mut open: BTreeSet<usize> = (0..self.ids.len()).collect();
        let (mut cursor, mut done, mut failed) = (0, 0, 0);
        let (mut reported_at, mut reported) = (Instant::now(), None);
        while !open.is_empty() {
            let window = window(&open, &mut cursor);
            let ids: BTreeSet<_> = window.iter().map(|index| self.ids[*index]).collect();
            let watch = || client.watch(ids.iter().map(|id| (*id, u64::MAX)).collect(), POLL);
            for task in retrying(watch).await?.into_iter().filter(|task| task.state.is_final()) {
                let reason = proto::cause::of_task_with_output(&task).unwrap_or_default();
                self.finished.insert(task.id, (task.state, output::shorten(&reason, REASON_CHARS_MAX)));
            }
            let mut pause = Duration::ZERO;
            for index in window {
                let Some(state) = self.state(self.ids[index]) else {
                    pause += PAUSE_PER_TASK;
                    continue;
                };
                open.remove(&index);
                done += u64::from(!self.items[index].join);
                failed += u64::from(!self.items[index].join && state.is_failure());
            }
            bar.set_position(done);
            bar.set_message(format!("{} failed", count(failed)));
            if !output::progress_is_seen() && reported != Some(done) && reported_at.elapsed() >= REPORT_EVERY
            {
                let (tasks, failed) = (output::tasks(total), count(failed));
                output::eprint_line(&format!("taskd: {} of {tasks} finished, {failed} failed", count(done)));
                (reported_at, reported) = (Instant::now(), Some(done));
            }
            tokio::time::sleep(pause).await;
        }
        Ok(())
    }

    /// Lists the unsuccessful tasks and counts the outcomes. A task that was cancelled because the condition of a dependency in the
    /// batch was not met counts as skipped: an error handler that was not needed does not fail the batch.
    fn summary(&self) -> (String, Exit) {
        let submitted = self.items.iter().map(|item| item.submission.id);
        let actual = submitted.zip(self.ids.iter().copied()).collect_map();
        let is_skipped = |item: &Item| {
            item.submission.spec.rules().after.iter().any(|dependency| {
                let state = actual.get(&dependency.task).and_then(|id| self.state(*id));
                state.is_some_and(|state| !dependency.on.is_met_by(state))
            })
        };
        let (mut succeeded, mut skipped, mut unsuccessful) = (0, 0, Vec::new());
        for (item, id) in self.tasks() {
            match self.finished.get(&id) {
                Some((TaskState::Succeeded, _)) => succeeded += 1,
                Some((TaskState::Cancelled, _)) if is_skipped(item) => skipped += 1,
                Some((state, reason)) => unsuccessful.push((item, id, *state, reason)),
                None => {}
            }
        }
        unsuccessful.order_by_key(|(item, _, state, _)| (!state.is_failure(), item.position));
        let failed = unsuccessful.iter().filter(|(_, _, state, _)| state.is_failure()).count();
        let counts = [("failed", failed), ("cancelled", unsuccessful.len() - failed), ("skipped", skipped)];
        let mut text = format!(
            "taskd: {} of {} succeeded",
            count(succeeded),
            output::tasks(self.tasks().count() as u64)
        );
        for (what, number) in counts.into_iter().filter(|(_, number)| *number > 0) {
            text.push_str(&format!(", {} {what}", count(number as u64)));
        }
        if unsuccessful.is_empty() {
            return (text, Exit::Ok);
        }
        let rows = unsuccessful.iter().take(FAILURES_MAX).map(|(item, id, state, reason)| {
            let name = item.submission.spec.name.as_ref().or(item.name.as_ref());
            let name = name.map_or_else(|| "-".to_owned(), |name| output::shorten(name, REASON_CHARS_MAX));
            let cells = vec![
                name,
                item.position.to_string(),
                output::short(*id),
                state.to_string(),
                (*reason).clone(),
            ];
            (Tone::of(*state), cells)
        });
        let mut listed = table(&["NAME", "LINE", "TASK", "STATE", "REASON"], &rows.collect::<Vec<_>>());
        if unsuccessful.len() > FAILURES_MAX {
            listed.push_str(&format!("\nand {} more", count((unsuccessful.len() - FAILURES_MAX) as u64)));
        }
        (format!("{listed}\n{text}"), Exit::Failure)
    }
}

/// Selects the tasks for one request: the oldest unfinished ones, which are likely to finish next, and others from `cursor` on.
fn window(open: &BTreeSet<usize>, cursor: &mut usize) -> Vec<usize> {
    let mut window: Vec<_> = open.iter().take(WINDOW_TASKS).copied().collect();
    let rest = window.last().map_or(0, |last| last + 1);
    let start = if open.range(*cursor..).next().is_some() { rest.max(*cursor) } else { rest };
    window.extend(open.range(start..).take(WINDOW_TASKS));
    *cursor = window.last().map_or(0, |last| last + 1);
    window
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounded_windows_cover_every_task() {
        let open: BTreeSet<usize> = (0..100_000).collect();
        let mut cursor = 0;
        for _ in 0..2 {
            let windows: Vec<_> = (0..199).map(|_| window(&open, &mut cursor)).collect();
            assert!(windows.iter().all(|window| window.len() == 2 * WINDOW_TASKS && window[0] == 0));
            assert_eq!(windows.into_iter().flatten().collect::<BTreeSet<_>>(), open);
        }
        assert_eq!(window(&[3, 7].into(), &mut cursor), [3, 7]);
    }
}
