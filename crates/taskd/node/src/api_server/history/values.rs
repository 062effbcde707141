//! References to large values in the results of `wait`, and in the archived tasks that are retried.

use std::collections::BTreeMap;
use std::sync::Arc;

use lifecycle::Mutex;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorCode, ApiErrorKind};
use proto::bulk::{BulkDone, append, reject};
use proto::task::TaskView;
use proto::value::{self, Reference, UploadStep};
use proto::worker::{TaskResult, Unavailable};

use super::History;
use crate::api_server::values::copy;

/// The size of the values from which a batch of retried tasks is committed, in bytes. A request that times
/// out has then made progress.
const BATCH_BYTES_MAX: u64 = 32 << 20;

/// The text that replaces a withheld result. It is not JSON, so a client that ignores `unavailable` fails.
const WITHHELD: &str = "the result is a large value, which requires a client of release 0.7";

/// The archived version of a task: its ID, and the times of its submission and its end.
type Version = (TaskId, u64, Option<u64>);

/// The references in the payloads of archived tasks, which the pages of a search omit.
#[derive(Debug, Default)]
pub(super) struct LargePayloads(Arc<Mutex<BTreeMap<Version, Reference>>>);

impl LargePayloads {
    /// Returns a selector that also records the references of the tasks that `selector` accepts.
    pub(super) fn collecting(&self, selector: archive::Selector) -> archive::Selector {
        let references = Arc::clone(&self.0);
        Arc::new(move |task: &TaskView| {
            let is_selected = selector(task);
            if is_selected && let Some(reference) = value::of_payload(&task.spec, &task.spec.payload) {
                references.lock().insert(version(task), reference);
            }
            is_selected
        })
    }

    /// Returns the number of the first `tasks` that are restored together. It is 0 only without tasks.
    pub(super) fn batch_length(&self, tasks: &[TaskView], length_max: usize) -> usize {
        let mut bytes = 0;
        for (index, task) in tasks.iter().enumerate() {
            if index == length_max || bytes >= BATCH_BYTES_MAX {
                return index;
            }
            bytes += self.of(task).map_or(0, |reference| reference.bytes);
        }
        tasks.len()
    }

    fn of(&self, task: &TaskView) -> Option<Reference> {
        self.0.lock().get(&version(task)).cloned()
    }
}

impl History {
    /// Retries archived tasks. A released value can be deleted at any time, so each task gets a copy of its
    /// own.
    pub(super) async fn restore(
        &self,
        archive: &archive::Handle,
        tasks: &[TaskView],
        payloads: &LargePayloads,
        options: dispatcher::RestoreOptions,
    ) -> Result<BulkDone, ApiError> {
        let mut rejected = BulkDone::default();
        let mut copies = BTreeMap::new();
        let mut listed = Vec::new();
        for task in tasks {
            if let Some(original) = payloads.of(task) {
                match self.copy_payload(archive, task, &original).await {
                    Ok(copy) => drop(copies.insert(version(task), copy)),
                    Err(error) if error.kind == ApiErrorKind::NoLeader => return Err(error),
                    Err(error) => {
                        rejected.matched += 1;
                        reject(&mut rejected, task.id, error);
                        continue;
                    }
                }
            }
            listed.push(task.clone());
        }
        let read = |ids| async move {
            let mut tasks: Vec<_> =
                archive.find_all(ids).await?.into_iter().flatten().map(|it| it.task).collect();
            for task in &mut tasks {
                if let Some(copy) = copies.get(&version(task)) {
                    task.spec.payload = copy.text().into_bytes();
                }
            }
            Ok(tasks)
        };
        let mut done = self.live.restore(&listed, options, read).await?;
        append(&mut done, rejected);
        Ok(done)
    }

    async fn copy_payload(
        &self,
        archive: &archive::Handle,
        task: &TaskView,
        original: &Reference,
    ) -> Result<Reference, ApiError> {
        let begin = UploadStep::Begin {
            bytes: original.bytes,
            kind: Some(task.spec.kind.clone()),
            attempt: None,
            caller: task.spec.owner.clone(),
        };
        copy(&self.live, archive.values(), original, begin).await.map_err(|error| {
            let hint = if error.code == Some(ApiErrorCode::LostValue) { "; submit a new task" } else { "" };
            ApiError { message: format!("cannot restore the large payload: {error}{hint}"), ..error }
        })
    }
}

/// Returns an archived task's result as `wait` reports it. Only a worker task has references, so the text of
/// another task is quoted if it has their form.
pub(super) fn unambiguous_result(task: TaskView) -> Option<String> {
    let result = task.result?;
    let is_ambiguous = !task.spec.rules().worker && Reference::parse(&result).is_some();
    Some(if is_ambiguous { serde_json::Value::from(result).to_string() } else { result })
}

/// Withholds a result that is a reference, for a caller that does not download values.
pub(super) fn withhold_reference(result: &mut TaskResult) {
    if result.result.as_ref().and_then(Reference::parse).is_some() {
        result.result = Some(WITHHELD.to_owned());
        result.unavailable = Some(Unavailable::TooLarge);
    }
}

const fn version(task: &TaskView) -> Version {
    (task.id, task.submitted_ms, task.finished_ms)
}
