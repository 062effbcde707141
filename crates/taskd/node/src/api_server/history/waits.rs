//! Waiting for tasks that have been purged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordered::CollectMap as _;
use proto::api::{ApiError, ApiErrorKind};
use proto::archive::FinishedTask;
use proto::history::Steps;
use proto::task::{TaskState, TaskView};
use proto::worker::{ResultAccess, TaskResult, Unavailable, WAIT_TASKS_MAX, WaitRequest, WaitResponse};
use proto::{FRAME_BYTES_MAX, TaskId};
use tokio::time::Instant;

use super::values::{unambiguous_result, withhold_reference};
use super::{History, LOOKUP_TIMEOUT, details_timeout, encoded_bytes, has_corrupt_files, timed};

/// The number of tasks that are read in one batch. Each may have a large payload and result.
const LOOKUP_TASKS_MAX: usize = 32;

/// The size from which no further archived task is added to a response, in bytes. The dispatcher fills at most half of a frame.
const RESPONSE_BYTES_MAX: usize = FRAME_BYTES_MAX / 4;

/// The results of a lookup, which omit the tasks for which there was no time or no room.
pub(super) struct Lookup<T> {
    /// `None` for a task that is not in the archive.
    pub(super) found: BTreeMap<TaskId, Option<T>>,
    pub(super) error: Option<ApiError>,
}

impl History {
    pub(in crate::api_server) async fn watch(
        self,
        tasks: Vec<(TaskId, u64)>,
        timeout: Duration,
    ) -> Result<Vec<TaskView>, ApiError> {
        let Some(archive) = &self.archive else { return self.live.watch(tasks, timeout).await };
        match self.live.watch(tasks.clone(), timeout).await {
            Ok(views) if views.iter().any(TaskView::is_purged) => Ok(Box::pin(restore(archive, views)).await),
            Err(missing) if missing.kind == ApiErrorKind::NotFound => {
                Box::pin(self.watch_unknown(archive, tasks)).await
            }
            views => views,
        }
    }

    /// Returns the views of tasks of which some are unknown to the dispatcher. Archived tasks have finished, so it does not wait.
    async fn watch_unknown(
        &self,
        archive: &archive::Handle,
        tasks: Vec<(TaskId, u64)>,
    ) -> Result<Vec<TaskView>, ApiError> {
        let ids: Vec<_> = tasks.iter().map(|(id, _)| *id).collect();
        let (mut unknown, mut purged) = (Vec::new(), BTreeMap::new());
        for ids in ids.chunks(WAIT_TASKS_MAX) {
            let request = WaitRequest { ids: ids.to_vec(), ..WaitRequest::default() };
            let response = self.live.wait(request, ResultAccess::None).await?;
            unknown.extend(response.unknown);
            purged.extend(response.tasks.iter().filter(|it| is_expired(it)).map(|it| (it.id, it.state)));
        }
        let wanted: Vec<_> = unknown.iter().chain(purged.keys()).copied().collect();
        let Lookup { found, error } = lookup(archive, &wanted, LOOKUP_TIMEOUT, summary).await;
        if let Some(id) = unknown.iter().find(|id| matches!(found.get(id), Some(None))) {
            return Err(proto::message::task_not_found(id));
        }
        if let Some(error) = error.filter(|_| found.is_empty()) {
            return Err(error);
        }
        let unknown = BTreeSet::from_iter(unknown);
        let known = tasks.into_iter().filter(|(id, _)| !unknown.contains(id)).collect();
        let live = self.live.watch(known, Duration::ZERO).await?;
        let mut views = live.into_iter().map(|view| (view.id, view)).collect_map();
        for archived in found.into_values().flatten() {
            let is_replaced = |view: &TaskView| view.is_purged() && view.state == archived.state;
            if unknown.contains(&archived.id) || views.get(&archived.id).is_some_and(is_replaced) {
                views.insert(archived.id, archived);
            }
        }
        Ok(ids.iter().filter_map(|id| views.remove(id)).collect())
    }

