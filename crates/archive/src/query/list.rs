//! Pages of archived tasks, in the order in which they finished.

use std::sync::Arc;

use proto::api::{ApiError, ApiErrorKind, ListFilter, TaskPage};
use proto::archive::FinishedTask;
use proto::filter::Subject;
use proto::search::page_tasks;
use proto::task::TaskView;
use proto::workflow::WorkflowStatus;
use proto::{FRAME_BYTES_MAX, TaskId};

use super::Queries;
use super::walk::{Key, Walk};
use crate::format;
use crate::index::{Block, Expression, Search, Version};
use crate::layout::{CLOCK_SKEW_MS, Stream};

/// A condition on archived tasks that the index does not cover. It receives each task with its payload, on a blocking thread.
pub type Selector = Arc<dyn Fn(&TaskView) -> bool + Send + Sync>;

/// The size of a page as JSON, in bytes. It leaves room in the frame for the tasks that the dispatcher adds.
const PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 4;

const SKIPPED_WARNING: &str = "the list may be incomplete, because corrupt or unreadable files in the archive were skipped (see taskd archive status)";
pub(crate) const GAP_WARNING: &str = "the list may be incomplete, because some tasks of this period were never archived (see taskd archive status)";

impl Queries {
    /// Like [`page`](Self::page), without a selector.
    #[cfg(test)]
    pub(crate) async fn list(&self, filter: ListFilter) -> Result<TaskPage, ApiError> {
        self.page(filter, None).await
    }

    /// Returns the newest record of each task that matches `filter` and `selector`, most recently finished first. A page may be
    /// short or empty although another one follows.
    pub(crate) async fn page(
        &self,
        filter: ListFilter,
        selector: Option<Selector>,
    ) -> Result<TaskPage, ApiError> {
        let after = filter.after.as_deref().map(cursor).transpose()?;
        let limit = page_tasks(&filter);
        let search = Search {
            expression: Expression::tasks(&filter),
            period: filter.ended_since_ms.unwrap_or(0)..filter.ended_until_ms.unwrap_or(u64::MAX),
            submitted: filter.since_ms.unwrap_or(0)..filter.until_ms.unwrap_or(u64::MAX),
        };
        self.index.refresh().await?;
        let period = search.period.start.max(search.submitted.start)..search.period.end;
        // A file can become readable or unreadable during the search.
        let mut skipped = self.index.skipped_files(Stream::Tasks, period.start).await?;
        let mut walk = Walk::<TaskView>::new(&self.index, search, after, limit).await?;
        let filter = Arc::new(filter);
        while let Some(blocks) = walk.next_blocks().await? {
            let permit = match selector {
                Some(_) => self.searching.acquire().await.ok(),
                None => None,
            };
            let (filter, selector) = (Arc::clone(&filter), selector.clone());
            let read = move |block: &Block, text: &str| matches_in(block, text, &filter, selector.as_ref());
            let mut found = self.index.scan(blocks, read).await?;
            drop(permit);
            found.retain(|(task, _)| walk.wants(key(task)));
            if found.is_empty() {
                continue;
            }
            let versions = found.iter().map(|(task, file)| (task.id, Version::of(task), *file)).collect();
            let replaced = self.index.are_replaced(versions).await?;
            for ((task, _), is_replaced) in found.into_iter().zip(replaced) {
                if !is_replaced
                    && walk.get(key(&task)).is_none_or(|other| Version::of(other) < Version::of(&task))
                {
                    walk.add(key(&task), task);
                }
            }
        }

        let (found, mut next) = walk.finish()?;
        let (mut tasks, mut bytes) = (Vec::new(), 0);
        for (_, task) in found {
            bytes += serde_json::to_vec(&task).map_or(0, |json| json.len());
            if bytes > PAGE_BYTES_MAX && !tasks.is_empty() {
                next = tasks.last().map(key);
                break;
            }
            tasks.push(task);
        }
        let since_ms = next.map_or(0, |(ms, _)| ms).max(period.start);
        skipped.extend(self.index.skipped_files(Stream::Tasks, since_ms).await?);
        let has_skipped = skipped.iter().any(|name| name.at_ms.saturating_add(CLOCK_SKEW_MS) >= since_ms);
        let has_gap = self.index.missing_tasks(since_ms..period.end).await? > 0;
        let warnings = [has_skipped.then_some(SKIPPED_WARNING), has_gap.then_some(GAP_WARNING)];
        Ok(TaskPage {
            tasks,
            warnings: warnings.into_iter().flatten().map(str::to_owned).collect(),
            total: None,
            incomplete: false,
            next: next.map(|(ms, id)| format!("e{ms}-{}", TaskId::from_u128(id))),
        })
    }
}

