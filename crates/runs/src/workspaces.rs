//! The leader's part of workspaces: what a command expects of its directory, and which directories a node has to retain.

use std::collections::BTreeSet;

use jobs::Run;
use placement::extract_requirements;
use proto::job::{Workspace, WorkspaceId, WorkspaceState};
use proto::task::TaskState;
use task_engine::Engine;
use task_store::Task;

/// Returns the states of the workspaces that a node stores. An obsolete state must not be sent before the log has committed.
pub fn workspace_states(engine: &Engine, ids: Vec<WorkspaceId>) -> Vec<(WorkspaceId, WorkspaceState)> {
    let state = |id: WorkspaceId| {
        let has_key = |task: &&Task| task.run.as_ref().is_some_and(|record| record.workspace == Some(id.key));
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
        task.rules().placing.as_ref().and_then(|placing| placing.user.clone())
    });
    BTreeSet::from_iter(users).into_iter().collect()
}

/// Returns the workspace of a step's task, if it has one.
pub(crate) fn workspace(
    engine: &Engine,
    run: &Run,
    users: &[Option<String>],
    task: &Task,
) -> Option<Workspace> {
    let (bytes_max, of) = (run.job().workspace_bytes?, task.step_of()?);
    let step = run.step_of(of).filter(|step| run.is_bound(*step))?;
    let key = engine.db().run_of(task)?.run.as_ref()?.workspace?;
    Some(Workspace {
        id: WorkspaceId { run: of.run, key },
        bytes_max,
        users: users.to_vec(),
        must_exist: task.checkpoint.is_some() || has_files(engine, run),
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