    /// Waits for results. Tasks that cannot be looked up in the archive are omitted, and the call fails if no others remain.
    pub(in crate::api_server) async fn wait(
        self,
        request: WaitRequest,
        access: ResultAccess,
    ) -> Result<WaitResponse, ApiError> {
        let retained_ids_only = request.retained_ids_only;
        let reads_references = request.references;
        let response = self.live.wait(request, access.clone()).await?;
        let unknown = if retained_ids_only { Vec::new() } else { response.unknown.clone() };
        let mut response = match &self.archive {
            Some(archive) if !unknown.is_empty() || response.tasks.iter().any(is_expired) => {
                Box::pin(self.add_results(archive, response, unknown, &access)).await?
            }
            _ => response,
        };
        if !reads_references {
            response.tasks.iter_mut().for_each(withhold_reference);
        }
        Ok(response)
    }

    /// Looks up the purged tasks of a response, and those in `unknown`.
    async fn add_results(
        &self,
        archive: &archive::Handle,
        response: WaitResponse,
        unknown: Vec<TaskId>,
        access: &ResultAccess,
    ) -> Result<WaitResponse, ApiError> {
        // The result of a retained task is also reported as expired if the task log had no room for it.
        let expired: Vec<_> = response.tasks.iter().filter(|it| is_expired(it)).map(|it| it.id).collect();
        let retained = self.live.retained(expired.clone()).await?;
        let purged = expired.into_iter().zip(retained).filter_map(|(id, retained)| (!retained).then_some(id));
        let wanted: Vec<_> = purged.chain(unknown).collect();
        let convert = |task| result(task, access);
        let has_others = response.tasks.len() + response.unknown.len() > wanted.len();
        let timeout = if has_others { details_timeout(archive) } else { LOOKUP_TIMEOUT };
        let Lookup { found, error } = lookup(archive, &wanted, timeout, convert).await;
        match error {
            Some(error) if found.is_empty() && !has_others => Err(error),
            _ => Ok(merge(response, &wanted, found)),
        }
    }
}

/// Replaces the views that have only a final state with the archived ones, as far as the archive responds in time.
async fn restore(archive: &archive::Handle, mut views: Vec<TaskView>) -> Vec<TaskView> {
    let purged: Vec<_> = views.iter().filter(|view| view.is_purged()).map(|view| view.id).collect();
    let Lookup { mut found, .. } = lookup(archive, &purged, details_timeout(archive), summary).await;
    for view in &mut views {
        if let Some(archived) = found.remove(&view.id).flatten().filter(|it| it.state == view.state) {
            *view = archived;
        }
    }
    views
}

/// Reads tasks in the order of `ids` until the time is up or the response is full.
pub(super) async fn lookup<T: serde::Serialize>(
    archive: &archive::Handle,
    ids: &[TaskId],
    timeout: Duration,
    convert: impl Fn(FinishedTask) -> T,
) -> Lookup<T> {
    let (deadline, mut found, mut bytes) = (Instant::now() + timeout, BTreeMap::new(), 0);
    let (mut chunks, mut last_error) = (Vec::from_iter(ids.chunks(LOOKUP_TASKS_MAX).rev()), None);
    while let Some(ids) = chunks.pop() {
        let left = deadline.saturating_duration_since(Instant::now());
        let tasks = match timed(left, archive.find_all(ids.to_vec())).await {
            Ok(tasks) => tasks,
            // An unreadable file may affect only some of the tasks.
            Err(error) if Instant::now() < deadline && has_corrupt_files(archive) => {
                if ids.len() > 1 {
                    chunks.extend(ids.chunks(1).rev());
                }
                last_error = Some(error);
                continue;
            }
            Err(error) => return Lookup { found, error: Some(error) },
        };
        for (id, task) in ids.iter().zip(tasks) {
            let task = task.map(&convert);
            bytes += encoded_bytes(&task);
            found.insert(*id, task);
            if bytes >= RESPONSE_BYTES_MAX {
                return Lookup { found, error: None };
            }
        }
    }
    Lookup { found, error: last_error }
}

