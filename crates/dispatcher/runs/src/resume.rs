//! Resuming a run: the record of its next round, and the options and the preview for operators.

use std::collections::BTreeSet;

use jobs::{Mode, Run, StepId};
use proto::api::{ApiError, ApiErrorKind};
use proto::job::{Job, JobStep, PlannedStep, Resume, ResumePlan, StepAction};
use proto::level::Feature;
use proto::task::TaskState;
use proto::{NodeId, TaskId};
use task_engine::{Annotation, Control, Definition, Engine, Now, Unmet, invalid};
use task_store::{NodeRecord, Owner, RunRecord, Task};

use crate::Runs;
use crate::load::{NodeLists, find_step, first_outcome, load_as, node_lists, record_of, restore};
use crate::nodes::{NODES_PREFIX, nodes_entry};
use crate::visits::Visits;

/// The steps of a stopped run that have to run again.
struct Repetition {
    /// The steps that repeat their unsuccessful items.
    failed: BTreeSet<StepId>,
    /// The steps that start again with their descendants.
    restart: Vec<StepId>,
    /// The steps whose tasks no longer count.
    repeated: BTreeSet<StepId>,
}

impl Repetition {
    fn of(engine: &Engine, task: &Task, run: &Run, record: &RunRecord) -> Self {
        let (mut failed, mut restart) =
            (BTreeSet::new(), BTreeSet::from_iter(record.restart.iter().copied()));
        let round = record.cleans_up.unwrap_or(record.round);
        for (child, of) in engine.db().steps_of(task).filter_map(|child| Some((child, child.step_of()?))) {
            let is_valid = |step: &StepId| of.round >= round.max(record.valid_from(*step));
            let Some(step) = run.step_of(of).filter(is_valid) else { continue };
            let outcome = first_outcome(child);
            if run.is_cleanup(step) {
                restart.extend(child.has_lost_result().then_some(step));
            } else if child.has_lost_result()
                || outcome.state != TaskState::Succeeded && !run.allows(step, outcome)
            {
                failed.insert(step);
            }
        }
        restart.extend(run.after_pending_cleanups());
        restart.extend((0..run.job().steps.len()).filter(|_| record.starts_over));
        let restart = Vec::from_iter(restart);
        Self { repeated: run.to_repeat(&failed, &restart), failed, restart }
    }
}

/// Returns the record of the round that follows a stopped one, and whether that round repeats any step. Pending cleanups get a
/// round of their own, so that no setup is repeated before it has been undone.
pub(crate) fn next_record(engine: &Engine, task: &Task) -> (RunRecord, bool) {
    let last = record_of(task);
    let load = |part: RunRecord| (load_as(engine, task, &part, Mode::Abandoned), part);
    let parts: Vec<_> = last.split().into_iter().map(load).collect();
    let cleans_up = parts.iter().any(|(run, _)| run.pending_cleanups().next().is_some());
    let mut next = RunRecord {
        round: last.round + 1,
        started_ms: last.started_ms,
        definition: last.definition,
        locks: last.locks,
        start_round: last.start_round,
        ..RunRecord::default()
    };
    let (mut nodes, mut repeats) = (Vec::new(), false);
    for (run, part) in parts {
        let Repetition { failed, restart, repeated } = Repetition::of(engine, task, &run, &part);
        repeats |= !(failed.is_empty() && repeated.is_empty());
        let RunRecord { node, workspace, mut valid_from, rolls_back, .. } = part;
        if !cleans_up && task.spec.rules().job.is_some() {
            valid_from.resize(run.job().steps.len(), 0);
            repeated.iter().for_each(|step| valid_from[*step] = next.round);
        }
        let restart = if cleans_up { restart } else { Vec::new() };
        let rolls_back = cleans_up && rolls_back;
        nodes.push(NodeRecord { node, workspace, valid_from, restart, rolls_back, is_waiting: false });
    }
    if cleans_up {
        next.cleans_up = last.cleans_up.or(Some(last.round));
        next.starts_over = last.starts_over;
        next.waives_cleanup = last.waives_cleanup;
        next.left_in_effect = last.left_in_effect;
    } else if last.starts_over {
        next.start_round = next.round;
        nodes.clear();
    }
    (next.with_nodes(nodes), repeats)
}

