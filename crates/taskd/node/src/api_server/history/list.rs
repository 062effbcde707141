//! Lists that combine retained and archived tasks.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use ordered::OrderByKey as _;
use proto::api::{ApiError, ApiErrorKind, ListFilter, TaskPage};
use proto::job::{JobList, JobName, RunSummary};
use proto::search::page_tasks;
use proto::task::TaskView;
use proto::{FRAME_BYTES_MAX, TaskId};

use super::{History, LOOKUP_TIMEOUT, details_timeout, encoded_bytes, timed};

/// The size from which no further task is added to a page, in bytes.
const PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;

/// The number of runs that a job lists.
const RECENT_MAX: u32 = 10;

/// The number of jobs whose runs are read at the same time.
const JOB_CONCURRENCY: usize = 4;

/// The time that a list of all jobs waits for their archived runs. The web UI requests this list repeatedly.
const ALL_JOBS_TIMEOUT: Duration = Duration::from_millis(500);

/// The position of a task in a history: its finish time in Unix milliseconds, and its ID. Lists begin with the highest.
type Position = (u64, TaskId);

impl History {
    pub(in crate::api_server) async fn list(self, filter: ListFilter) -> Result<TaskPage, ApiError> {
        let Some(archive) = self.archive.as_ref().filter(|_| filter.history) else {
            return self.live.list(filter).await;
        };
        let limit = page_tasks(&filter);
        // In this order, a task that is purged in the meantime is on both pages instead of neither.
        let live = self.live.list(filter.clone()).await?;
        let archived = timed(LOOKUP_TIMEOUT, archive.list(filter)).await?;
        self.add_archived(live, archived, limit).await
    }

    /// Adds the tasks that exist only in the archive to a page of retained tasks that begins at the same cursor.
    pub(super) async fn add_archived(
        &self,
        live: TaskPage,
        mut archived: TaskPage,
        limit: usize,
    ) -> Result<TaskPage, ApiError> {
        let mut retained =
            self.live.retained(archived.tasks.iter().map(|task| task.id).collect()).await?.into_iter();
        archived.tasks.retain(|_| retained.next() != Some(true));
        merge(live, archived, limit)
    }

    /// Lists jobs. To fit into a response, the list of all jobs has the parameters of only the latest run of each.
    pub(in crate::api_server) async fn jobs(self, name: Option<JobName>) -> Result<JobList, ApiError> {
        let with_params = if name.is_some() { usize::MAX } else { 1 };
        let mut list = self.jobs_with_archive(name).await?;
        let earlier = list.jobs.iter_mut().flat_map(|job| job.recent.iter_mut().skip(with_params));
        earlier.for_each(|run| run.params.clear());
        Ok(list)
    }

    /// Lists jobs. Archived runs are added to the recent runs of a single job, and of the jobs that have none or seem to
    /// have failed: a success that was purged below level 4 has left no summary in the task log.
    async fn jobs_with_archive(self, name: Option<JobName>) -> Result<JobList, ApiError> {
        let is_single = name.is_some();
        let mut list = self.live.jobs(name).await?;
        let Some(archive) = &self.archive else { return Ok(list) };
        let (enough, timeout) =
            if is_single { (RECENT_MAX as usize, details_timeout(archive)) } else { (1, ALL_JOBS_TIMEOUT) };
        let incomplete = list.jobs.iter().enumerate().filter(|(_, job)| {
            job.recent.len() < enough || job.recent.first().is_some_and(|run| run.state.is_failure())
        });
        let incomplete: Vec<_> = incomplete.map(|(at, job)| (at, job.name.clone())).collect();
        let pages: Vec<_> = stream::iter(incomplete)
            .map(|(at, job)| async move {
                let limit = Some(RECENT_MAX);
                let filter = ListFilter { job: Some(job), history: true, limit, ..ListFilter::default() };
                (at, archive.list(filter).await.map(|page| page.tasks).unwrap_or_default())
            })
            .buffer_unordered(JOB_CONCURRENCY)
            .take_until(tokio::time::sleep(timeout))
            .collect()
            .await;
        for (at, runs) in pages {
            let recent = &mut list.jobs[at].recent;
            let retained: BTreeSet<_> = recent.iter().map(|run| run.id).collect();
            recent.extend(runs.iter().filter(|run| !retained.contains(&run.id)).map(summary));
            recent.order_by_key(|run| Reverse(run.submitted_ms));
            recent.truncate(RECENT_MAX as usize);
        }
        Ok(list)
    }
}

