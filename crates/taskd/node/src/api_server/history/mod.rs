//! Task queries on the leader that fall back to the archive.
//!
//! The dispatcher is always queried first, and the archive only for tasks that the dispatcher no longer has. A request for a
//! retained task therefore never waits for the storage, and a retained task always takes precedence over an archived one with the
//! same ID.
//!
//! | module | contents |
//! |---|---|
//! | `bulk` | bulk retries that include or report archived tasks |
//! | `waits` | `watch` and `wait` |
//! | `output` | the output of purged tasks and lost nodes, and archived logs of handlers |
//! | `streams` | the streams of archived tasks |
//! | `list` | lists that include the archive, and the recent runs of jobs |
//! | `search` | searches that include the archive |
//! | `values` | references to large values in results and in retried tasks |

mod bulk;
mod list;
mod output;
mod search;
mod streams;
mod values;
mod waits;

use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind, TaskAction, Why};
use proto::archive::{FinishedTask, TrendQuery, Trends};
use proto::job::{RunQuery, RunView};
use proto::level::Feature;
use proto::task::{TaskState, TaskView};

pub(super) use self::bulk::BulkCall;
use super::ApiServer;

/// The timeout of a lookup that the response depends on. Clients switch to another node after 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(3_500);

/// The timeout of a lookup that only adds details to a response.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(2);

/// Replaces [`DETAILS_TIMEOUT`] while the storage is failing. Reads may still work, for example if the disk is full.
const FAILING_TIMEOUT: Duration = Duration::from_millis(500);

/// The explanation for records that may be missing because of corruption.
const CORRUPT_FILES: &str = "corrupt files in the archive were skipped (see taskd archive status)";

/// The leader's view of tasks: its dispatcher, and its archive if it has one.
#[derive(Debug)]
pub(super) struct History {
    live: dispatcher::Handle,
    archive: Option<archive::Handle>,
    /// The time of the request, in Unix milliseconds.
    now_ms: u64,
}

impl ApiServer {
    pub(super) fn history(&self, live: dispatcher::Handle) -> History {
        History { live, archive: self.active_archive(), now_ms: self.options.clock.wall().0 }
    }

    /// Returns this node's archive, unless the cluster's feature level is too low for it.
    pub(super) fn active_archive(&self) -> Option<archive::Handle> {
        let is_enabled =
            || self.node_state.view().is_some_and(|view| Feature::Archive.is_available_at(view.level));
        self.options.archive.clone().filter(|_| is_enabled())
    }

    /// Returns the trends from this node's archive.
    pub(super) async fn archived_trends(&self, query: TrendQuery) -> Result<Trends, ApiError> {
        let archive = self.required_archive()?;
        let mut trends = archive.trends(query).await?;
        trends.notes.extend(has_corrupt_files(archive).then(|| CORRUPT_FILES.to_owned()));
        Ok(trends)
    }

    /// Returns this node's archive, for a request that the leader cannot serve without it.
    pub(super) fn required_archive(&self) -> Result<&archive::Handle, ApiError> {
        self.options.archive.as_ref().ok_or_else(|| {
            let message = format!(
                "the leader {} has no archive; set archive.url on every node and restart taskd",
                self.options.node
            );
            ApiError::new(ApiErrorKind::Conflict, message)
        })
    }
}

impl History {
    pub(super) async fn show(self, id: String) -> Result<TaskView, ApiError> {
        match self.live.show(id.clone()).await {
            Err(missing) => Ok(self.find(id, missing).await?.task),
            shown => shown,
        }
    }

    pub(super) async fn why(self, id: String) -> Result<Why, ApiError> {
        let task = match self.live.why(id.clone()).await {
            Err(missing) => self.find(id, missing).await?.task,
            why => return why,
        };
        let reason = format!("{}; the task is archived", why_finished(&task));
        Ok(Why {
            id: task.id,
            state: task.state,
            reason,
            remedy: repeat_command(&task)
                .map(|command| format!("to run the current definition, run {command}")),
            cause: None,
            cancelled_dependents: None,
            outdated: None,
            repaired_by: None,
        })
    }

    pub(super) async fn run(self, id: String, query: RunQuery) -> Result<RunView, ApiError> {
        match self.live.run(id.clone(), query.clone()).await {
            Err(missing) => archive::run_view(&self.find(id, missing).await?, &query),
            run => run,
        }
    }

