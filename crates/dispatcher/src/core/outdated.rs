//! Reports that a retry would use a definition that has since changed.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::api::Outdated;
use proto::job::JobName;
use proto::schedule::ScheduleName;
use task_engine::Definition;
use task_store::Task;

use super::Core;

/// Number of schedules and jobs whose runs a bulk retry examines. The definition of each run has to be decoded.
const SOURCES_MAX: usize = 100;

/// Number of changed schedules and jobs that a bulk retry names.
const WARNINGS_MAX: usize = 5;

/// The schedule and the job that define a run.
type Source = (Option<ScheduleName>, Option<JobName>);

/// The first and the last matching run of each schedule and job in a bulk retry.
#[derive(Debug, Default)]
pub(super) struct Samples {
    runs: BTreeMap<Source, [TaskId; 2]>,
    is_incomplete: bool,
    /// The first matching run that has been repaired, and its repetition.
    repaired: Option<(TaskId, TaskId)>,
}

impl Samples {
    pub(super) fn add(&mut self, task: &Task) {
        let source = (task.spec.origin.as_ref().map(|it| it.schedule.clone()), task.spec.rules().job.clone());
        if source == (None, None) || !task.can_be_retried() {
            return;
        }
        self.repaired = self.repaired.or_else(|| Some((task.id(), task.repaired_by()?)));
        if let Some([_, last]) = self.runs.get_mut(&source) {
            *last = task.id();
        } else if self.runs.len() < SOURCES_MAX {
            self.runs.insert(source, [task.id(); 2]);
        } else {
            self.is_incomplete = true;
        }
    }
}

impl Core {
    /// Returns the change that a retry of the task would not use. A step is retried through its run.
    pub(super) fn outdated(&self, task: &Task) -> Option<Outdated> {
        let db = self.db();
        let run = db.run_of(task).unwrap_or(task);
        if !task.can_be_retried() || !run.can_be_retried() {
            return None;
        }
        let (id, rules) = (run.id(), run.spec.rules());
        let schedule = run.spec.origin.as_ref().and_then(|origin| db.schedule(&origin.schedule));
        // A client has defined a run that repeats another one, and may have changed its parameters.
        let creator = schedule.filter(|_| rules.repeats.is_none());
        let changed_schedule = creator.filter(|it| schedules::has_changed(it, run));
        let changed_job = || self.changed_job(run).map(|name| format!("job {name}"));
        let subject = changed_schedule.map(|it| format!("schedule {}", it.name())).or_else(changed_job)?;

        let mut outdated = Outdated::default();
        outdated.reason = format!("{subject} has changed, but a retry keeps the old definition");
        let repeater = creator.filter(|it| schedules::can_repeat(&self.engine, it));
        outdated.schedule = repeater.map(|it| it.name().clone());
        let still_runs_job = schedule.is_some_and(|it| it.spec.task.rules().job == rules.job);
        outdated.remedy = match (repeater, changed_schedule, &rules.job) {
            (Some(it), ..) => format!("taskd schedule trigger {} --again {id}", it.name()),
            (None, _, Some(job)) if run.spec.origin.is_none() || still_runs_job => {
                format!("taskd job run {job} --again {id}")
            }
            (None, Some(it), _) => match &it.spec.task.rules().job {
                Some(job) => format!("taskd job run {job}"),
                None => format!("taskd schedule trigger {}", it.name()),
            },
            (None, None, _) => format!("taskd job resume --current-definition {id}"),
        };
        Some(outdated)
    }

    /// Returns the job of a run if its definition differs from the run's.
    fn changed_job<'a>(&self, run: &'a Task) -> Option<&'a JobName> {
        let name = run.spec.rules().job.as_ref()?;
        let current = self.engine.jobs().find(name).ok()?;
        (Definition::of(self.db(), run.id())?.job != *current).then_some(name)
    }

    /// Adds the alternative to a new run, which would repeat the successful steps. A resumed run keeps what
    /// it has from its schedule, so this applies only if the job alone has changed.
    pub(super) fn offer_resume(&self, task: &Task, outdated: &mut Outdated) {
        let run = self.db().run_of(task).unwrap_or(task);
        let schedule = run.spec.origin.as_ref().and_then(|origin| self.db().schedule(&origin.schedule));
        let is_schedule_changed =
            run.spec.rules().repeats.is_none() && schedule.is_some_and(|it| schedules::has_changed(it, run));
        let command = format!("taskd job resume --current-definition {}", run.id());
        if self.changed_job(run).is_some() && !is_schedule_changed && outdated.remedy != command {
            outdated
                .reason
                .push_str(&format!("; to use the change and keep successful steps, run {command}"));
        }
    }

    /// Returns the successful repetition of an unsuccessful task, or of its run.
    pub(super) fn repaired_by(&self, task: &Task) -> Option<TaskId> {
        let run = self.db().run_of(task).unwrap_or(task);
        self.db().successful_repetition(run).filter(|_| task.can_be_retried())
    }

    /// Returns a warning for each schedule and job whose sampled runs would be retried with an old
    /// definition, and one if a run has been repaired.
    pub(super) fn outdated_warnings(&self, samples: &Samples) -> Vec<String> {
        let mut changed = samples.runs.values().filter_map(|ids| {
            let Outdated { reason, remedy, .. } =
                ids.iter().find_map(|id| self.outdated(self.db().get(*id)?))?;
            Some(format!("{reason}; to use the current one, repeat each run; for example, run {remedy}"))
        });
        let mut warnings: Vec<_> = changed.by_ref().take(WARNINGS_MAX).collect();
        if changed.next().is_some() || samples.is_incomplete {
            let warning = "further schedules or jobs may have changed, but a retry keeps the old definition";
            warnings.push(warning.to_owned());
        }
        warnings.extend(samples.repaired.map(|(run, repetition)| {
            format!(
                "a retry repeats work that is done; for example, run {repetition} has already repeated \
                 run {run} successfully"
            )
        }));
        warnings
    }
}
