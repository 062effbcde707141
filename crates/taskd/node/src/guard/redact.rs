//! Removes from responses the content that only a task's owner and operators may see: arguments, variables, input, output, and
//! messages that the task has written.

mod responses;

use access::Role;
use proto::api::Why;
use proto::failures::FailureGroup;
use proto::gate::Gate;
use proto::job::{self, JobName, JobView, RunSummary, RunView};
use proto::output::OutputAccess;
use proto::schedule::ScheduleView;
use proto::task::{Attempt, AttemptEnd, ExecPayload, TaskSpec, TaskState, TaskView};
use proto::workflow::WorkflowView;

pub(super) use self::responses::{hide, hide_task, redact};
use super::grants::job_of;
use super::rights::Rights;

/// The replacement for an error message that may quote the task's content.
const HIDDEN: &str = "(details visible only to the owner and operators)";

/// A caller that is not an operator.
#[derive(Clone, Copy, Debug)]
pub(super) struct Viewer<'a> {
    /// The owner whose tasks are the caller's own, if any.
    pub(super) owner: Option<&'a str>,
    pub(super) rights: &'a Rights,
}

impl Viewer<'_> {
    /// Returns true if the task or schedule with this description belongs to the caller.
    pub(super) fn owns(self, spec: &TaskSpec) -> bool {
        self.owner.is_some() && spec.owner.as_deref() == self.owner
    }

    /// Returns true if the caller may read the content of a task: its own, or a run or step of a job in its `view` or `approve` grant.
    pub(super) fn reads(self, spec: &TaskSpec) -> bool {
        self.owns(spec) || self.views(spec) || self.approves(spec)
    }

    /// Returns true if the `view` grant, which includes output, covers the job of this run or step.
    pub(super) fn views(self, spec: &TaskSpec) -> bool {
        job_of(spec).is_some_and(|job| self.rights.grants.may_view(job.as_str()))
    }

    /// Returns true if the caller may read the output of this task, or of the steps of this run.
    fn reads_output(self, spec: &TaskSpec) -> bool {
        self.owns(spec) || self.views(spec)
    }

    /// Like [`reads`](Self::reads), for the summary of a run of `job`.
    fn reads_summary(self, job: &JobName, run: &RunSummary) -> bool {
        self.owner.is_some() && run.owner.as_deref() == self.owner
            || self.rights.grants.may_view(job.as_str())
            || self.rights.grants.may_approve(job.as_str())
    }

    /// Returns true if the caller may know that the task exists.
    pub(super) fn sees(self, task: &TaskView) -> bool {
        let is_granted = match job_of(&task.spec) {
            Some(job) => self.rights.may_run(job),
            None => !self.rights.grants.submit.is_empty(),
        };
        // A purged task has no owner, and shows only its state.
        self.has_role()
            || task.is_purged()
            || self.owns(&task.spec) && is_granted
            || self.approves(&task.spec)
            || self.views(&task.spec)
    }

    /// Describes the caller to the leader, whose search examines only the content that [`redact`] retains.
    pub(super) fn for_search(self) -> Option<proto::search::Viewer> {
        let grants = &self.rights.grants;
        (self.rights.role < Role::Operator).then(|| proto::search::Viewer {
            owner: self.owner.map(str::to_owned),
            has_role: self.has_role(),
            jobs: grants.view.iter().chain(grants.approve.iter()).map(str::to_owned).collect(),
            permit: proto::permit::Permit::default(),
        })
    }

    /// Describes the caller to the leader, which checks the rights to the output of each task that is read.
    pub(super) fn for_output(self) -> OutputAccess {
        let grants = &self.rights.grants;
        OutputAccess {
            is_operator: self.rights.role == Role::Operator,
            owner: self.owner.map(Into::into),
            has_role: self.has_role(),
            can_submit: !grants.submit.is_empty(),
            run: grants.run.iter().map(str::to_owned).collect(),
            view: grants.view.iter().map(str::to_owned).collect(),
        }
    }

    fn has_role(self) -> bool {
        self.rights.role > Role::Denied
    }
}