/// Returns the steps that a plain retry of this task [would keep](ResumePlan::kept_before_rollback).
pub fn kept_before_rollback(engine: &Engine, task: &Task) -> Vec<String> {
    let definition = task.spec.rules().job.as_ref().and_then(|_| Definition::of(engine.db(), task.id()));
    let Some(Definition { job, .. }) =
        definition.filter(|it| it.job.steps.iter().any(|step| step.is_rollback))
    else {
        return Vec::new();
    };
    let kept = record_of(task).split().into_iter().flat_map(|part| {
        let run = load_as(engine, task, &part, Mode::Abandoned);
        run.kept_before_rollback(&Repetition::of(engine, task, &run, &part).repeated)
    });
    BTreeSet::from_iter(kept).into_iter().map(|step| job.steps[step].name.clone()).collect()
}

impl Runs {
    /// Resumes a run of a job or a workflow with options, or only returns the plan for doing so.
    ///
    /// # Errors
    /// The task is not a run of a job that can be retried, or the options do not apply to it.
    pub fn resume(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        prefix: &str,
        options: &Resume,
    ) -> Result<ResumePlan, ApiError> {
        if let Some(id) =
            engine.db().find(prefix).ok().filter(|task| task.spec.rules().workflow).map(Task::id)
        {
            return self.resume_workflow(engine, now, id, options);
        }
        let (plan, resumption) = plan_resume(engine, prefix, options)?;
        if !options.dry_run {
            engine.retry(now, plan.run)?;
            resumption.store(engine);
            self.observe(engine);
        }
        Ok(plan)
    }
}

/// The changes to a run that implement the options of a [`Resume`].
#[derive(Debug)]
struct Resumption {
    id: TaskId,
    record: RunRecord,
    /// The new definition, with the lists of nodes in the order of its steps.
    replacement: Option<(Definition, NodeLists)>,
}

impl Resumption {
    /// Stores the changes. Call this after retrying the run, and before [`Runs::observe`].
    fn store(self, engine: &mut Control<'_>) {
        let (owner, record) = (Owner::Task(self.id), RunRecord { started_ms: None, ..self.record });
        if let Some((definition, lists)) = self.replacement {
            // New entries are written before the record, and old ones are deleted after it.
            let old = engine.db().entry_names(owner).filter(|name| name.starts_with(NODES_PREFIX));
            let old = old.map(str::to_owned).chain([Definition::entry_name(record.definition - 1)]);
            for name in old.collect::<Vec<_>>() {
                engine.remove_entry(owner, &name);
            }
            engine.put_entry(owner, &Definition::entry_name(record.definition), &definition);
            for (step, nodes) in lists.iter().enumerate().filter_map(|(step, it)| Some((step, it.as_ref()?)))
            {
                engine.put_entry(owner, &nodes_entry(&record, step), nodes);
            }
        }
        engine.annotate(self.id, Annotation::Round(Box::new(record)));
    }
}

