//! The leader's handling of workspaces: the state that a command expects in its directory, and the directories that a node must
//! retain.

use std::collections::{BTreeSet, VecDeque};

use jobs::Run;
use ordered::OrderByKey as _;
use placement::extract_requirements;
use proto::AttemptId;
use proto::job::{Workspace, WorkspaceId, WorkspaceState};
use proto::task::{AttemptEnd, TaskState};
use task_engine::Engine;
use task_store::Task;

use crate::active::{Active, NodeRun};
use crate::load::record_of;

/// Number of exits that a command expects in its workspace. The latest one would suffice, except that attempts which were running
/// in a snapshot of a virtual machine can exit after the restore.
const EXITS_MAX: usize = 64;

/// Returns the states of the workspaces that a node stores. An obsolete state must not be sent before the log has committed.
pub fn workspace_states(engine: &Engine, ids: Vec<WorkspaceId>) -> Vec<(WorkspaceId, WorkspaceState)> {
    let state = |id: WorkspaceId| {
        let has_key = |task: &&Task| record_of(task).nodes().iter().any(|it| it.workspace == Some(id.key));
        match engine.db().get(id.run).filter(has_key) {
            Some(run) if !run.state().is_final() => WorkspaceState::Active,
            Some(run) if run.can_be_retried() => WorkspaceState::Resumable,
            _ => WorkspaceState::Obsolete,
        }
    };
    ids.into_iter().map(|id| (id, state(id))).collect()
}

/// Returns the users of the steps that share a run's workspace.
pub(crate) fn users(run: &Run) -> Vec<Option<String>> {
    let steps = run.job().steps.iter().enumerate();
    let steps = steps.filter(|(id, _)| run.job().workspace_bytes.is_some() && run.is_bound(*id));
    let users = steps.map(|(_, step)| {
        let mut task = step.task.clone();
        extract_requirements(&mut task);
        task.rules().placing.as_ref().and_then(|placement| placement.user.clone())
    });
    BTreeSet::from_iter(users).into_iter().collect()
}

/// The latest attempts that have succeeded in a run's workspace and whose outcomes count, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Exits(VecDeque<AttemptId>);

impl Exits {
    pub(crate) fn load(engine: &Engine, run: &Run) -> Self {
        let steps = (0..run.job().steps.len()).filter(|_| run.job().workspace_bytes.is_some());
        let tasks = steps.flat_map(|step| run.tasks(step, 0)).filter(|(.., end)| end.is_some());
        let mut tasks: Vec<_> = tasks.filter_map(|(_, id, _)| engine.db().get(id)).collect();
        tasks.order_by_key(|task| task.finished_ms);
        let mut exits = Self::default();
        tasks.into_iter().for_each(|task| exits.add(run, task));
        exits
    }

    /// Adds the task of a step that has finished. A node reports a failure even if it could not record it.
    pub(crate) fn add(&mut self, run: &Run, task: &Task) {
        self.0.extend(last_exit(run, task, AttemptEnd::is_success));
        if self.0.len() > EXITS_MAX {
            self.0.pop_front();
        }
    }
}

/// Returns the last attempt of a task that ran in the run's workspace and whose outcome `matches`. A node does not record
/// cleanups.
fn last_exit(run: &Run, task: &Task, matches: fn(&AttemptEnd) -> bool) -> Option<AttemptId> {
    let step = run.step_of(task.step_of()?).filter(|_| run.job().workspace_bytes.is_some())?;
    let is_command = run.is_bound(step) && task.spec.kind == "exec" && !task.is_for_worker();
    let exited = task.attempts.iter().rfind(|it| it.end.as_ref().is_some_and(matches))?;
    (is_command && !run.is_cleanup(step) && run.node() == Some(&exited.node))
        .then(|| AttemptId { task: task.id(), number: exited.number })
}

/// Returns the workspace of a step's task, if it has one.
pub(crate) fn workspace(engine: &Engine, active: &Active, task: &Task) -> Option<Workspace> {
    let (bytes_max, of) = (active.job().workspace_bytes?, task.step_of()?);
    let position = active.position(of)?;
    let NodeRun { run, exits, .. } = &active.nodes[position];
    let step = run.step_of(of).filter(|step| run.is_bound(*step))?;
    let key = engine.db().run_of(task)?.run.as_ref()?.nodes().get(position)?.workspace?;
    // A checkpoint refers to the files of the task's earlier attempts, so even a failed one must be on record.
    let own = last_exit(run, task, |end| matches!(end, AttemptEnd::Exited { .. }))
        .filter(|_| task.checkpoint.is_some());
    Some(Workspace {
        id: WorkspaceId { run: of.run, key },
        bytes_max,
        users: active.users.clone(),
        must_exist: task.checkpoint.is_some() || has_files(engine, run),
        exited: exits.0.iter().copied().chain(own).collect(),
        is_for_cleanup: run.is_cleanup(step),
    })
}

/// Returns true if a command whose outcome counts has run in the workspace. Before that, no step relies on any file, and the node
/// may have failed before it created the directory.
fn has_files(engine: &Engine, run: &Run) -> bool {
    let has_outcomes = |step: usize| run.counts(step).succeeded + run.counts(step).failed > 0;
    let is_command = |step: usize| run.is_bound(step) && run.job().steps[step].task.kind == "exec";
    let steps = (0..run.job().steps.len()).filter(|step| is_command(*step) && has_outcomes(*step));
    let finished = steps.flat_map(|step| run.tasks(step, 0)).filter(|(.., end)| end.is_some());
    finished.filter_map(|(_, id, _)| engine.db().get(id)).any(|task| {
        task.state() == TaskState::Succeeded
            || task.attempts.iter().any(|attempt| attempt.started_ms.is_some())
    })
}