fn view(task: &mut TaskView, caller: Viewer<'_>) {
    if is_configured(&task.spec) {
        configured(&mut task.spec, caller);
        task.preview = None;
    }
    if !caller.owns(&task.spec) {
        private_options(&mut task.spec);
    }
    if !caller.reads_output(&task.spec) {
        task.output_line = None;
    }
    if caller.reads(&task.spec) {
        return;
    }
    spec(&mut task.spec);
    task.params.clear();
    task.preview = None;
    task.checkpoint = None;
    task.result = None;
    task.error = None;
    let is_run = job::is_run(&task.spec);
    // The leader writes a run's progress, which only counts steps.
    if let Some(progress) = task.progress.as_mut().filter(|_| !is_run) {
        progress.message = None;
    }
    if task.note.is_some() && (is_run || task.spec.rules().step.is_some()) {
        task.note = Some(HIDDEN.to_owned());
    }
    let is_on_worker = task.spec.rules().worker;
    for message in task.attempts.iter_mut().filter_map(|attempt| private_text(attempt, is_on_worker)) {
        HIDDEN.clone_into(message);
    }
}

/// Returns true if the task is a step of a job, so that its description comes from the cluster configuration.
fn is_configured(spec: &TaskSpec) -> bool {
    spec.rules().step.as_ref().is_some_and(|step| step.job.is_some())
}

/// Removes the fields of a step that come from the cluster configuration. Only operators can read them, even if the caller owns
/// the run.
fn configured(step: &mut TaskSpec, caller: Viewer<'_>) {
    step.payload.clear();
    spec(step);
    if let Some(rules) = step.rules.as_mut().filter(|_| !caller.has_role()) {
        step.labels.clear();
        rules.limits.clear();
        rules.placing = None;
    }
}

/// Removes a job's commands, the parameters of other owners' runs, and the values in its parameters unless it is granted.
fn definition(job: &mut JobView, caller: Viewer<'_>) {
    job.commands.clear();
    let runs = job.recent.iter_mut().chain(&mut job.awaiting_approval);
    for run in runs.filter(|run| !caller.reads_summary(&job.name, run)) {
        run.params.clear();
    }
    if caller.rights.sees_job(job.name.as_str()) {
        return;
    }
    for param in &mut job.params {
        // A parameter without a default would appear to be required.
        param.default = param.default.as_ref().map(|_| "(hidden)".to_owned());
        param.choices.clear();
    }
}

fn failures(group: &mut FailureGroup, caller: Viewer<'_>) {
    if caller.owner.is_none() || group.owner.as_deref() != caller.owner {
        // The ID would confirm a guess of the error.
        (group.id, group.error) = (None, HIDDEN.to_owned());
    }
}

fn run(run: &mut RunView, caller: Viewer<'_>) {
    view(&mut run.task, caller);
    if !caller.owns(&run.task.spec) {
        run.steps.iter_mut().flat_map(|step| &mut step.tasks).for_each(|task| signal_key(&mut task.gate));
    }
    if !caller.reads_output(&run.task.spec) {
        run.steps.iter_mut().flat_map(|step| &mut step.tasks).for_each(|task| task.output_line = None);
    }
    if caller.reads(&run.task.spec) {
        return;
    }
    run.params.clear();
    if let Some(workflow) = &mut run.workflow {
        **workflow = WorkflowView {
            version: workflow.version,
            restarts: workflow.restarts,
            is_hidden: true,
            ..Default::default()
        };
    }
    for task in run.steps.iter_mut().flat_map(|step| &mut step.tasks) {
        (task.item, task.result, task.reason) = (None, None, None);
        if let Some(progress) = &mut task.progress {
            progress.message = None;
        }
    }
}

/// Returns the part of an attempt's outcome that the task or its worker has written.
fn private_text(attempt: &mut Attempt, is_on_worker: bool) -> Option<&mut String> {
    match attempt.end.as_mut().filter(|end| !proto::message::is_snoozed(end))? {
        AttemptEnd::Failed { message } | AttemptEnd::Refused { message } => Some(message),
        AttemptEnd::Lost { reason } if is_on_worker => Some(reason),
        _ => None,
    }
}