/// Determines the work that a run does if it is resumed with these options. Changes nothing.
///
/// # Errors
/// The task is not a run of a job that can be retried, a step is unknown, or the current definition does not fit the run.
fn plan_resume(
    engine: &Engine,
    prefix: &str,
    options: &Resume,
) -> Result<(ResumePlan, Resumption), ApiError> {
    engine.require(Feature::RunOptions)?;
    let task = engine.db().find(prefix)?;
    let id = task.id();
    let Some(name) = &task.spec.rules().job else {
        let run = task.step_of().map_or(id, |of| of.run);
        return Err(invalid(format!(
            "task {id} is not a run of a job or a workflow; use taskd task retry {run}"
        )));
    };
    if options.force {
        return Err(invalid(format!(
            "task {id} is a run of a job, and only a workflow can be forced; see taskd job resume"
        )));
    }
    engine.check_retry(task, Unmet::Reject)?;
    let mut record = record_of(task);
    record.starts_over |= options.start_over;
    record.waives_cleanup = options.skip_cleanup;
    let mut parts = record.split();
    let plans = parts.iter_mut().map(|part| plan_node(engine, task, options, part));
    let mut plans = plans.collect::<Result<Vec<_>, _>>()?;
    let record = RunRecord::join(&parts);
    let mut cleanups: Vec<_> = plans.iter().flat_map(|plan| plan.run().pending_cleanups()).collect();
    cleanups.sort_unstable();
    cleanups.dedup();
    let kept: BTreeSet<_> = plans.iter().flat_map(|plan| &plan.kept_before_rollback).copied().collect();
    let NodePlan { old, new, replacement, actions, .. } = plans.swap_remove(0);
    let run = new.as_ref().unwrap_or(&old);
    let visits = Visits::load(engine, id, &record);
    let remaining: Vec<_> = visits.remaining(&record).collect();
    let has_more_nodes = !remaining.is_empty()
        || !record.other_nodes.is_empty()
        || !visits.nodes().is_empty() && !visits.skipped(&record).is_empty();
    let skipped = visits.nodes().iter().filter(|node| visits.is_skipped(node));
    let nodes: Vec<_> = record.node_ids().chain(remaining).chain(skipped).collect();
    if let Some((step, node)) =
        new.as_ref().filter(|_| !record.starts_over).and_then(|it| it.excluded_node(&nodes))
    {
        let name = &run.job().steps[step].name;
        let message = format!(
            "cannot resume with the current definition, because step {name} no longer runs on {node}; add --start-over"
        );
        return Err(ApiError::new(ApiErrorKind::Conflict, message));
    }
    // Unlike `remaining`, the list includes the nodes that this round has skipped.
    let is_other = |node: &&NodeId| !visits.has_succeeded(node) && record.node_ids().all(|it| it != *node);
    let pending_nodes = record.node_ids().chain(visits.nodes().iter().filter(is_other)).cloned().collect();
    let steps = run.job().steps.iter().zip(actions).map(|(step, action)| {
        let action = if has_more_nodes && action == StepAction::Keep { StepAction::Continue } else { action };
        PlannedStep { name: step.name.clone(), action, changed: step_in(&old, &step.name) != Some(step) }
    });
    let cleanups = cleanups.into_iter().filter(|_| !options.skip_cleanup);
    let plan = ResumePlan {
        run: id,
        cleanups: cleanups.map(|step| run.job().steps[step].name.clone()).collect(),
        steps: steps.collect(),
        nodes: if run.job().node_by_node && !record.starts_over { pending_nodes } else { Vec::new() },
        outdated: engine.jobs().find(name).is_ok_and(|job| job != run.job()),
        risk: None,
        kept_before_rollback: kept.into_iter().map(|step| run.job().steps[step].name.clone()).collect(),
    };
    Ok((plan, Resumption { id, record, replacement }))
}

/// The effect of resuming a run on one of its [nodes](RunRecord::nodes).
struct NodePlan {
    old: Run,
    /// The steps under the job's current definition, if that replaces the run's.
    new: Option<Run>,
    replacement: Option<(Definition, NodeLists)>,
    actions: Vec<StepAction>,
    kept_before_rollback: BTreeSet<StepId>,
}

impl NodePlan {
    fn run(&self) -> &Run {
        self.new.as_ref().unwrap_or(&self.old)
    }
}

/// Applies the options to the part of a run's record for one node.
fn plan_node(
    engine: &Engine,
    task: &Task,
    options: &Resume,
    record: &mut RunRecord,
) -> Result<NodePlan, ApiError> {
    let old = load_as(engine, task, record, Mode::Abandoned);
    // A run that has failed before it received a definition gets the current one in any case.
    let replacement = (options.current_definition || old.job().steps.is_empty())
        .then(|| replace_definition(engine, task, &old, record))
        .transpose()?;
    let new = replacement.as_ref().map(|(Definition { job, params }, lists)| {
        let run = Run::new(job.clone(), params.clone());
        restore(engine, engine.db().steps_of(task), run, (record, lists), Mode::Abandoned)
    });
    let run = new.as_ref().unwrap_or(&old);
    check_pending_cleanups(&old, run)?;
    for step in &options.from {
        record.restart.push(find_step(run, task.id(), step)?);
    }
    let Repetition { failed, restart, repeated } = Repetition::of(engine, task, run, record);
    record.restart = restart;
    let actions = run.actions(&failed, &repeated);
    let kept_before_rollback = run.kept_before_rollback(&repeated);
    Ok(NodePlan { old, new, replacement, actions, kept_before_rollback })
}

fn step_in<'a>(run: &'a Run, name: &str) -> Option<&'a JobStep> {
    run.job().steps.get(run.step_id(name)?)
}