/// Merges two pages that begin at the same cursor. The result ends where the first of them ends, because the tasks beyond that
/// point are known from only one source.
fn merge(live: TaskPage, archived: TaskPage, limit: usize) -> Result<TaskPage, ApiError> {
    let end = |page: &TaskPage| page.next.as_deref().map(parse_cursor).transpose();
    let mut end = end(&live)?.max(end(&archived)?);
    let mut seen = BTreeSet::new();
    let mut tasks: Vec<_> = live.tasks.into_iter().chain(archived.tasks).collect();
    tasks.retain(|task| seen.insert(task.id) && Some(position(task)) >= end);
    tasks.order_by_key(|task| Reverse(position(task)));
    let mut bytes = 0;
    let has_room = |task: &&TaskView| {
        let before = bytes;
        bytes += encoded_bytes(task);
        before < PAGE_BYTES_MAX
    };
    let count = tasks.iter().take(limit).take_while(has_room).count();
    if count < tasks.len() {
        tasks.truncate(count);
        end = tasks.last().map(position);
    }
    let mut warnings = live.warnings;
    warnings.retain(|warning| !archived.warnings.contains(warning));
    warnings.extend(archived.warnings);
    Ok(TaskPage {
        tasks,
        total: None,
        next: end.map(|(ms, id)| format!("e{ms}-{id}")),
        warnings,
        incomplete: false,
    })
}

fn position(task: &TaskView) -> Position {
    (task.finished_ms.unwrap_or(0), task.id)
}

fn parse_cursor(cursor: &str) -> Result<Position, ApiError> {
    let parts = cursor.strip_prefix('e').and_then(|rest| rest.split_once('-'));
    parts.and_then(|(ms, id)| Some((ms.parse().ok()?, id.parse().ok()?))).ok_or_else(|| {
        let message = format!("internal error: unexpected cursor {cursor:?}; this is a bug in taskd");
        ApiError::new(ApiErrorKind::Internal, message)
    })
}

fn summary(run: &TaskView) -> RunSummary {
    RunSummary {
        id: run.id,
        state: run.state,
        owner: run.spec.owner.as_deref().map(str::to_owned),
        submitted_ms: run.submitted_ms,
        started_ms: run.run_started_ms,
        finished_ms: run.finished_ms,
        backfill_ms: run.spec.origin.as_deref().filter(|it| it.backfill).map(|it| it.tick_ms),
        params: run.params.clone(),
    }
}

#[cfg(test)]
mod tests {
    use proto::task::TaskSpec;

    use super::*;

    /// Returns task `n`. Three tasks share each finish time.
    fn task(n: u64) -> TaskView {
        let view = serde_json::json!({
            "id": TaskId::from_u128(n.into()), "revision": 1, "spec": TaskSpec::new("noop", Vec::new()),
            "state": "succeeded", "submitted_ms": 0, "finished_ms": n / 3, "attempt_count": 0, "attempts": [],
        });
        serde_json::from_value(view).unwrap()
    }

    /// Returns the page of a source that examines `scanned` of the tasks 1 to 30 per request, and has those that match `has`.
    fn page(has: fn(u64) -> bool, scanned: usize, after: Option<&str>) -> TaskPage {
        let after = after.map(|cursor| parse_cursor(cursor).unwrap());
        let mut rest = (1..=30).rev().filter(|n| after.is_none_or(|after| position(&task(*n)) < after));
        let examined: Vec<_> = rest.by_ref().take(scanned).collect();
        let next = rest.next().and(examined.last()).map(|n| format!("e{}-{}", n / 3, task(*n).id));
        TaskPage {
            tasks: examined.into_iter().filter(|n| has(*n)).map(task).collect(),
            total: None,
            next,
            warnings: Vec::new(),
            incomplete: false,
        }
    }

    #[test]
    fn paging_neither_skips_nor_repeats_a_task() {
        let is_live: fn(u64) -> bool = |n| n > 24 || n.is_multiple_of(7);
        let is_archived: fn(u64) -> bool = |n| n < 27 && !n.is_multiple_of(5);
        let expected: Vec<_> = (1..=30).rev().filter(|n| is_live(*n) || is_archived(*n)).map(task).collect();
        for (live, archived, limit) in [(30, 30, 100), (30, 30, 1), (2, 30, 5), (30, 1, 5), (4, 9, 3)] {
            let (mut listed, mut after) = (Vec::new(), None::<String>);
            loop {
                let cursor = after.as_deref();
                let merged = merge(page(is_live, live, cursor), page(is_archived, archived, cursor), limit);
                let merged = merged.unwrap();
                assert!(merged.tasks.len() <= limit && (merged.next.is_none() || merged.next != after));
                listed.extend(merged.tasks);
                after = merged.next;
                if after.is_none() {
                    break;
                }
            }
            assert_eq!(listed, expected, "{live} {archived} {limit}");
        }
    }
}