    /// Returns the error for an action that the dispatcher has rejected with `missing`. If the task is
    /// archived, the error reports that instead.
    pub(super) async fn explain_unchanged(
        &self,
        id: &str,
        action: TaskAction,
        missing: ApiError,
    ) -> ApiError {
        let Some(archive) = self.archive_for(&missing) else { return missing };
        let found = timed(details_timeout(archive), self.find(id.to_owned(), missing.clone())).await;
        let task = match found {
            Ok(found) => found.task,
            Err(error) if error.kind == ApiErrorKind::Unknown => return error,
            Err(_) => return missing,
        };
        let (id, state) = (task.id, task.state);
        let changed = action.participle();
        let repetition = repeat_command(&task).map(|it| format!("; to run the current definition, run {it}"));
        let restoration = format!(
            " by its ID; select it with a filter and --history{}",
            repetition
                .as_ref()
                .map(|it| format!(", which uses the stored definition{it}"))
                .unwrap_or_default()
        );
        let hint = match action {
            TaskAction::Retry if dispatcher::is_restorable(&task) && state != TaskState::Succeeded => {
                &restoration
            }
            TaskAction::Retry => repetition.as_deref().unwrap_or("; to run it again, submit a new task"),
            _ => "",
        };
        let message = format!("task {id} is archived (state: {state}) and can no longer be {changed}{hint}");
        ApiError::new(ApiErrorKind::Conflict, message)
    }

    /// Returns the archive if `error` means that the dispatcher did not find the task.
    fn archive_for(&self, error: &ApiError) -> Option<&archive::Handle> {
        self.archive.as_ref().filter(|_| error.kind == ApiErrorKind::NotFound)
    }

    /// Returns the archived task with this ID or prefix, after the dispatcher has responded with the error `missing`.
    ///
    /// # Errors
    /// Returns `missing` if the archive does not have the task, and an error of the kind `Unknown` if it cannot be searched.
    async fn find(&self, id: String, missing: ApiError) -> Result<FinishedTask, ApiError> {
        let Some(archive) = self.archive_for(&missing) else { return Err(missing) };
        match timed(LOOKUP_TIMEOUT, archive.find(id)).await {
            Ok(Some(found)) => {
                // The record is outdated if the ID was reused, or if the task's last outcome was never archived.
                let current = self.current(found.task.id).await?;
                let is_latest = current.is_none_or(|it| it.is_purged() && it.state == found.task.state);
                if is_latest { Ok(found) } else { Err(missing) }
            }
            Ok(None) if has_corrupt_files(archive) => {
                Err(ApiError::new(missing.kind, format!("{missing}; {CORRUPT_FILES}")))
            }
            Ok(None) => Err(missing),
            Err(error) if error.kind == ApiErrorKind::Ambiguous => Err(error),
            Err(error) => Err(ApiError::new(ApiErrorKind::Unknown, format!("{missing}; {error}"))),
        }
    }

    /// Returns the dispatcher's view of a task, which has only the final state if the task was purged.
    async fn current(&self, id: proto::TaskId) -> Result<Option<TaskView>, ApiError> {
        match self.live.watch(vec![(id, 0)], Duration::ZERO).await {
            Err(error) if error.kind == ApiErrorKind::NotFound => Ok(None),
            views => Ok(views?.pop()),
        }
    }
}

fn has_corrupt_files(archive: &archive::Handle) -> bool {
    !archive.status().corrupt_files.is_empty()
}

fn details_timeout(archive: &archive::Handle) -> Duration {
    if archive.status().error.is_some() { FAILING_TIMEOUT } else { DETAILS_TIMEOUT }
}

/// Limits the time of a call to the archive.
async fn timed<T>(timeout: Duration, call: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    tokio::time::timeout(timeout, call).await.unwrap_or_else(|_| Err(timed_out()))
}

fn timed_out() -> ApiError {
    ApiError::new(ApiErrorKind::Unknown, "timed out reading the archive; see taskd archive status")
}

/// Returns an upper estimate of the size of a value in a response, in bytes.
fn encoded_bytes(value: &impl serde::Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |json| json.len())
}

/// Returns the command that repeats an unsuccessful, archived run of a schedule or a job.
fn repeat_command(task: &TaskView) -> Option<String> {
    let (id, rules) = (task.id, task.spec.rules());
    if task.state == TaskState::Succeeded || rules.step.is_some() || proto::webhook::has_started(&task.spec) {
        return None;
    }
    // A client may have changed the parameters of a run that repeats another one.
    match task.spec.origin.as_ref().filter(|_| rules.repeats.is_none()) {
        Some(origin) => Some(format!("taskd schedule trigger {} --again {id}", origin.schedule)),
        None => Some(format!("taskd job run {} --again {id}", rules.job.as_ref()?)),
    }
}

/// Describes how a task finished. It quotes only the note and the attempts, which the guard can redact.
fn why_finished(task: &TaskView) -> String {
    let number = task.attempt_count;
    match (&task.note, task.state, task.last_end()) {
        (Some(note), ..) => note.clone(),
        (_, TaskState::Succeeded, None) => "the run succeeded".to_owned(),
        (_, TaskState::Succeeded, _) => format!("attempt {number} succeeded"),
        (_, TaskState::Cancelled, _) => "the task was cancelled".to_owned(),
        (_, state, Some(end)) => proto::cause::of_attempt(&task.spec, state, end),
        (_, state, None) => format!("the task finished in state {state}"),
    }
}