/// Removes a task's content from an explanation of its state. `task` is the complete task.
pub(super) fn why(why: &mut Why, mut task: TaskView, caller: Viewer<'_>) {
    // The leader's explanation of a task that waits names nodes, locks and the tasks of other owners. That of an unfinished run
    // includes the explanation of one step.
    let may_wait = matches!(why.state, TaskState::Queued | TaskState::Blocked)
        || job::is_run(&task.spec) && !why.state.is_final();
    let is_gate = task.spec.rules().step.as_ref().is_some_and(|step| step.gate.is_some());
    if may_wait && !is_gate && !caller.has_role() && job_of(&task.spec).is_some() {
        // The leader writes a run's progress, which names the signal that it waits for.
        let progress = task.progress.as_ref().and_then(|it| it.message.as_ref());
        let progress = progress.map(|it| format!(": {it}")).unwrap_or_default();
        why.reason = format!("{}{progress} (details visible only to callers with a role)", why.state);
        why.remedy = None;
    }
    let hides_keys = !caller.owns(&task.spec) || is_configured(&task.spec);
    if let Some(keys) = task.spec.rules().keys.as_ref().filter(|_| hides_keys) {
        for key in [&keys.rate_key, &keys.fair, &keys.unique].into_iter().flatten() {
            why.reason = why.reason.replace(&format!("{key:?}"), HIDDEN);
        }
    }
    if caller.reads(&task.spec) {
        return;
    }
    // The explanation of a workflow can quote the error of its decision.
    if task.spec.rules().workflow && matches!(why.state, TaskState::Running | TaskState::Cancelling) {
        let progress = task.progress.as_ref().and_then(|it| it.message.as_ref());
        why.reason =
            format!("{}{} {HIDDEN}", why.state, progress.map(|it| format!(": {it}")).unwrap_or_default());
    }
    // The note of a run or step can quote items, results and the messages of other tasks.
    if task.note.is_some() && (job::is_run(&task.spec) || task.spec.rules().step.is_some()) {
        why.reason = format!("{} {HIDDEN}", why.state);
    }
    let is_on_worker = task.spec.rules().worker;
    // The latest message comes first: replacing an earlier one that is a part of it would leave the rest.
    for message in task.attempts.iter_mut().rev().filter_map(|attempt| private_text(attempt, is_on_worker)) {
        if !message.is_empty() {
            why.reason = why.reason.replace(message.as_str(), HIDDEN);
        }
    }
}

fn schedule(schedule: &mut ScheduleView, caller: Viewer<'_>) {
    if caller.owns(&schedule.spec.task) {
        return;
    }
    spec(&mut schedule.spec.task);
    for run in &mut schedule.runs {
        run.detail = run.detail.take().filter(|detail| proto::message::is_exit_status(detail));
    }
}

/// Reduces a task's specification to its name, its executable, and where and when it runs.
fn spec(spec: &mut TaskSpec) {
    let program =
        (spec.kind == "exec").then(|| serde_json::from_slice::<ExecPayload>(&spec.payload).ok()).flatten();
    spec.payload = program
        .map(|payload| ExecPayload {
            argv: payload.argv.into_iter().take(1).collect(),
            ..ExecPayload::default()
        })
        .and_then(|payload| serde_json::to_vec(&payload).ok())
        .unwrap_or_default();
    private_options(spec);
}

/// Removes the options that only the owner may read, even if a grant covers the task's content.
fn private_options(spec: &mut TaskSpec) {
    spec.idempotency_key = None;
    if let Some(rules) = &mut spec.rules {
        rules.on_failure = None;
        rules.step.iter_mut().for_each(|step| signal_key(&mut step.gate));
        // The SDKs derive these keys from the task's arguments.
        if let Some(keys) = &mut rules.keys {
            (keys.rate_key, keys.fair, keys.unique) = (None, None, None);
        }
    }
}

/// Removes the idempotency key of the signal that a gate has received.
fn signal_key(gate: &mut Option<Box<Gate>>) {
    if let Some(received) = gate.as_mut().and_then(|gate| gate.received.as_mut()) {
        received.key = None;
    }
}