/// Returns the job's current definition for a run, and converts the run's record to it. Steps are matched by name.
fn replace_definition(
    engine: &Engine,
    task: &Task,
    old: &Run,
    record: &mut RunRecord,
) -> Result<(Definition, NodeLists), ApiError> {
    let name = task.spec.rules().job.as_ref().ok_or_else(|| invalid("the task runs no job"))?;
    let job = engine.jobs().find(name)?.clone();
    let mut given = proto::job::params(&task.spec.payload).map_err(invalid)?;
    given.extend(old.params().clone());
    given.retain(|name, _| job.params.iter().any(|param| param.name == *name));
    let nominal = task_engine::nominal_time(engine.db(), task);
    let params = jobs::params::resolve(&job, &given, nominal.as_ref()).map_err(|message| {
        invalid(format!(
            "the run's parameters do not fit the current definition of job {name}: {message}; start a new run"
        ))
    })?;
    jobs::check_locks(&job, &params, &task.spec.rules().limits).map_err(invalid)?;
    let placement = |job: &Job| (job.node_by_node, job.workspace_bytes.is_some());
    let is_fresh = record.starts_over && old.pending_cleanups().next().is_none();
    if placement(&job) != placement(old.job()) && !old.job().steps.is_empty() && !is_fresh {
        let message = "cannot resume with the current definition, because it changes workspace or node_by_node; complete any \
                       pending cleanups, and then add --start-over";
        return Err(ApiError::new(ApiErrorKind::Conflict, message));
    }
    record.locks = jobs::run_locks(&job, &params);
    let old_lists = node_lists(engine, task.id(), record, old.job().steps.len());
    let [old_setups, new_setups] = [old.job(), &job].map(|job| {
        std::collections::BTreeSet::from_iter(job.steps.iter().filter_map(|it| it.undoes.clone()))
    });
    let (mut valid_from, mut restart, mut lists) = (Vec::new(), Vec::new(), Vec::new());
    for (id, step) in job.steps.iter().enumerate() {
        let before = old.step_id(&step.name);
        // Tasks with the name of a new step belong to an earlier definition.
        valid_from.push(before.map_or(record.round + 1, |it| record.valid_from(it)));
        lists.push(before.and_then(|it| old_lists[it].clone()).filter(|_| jobs::outline(step).all_nodes));
        // Without its cleanup, there would be no record that a setup has been undone.
        let has_lost_cleanup = old_setups.contains(&step.name) && !new_setups.contains(&step.name);
        if has_lost_cleanup
            || before
                .is_some_and(|it| record.restart.contains(&it) || !has_same_role(&old.job().steps[it], step))
        {
            restart.push(id);
        }
    }
    (record.valid_from, record.restart, record.definition) = (valid_from, restart, record.definition + 1);
    Ok((Definition { job, params }, lists))
}

/// Returns true if the outcome of the old step is valid for the new one, even if the command has changed.
fn has_same_role(old: &JobStep, new: &JobStep) -> bool {
    // The dependencies of a cleanup follow from the other steps, and those of a step with `once` do not repeat it.
    let has_same_conditions =
        new.undoes.is_some() || new.once || old.after == new.after && old.when == new.when;
    let approval = |step: &JobStep| step.gate.as_ref().map(|gate| (gate.signal.clone(), gate.excludes_owner));
    has_same_conditions
        && approval(old) == approval(new)
        && has_same_items(old, new)
        && old.undoes == new.undoes
        && old.is_rollback == new.is_rollback
        && old.capture == new.capture
}

fn has_same_items(old: &JobStep, new: &JobStep) -> bool {
    old.for_each == new.for_each && jobs::outline(old).all_nodes == jobs::outline(new).all_nodes
}

/// Checks that a new definition can still undo the setups that are in effect.
fn check_pending_cleanups(old: &Run, new: &Run) -> Result<(), ApiError> {
    let pending = || old.pending_cleanups().map(|step| &old.job().steps[step]);
    let is_pending = |step: &JobStep| {
        new.pending_cleanups()
            .any(|it| new.job().steps[it].undoes == step.undoes && new.job().steps[it].name == step.name)
    };
    let has_other_items =
        |step: &&JobStep| step_in(old, &step.name).is_some_and(|it| !has_same_items(it, step));
    let problem = match (pending().find(|step| !is_pending(step)), new.pending_cleanups().next()) {
        (Some(step), _) => format!("it cannot complete the pending cleanup {}", step.name),
        (None, Some(_)) if let Some(step) = new.job().steps.iter().find(has_other_items) => {
            format!("it changes the items or nodes of step {} while a cleanup is pending", step.name)
        }
        _ => return Ok(()),
    };
    let message = format!(
        "cannot resume with the current definition: {problem}; resume with the run's own, or start a new run"
    );
    Err(ApiError::new(ApiErrorKind::Conflict, message))
}
