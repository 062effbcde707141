//! The parts of lists and searches that need the engine or the controller of runs.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::api::{ApiError, ListFilter, TaskPage};
use proto::arguments::preview;
use proto::search::Conditions;
use proto::workflow::WorkflowStatus;
use task_engine::{Definition, Incomplete};
use task_store::{Cursor, Slice, Task};

use super::Core;
use crate::bodies::LargePayload;

/// Number of rows at the beginning of a page whose separately stored payloads are read for their previews.
const PREVIEW_ROWS_MAX: usize = 50;

/// Size of the largest separately stored payload that is read for a preview, in bytes. It takes one request to ZooKeeper.
const PREVIEW_BYTES_MAX: u64 = 64 * 1_024;

/// The parameters of runs, including defaults.
pub(crate) type RunParams = BTreeMap<TaskId, BTreeMap<String, String>>;

impl Core {
    /// Adds the statuses of workflows to a page. The returned bodies are the payloads for the previews of these rows.
    pub(crate) fn complete_rows(&self, mut page: TaskPage) -> Incomplete<TaskPage, usize> {
        let mut bodies = Vec::new();
        for (index, row) in page.tasks.iter_mut().enumerate() {
            if row.spec.rules().workflow {
                row.workflow = self.db().get(row.id).and_then(|run| self.workflow_status(run)).map(Box::new);
            }
            let is_small = |task: &Task| task.payload_bytes() <= PREVIEW_BYTES_MAX;
            if index < PREVIEW_ROWS_MAX && self.db().peek(row.id).is_some_and(|task| is_small(&task)) {
                match self.large_payload(row.id) {
                    Some(LargePayload::Loaded(payload)) => row.preview = preview(&row.spec, &payload),
                    Some(LargePayload::Stored(body)) => bodies.push((index, body)),
                    None => {}
                }
            }
        }
        Incomplete { response: page, bodies }
    }

    /// Copies the next tasks of a search, with the parameters that it needs, and applies the conditions on
    /// workflows.
    pub(crate) fn slice(
        &self,
        filter: &ListFilter,
        conditions: &Conditions,
        from: Option<Cursor>,
    ) -> Result<(Slice, RunParams), ApiError> {
        // For other callers than operators, the index would reveal the size of another owner's group.
        let group = conditions.failure_group.as_ref().filter(|_| conditions.viewer.is_none());
        let selects_run = |run: &Task| conditions.matches_workflow(self.workflow_status(run).as_ref());
        let selects_run = conditions.selects_workflows().then_some(selects_run);
        let slice = self.db().slice(filter, from, group.map(|group| group.digest), selects_run)?;
        let runs = slice.job_runs().filter(|_| conditions.argument.is_some());
        let params = runs
            .filter_map(|id| Some((id, Definition::without_steps(self.engine.db(), id)?.params)))
            .collect();
        Ok((slice, params))
    }

    /// Returns the payload of a task, or `None` if it is in the task's record or has been deleted.
    pub(crate) fn large_payload(&self, id: TaskId) -> Option<LargePayload> {
        let task = self.db().peek(id)?;
        if task.entry_payload_bytes > 0 {
            return Some(LargePayload::Loaded(self.engine.full_view(&task).response.spec.payload));
        }
        task.body.clone().map(LargePayload::Stored)
    }

    fn workflow_status(&self, run: &Task) -> Option<WorkflowStatus> {
        runs::workflow_status(&self.runs, &self.engine, run)
    }
}