/// Adds archived results to a response. The `wanted` tasks that were not looked up are omitted, so that the caller requests them
/// again.
fn merge(
    response: WaitResponse,
    wanted: &[TaskId],
    mut found: BTreeMap<TaskId, Option<TaskResult>>,
) -> WaitResponse {
    let skipped: BTreeSet<_> = wanted.iter().filter(|id| !found.contains_key(id)).collect();
    let present: BTreeSet<_> = found.iter().filter(|(_, it)| it.is_some()).map(|(id, _)| *id).collect();
    let mut merged = WaitResponse::default();
    for live in response.tasks.into_iter().filter(|live| !skipped.contains(&live.id)) {
        let archived = found.remove(&live.id).flatten().filter(|archived| archived.state == live.state);
        merged.tasks.push(archived.unwrap_or(live));
    }
    for id in response.unknown {
        merged.tasks.extend(found.remove(&id).flatten());
        merged.unknown.extend((!present.contains(&id) && !skipped.contains(&id)).then_some(id));
    }
    merged
}

fn is_expired(result: &TaskResult) -> bool {
    result.unavailable == Some(Unavailable::Expired)
}

/// Returns the view of a task as `watch` returns it: without its payload, result and earlier states.
pub(super) fn summary(archived: FinishedTask) -> TaskView {
    let mut task = archived.task;
    task.spec.payload = Vec::new();
    TaskView { steps: Steps::default(), result: None, error: None, checkpoint: None, ..task }
}

/// Returns the result or error of a task, under the same rules as the dispatcher.
fn result(archived: FinishedTask, access: &ResultAccess) -> TaskResult {
    let FinishedTask { task, failure, is_result_lost, .. } = archived;
    let may_read = match access {
        ResultAccess::All => true,
        ResultAccess::Owner(owner) => task.spec.owner.as_ref() == Some(owner),
        ResultAccess::None => false,
    };
    let bare = TaskResult { id: task.id, state: task.state, result: None, error: None, unavailable: None };
    match task.state {
        _ if !may_read => TaskResult { unavailable: Some(Unavailable::Forbidden), ..bare },
        TaskState::Succeeded if is_result_lost => {
            TaskResult { unavailable: Some(Unavailable::Expired), ..bare }
        }
        TaskState::Succeeded => TaskResult { result: unambiguous_result(task), ..bare },
        _ => TaskResult { error: failure.map(|error| *error), ..bare },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_worker_task_has_an_archived_result_that_is_a_reference() {
        let reference = format!("taskd-value:1:{0:032x}:1:{0:032x}:9:{0:064x}::", 7);
        for (worker, expected) in [(true, reference.clone()), (false, format!("\"{reference}\""))] {
            let task = serde_json::json!({
                "id": TaskId::from_u128(1), "revision": 1, "state": "succeeded", "submitted_ms": 1,
                "spec": { "kind": "noop", "rules": { "worker": worker } }, "result": reference,
                "attempt_count": 0, "attempts": [],
            });
            assert_eq!(unambiguous_result(serde_json::from_value(task).unwrap()), Some(expected));
        }
    }

    #[test]
    fn archived_results_replace_only_the_tasks_that_they_describe() {
        let id = TaskId::from_u128;
        let bare = |n, state| TaskResult { id: id(n), state, result: None, error: None, unavailable: None };
        let expired =
            |n| TaskResult { unavailable: Some(Unavailable::Expired), ..bare(n, TaskState::Succeeded) };
        let returned = |n| TaskResult { result: Some(format!("{n}")), ..bare(n, TaskState::Succeeded) };
        let response = WaitResponse {
            tasks: vec![returned(1), expired(2), expired(3), expired(4), expired(5)],
            unknown: vec![id(6), id(7), id(8), id(9)],
        };
        // Task 3 was retried after it was archived, 4 and 7 are not archived, there was no time for 5 and 8, and 9 is not wanted.
        let found = [
            (id(2), Some(returned(2))),
            (id(3), Some(bare(3, TaskState::Failed))),
            (id(4), None),
            (id(6), Some(returned(6))),
            (id(7), None),
        ];
        let merged = merge(response, &[2, 3, 4, 5, 6, 7, 8].map(id), found.into());
        assert_eq!(merged.tasks, [returned(1), returned(2), expired(3), expired(4), returned(6)]);
        assert_eq!(merged.unknown, [id(7), id(9)]);
    }
}