/// Removes the parts of a task that lists omit.
pub(super) fn without_payload(mut task: TaskView) -> TaskView {
    task.params = proto::job::brief_params(&task.spec);
    (task.spec.payload, task.steps) = Default::default();
    (task.result, task.error, task.checkpoint) = (None, None, None);
    task
}

fn key(task: &TaskView) -> Key {
    (Version::of(task).finished_ms, task.id.as_u128())
}

fn cursor(text: &str) -> Result<Key, ApiError> {
    let parse = || {
        let (ms, id) = text.strip_prefix('e')?.split_once('-')?;
        Some((ms.parse().ok()?, id.parse::<TaskId>().ok()?.as_u128()))
    };
    parse().ok_or_else(|| {
        let shown = text::shorten_chars(text, 80);
        let message =
            format!("invalid cursor {shown:?}: use the cursor from the previous page, with the same filters");
        ApiError::new(ApiErrorKind::Invalid, message)
    })
}

/// Returns the matching tasks of a block, each with the ID of the block's file.
fn matches_in(
    block: &Block,
    text: &str,
    filter: &ListFilter,
    selector: Option<&Selector>,
) -> Vec<(TaskView, i64)> {
    // Searching a line is much faster than parsing it. JSON writers differ in how they escape other characters than these.
    let is_plain =
        |part: &&str| part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b" -_.:".contains(&byte));
    let parts = [
        filter.name.as_deref(),
        filter.name_prefix.as_deref(),
        filter.kind.as_deref(),
        filter.node.as_ref().map(|node| node.as_str()),
        filter.schedule.as_ref().map(|schedule| schedule.as_str()),
        filter.job.as_ref().map(|job| job.as_str()),
    ];
    let parts: Vec<&str> = parts.into_iter().flatten().filter(is_plain).collect();
    let lines = text.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
    lifecycle::yielding(lines)
        .filter_map(|line| format::read_task(line).ok())
        .filter(|record| matches(&record.task, filter))
        .map(with_run_details)
        .filter(|task| selector.is_none_or(|selects| selects(task)))
        .map(|mut task| {
            task.preview = proto::arguments::preview(&task.spec, &task.spec.payload);
            (without_payload(task), block.file)
        })
        .collect()
}

/// Returns the task of a record, with the version of a workflow or all parameters of a job's run.
fn with_run_details(record: FinishedTask) -> TaskView {
    let mut task = record.task;
    if task.spec.rules().workflow {
        let mut status = WorkflowStatus::default();
        status.version = record.run.and_then(|run| run.workflow?.version);
        task.workflow = Some(Box::new(status));
    } else {
        task.params = record.run.map(|run| run.params).unwrap_or_default();
    }
    task
}

/// Applies the conditions of `filter`, except for those on the finish time.
fn matches(task: &TaskView, filter: &ListFilter) -> bool {
    let subject = Subject {
        spec: &task.spec,
        attempts: &task.attempts,
        submitted_ms: task.submitted_ms,
        is_acknowledged: task.acknowledged.is_some(),
    };
    let mut states = filter.state.iter().chain(&filter.states).peekable();
    (states.peek().is_none() || states.any(|state| *state == task.state)) && subject.matches(filter)
}
