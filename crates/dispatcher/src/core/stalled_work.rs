//! Accepted work that does not start, as status and metrics report it: stalled schedules, and tasks that no node can run.
//!
//! The leader counts such tasks in the background, for a bounded number of the queue's classes in each tick.

use clock::Instant;
use placement::ClassId;
use proto::TaskId;
use proto::finding::{StalledWork, finding};
use proto::hint::Hint;
use schedules::{GRACE, SCAN_PAUSE};
use task_engine::{Now, bounded, need_of};

use super::Core;

/// Upper bound on the classes of waiting tasks that one tick examines.
const CLASSES_PER_TICK: usize = 256;

/// Number of stalled schedules whose causes the status contains. `taskd schedule list` shows all.
const DESCRIBED_MAX: usize = 3;

/// Number of queued tasks that no available node can run, and one of them.
#[derive(Clone, Copy, Debug, Default)]
struct Count {
    tasks: u64,
    example: Option<TaskId>,
    /// A task whose workers are all too old. It degrades the cluster like a suspended workflow.
    outdated: Option<TaskId>,
}

/// State of the background count of tasks that no available node can run.
#[derive(Debug)]
pub(super) struct NodelessScan {
    complete: Count,
    partial: Count,
    /// The class that was examined last; `None` between two scans.
    cursor: Option<ClassId>,
    next_scan: Instant,
}

impl NodelessScan {
    /// Creates the state of a new leader, which first gives the nodes time to report.
    pub(super) fn new(now: Now) -> Self {
        Self {
            complete: Count::default(),
            partial: Count::default(),
            cursor: None,
            next_scan: now.at + GRACE,
        }
    }

    /// Returns the number of tasks that the last complete scan found.
    pub(super) const fn tasks(&self) -> u64 {
        self.complete.tasks
    }
}

impl Core {
    /// Examines the next classes of waiting tasks. A class counts once its first task has waited for the grace period.
    pub(super) fn scan_queue(&mut self, now: Now) {
        let (scan, queue, fleet, db) =
            (&mut self.nodeless, self.engine.queue(), self.engine.fleet(), self.engine.db());
        if now.at < scan.next_scan {
            return;
        }
        let classes: Vec<_> = queue.classes_before(scan.cursor).take(CLASSES_PER_TICK).collect();
        for (_, need, tasks, first) in &classes {
            let since_ms = first.and_then(|id| db.get(id)).map_or(now.wall_ms, |task| task.waits_since_ms());
            let waited = u128::from(now.wall_ms.saturating_sub(since_ms)) >= GRACE.as_millis();
            if waited && fleet.available(need, now.at).next().is_none() {
                scan.partial.tasks += *tasks as u64;
                if fleet.missing_version(need).is_some() {
                    scan.partial.outdated = *first;
                } else {
                    scan.partial.example = *first;
                }
            }
        }
        scan.cursor = classes.get(CLASSES_PER_TICK - 1).map(|(class, ..)| *class);
        if scan.cursor.is_none() {
            (scan.complete, scan.next_scan) = (std::mem::take(&mut scan.partial), now.at + SCAN_PAUSE);
        }
    }

    /// Returns the work that does not start; `None` if there is none.
    pub(super) fn stalled_work(&self, now: Now) -> Option<StalledWork> {
        let mut work = StalledWork::default();
        for (schedule, _) in self.schedules.stalled_schedules(&self.engine, now) {
            if work.first_schedules.len() < DESCRIBED_MAX {
                // The cause may have disappeared since the last scan.
                let Some(cause) = self.schedules.describe_stall(&self.engine, now, schedule) else {
                    continue;
                };
                work.first_schedules.insert(schedule.name().clone(), cause);
            }
            work.schedules += 1;
        }
        let Count { tasks, example, outdated } = self.nodeless.complete;
        work.tasks = tasks;
        let example = example.and_then(|id| self.db().get(id));
        let example = example
            .filter(|task| self.engine.fleet().available(&need_of(self.db(), task), now.at).next().is_none());
        work.first_task = example.map(|task| {
            let (reason, hint) = if need_of(self.db(), task).has_references {
                // Its inputs and its history are not part of the specification.
                let why = self.engine.why_unassigned(now, &task.spec, Some(task));
                (bounded(why.reason), why.hint.unwrap_or(Hint::StartMatchingWorker))
            } else {
                self.engine.why_no_node(now, &task.spec)
            };
            finding(format!("task {}: {reason}", task.id()), Some(bounded(hint.to_string())), None)
        });
        work.undeclared_schedules = self.schedules.undeclared_schedules(&self.engine, now);
        work.lost_results = task_engine::lost_results(self.engine.db());
        work.worker_problems = self.engine.workers().problems();
        work.worker_problems.extend(self.outboxes.problems(&self.engine, now));
        work.worker_problems.extend(self.runs.leftover_problems(&self.engine));
        work.worker_problems.extend(runs::workflow_problems(&self.runs, &self.engine));
        work.worker_problems.extend(outdated.and_then(|id| {
            let task = self.db().get(id).filter(|task| !task.state().is_final())?;
            let why = self.engine.why_outdated(&task.spec)?;
            Some(finding(format!("task {id}: {}", why.reason), why.hint.map(|hint| hint.to_string()), None))
        }));
        (work != StalledWork::default()).then_some(work)
    }
}
