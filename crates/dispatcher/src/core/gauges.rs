//! The leader's gauges, which are computed on request.

use std::time::Duration;

use instruments::{OTHER, Table};
use proto::NodeId;
use proto::operate::NodeState;
use proto::runner::NodeFault;
use proto::status::{LogStatus, Slots};
use proto::task::TaskState;
use proto::worker::WorkerList;
use schedules::StallCause;
use task_engine::Now;
use task_store::Task;

use super::Core;
use crate::metrics::{Counted, SCHEDULES_MAX};

/// Number of waiting tasks that are examined to find the oldest, so that the response is fast even with a million of them.
const CHECKS_MAX: usize = 1_024;

/// The current values of the leader's gauges.
#[derive(Clone, Debug)]
pub struct Gauges {
    /// Number of tasks in each state, including states without tasks.
    pub tasks: Vec<(TaskState, u64)>,
    /// The waiting time of the oldest task that lacks a slot or a suitable node. Zero if there is none.
    pub queue_oldest: Duration,
    /// Number of queued tasks that no available node can run.
    pub tasks_without_node: u64,
    /// Number of workflows whose decisions keep failing.
    pub suspended_workflows: u64,
    /// Size and limits of the task log.
    pub log: LogStatus,
    /// All nodes that are known to the leader.
    pub nodes: Vec<NodeGauge>,
    /// The number of workers and the backlog of each kind, without the workers themselves.
    pub workers: WorkerList,
    /// True while an operator has paused the cluster.
    pub paused: bool,
    /// For each schedule that is not paused, the number of ticks since its last successful one. Schedules beyond the first 500
    /// share one entry without a name, which has their maximum.
    pub since_success: Vec<(Option<String>, u64)>,
    /// The first 500 schedules whose runs do not start, each with the cause.
    pub stalled_schedules: Vec<(String, StallCause)>,
    /// The usage of the bounded tables.
    pub tables: Vec<Table>,
}

/// A node in [`Gauges`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeGauge {
    /// Name of the node.
    pub node: NodeId,
    /// State of the node, as `taskd node list` shows it.
    pub state: NodeState,
    /// True if an operator has drained the node.
    pub drained: bool,
    /// True if the node sends heartbeats but gets no tasks, because it has a fault or is quarantined.
    pub unhealthy: bool,
    /// Number of attempts that run on the node, or may still run there.
    pub attempts: u64,
}

/// The leader's view of a node's runner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunnerSeen {
    /// The runner's node.
    pub node: NodeId,
    /// Number of slots that the node has, and how many of these are free according to the leader.
    pub slots: Slots,
    /// Time since the runner's last acknowledged heartbeat. None if this leader has not acknowledged one yet.
    pub last_seen: Option<Duration>,
    /// The fault that prevents the node from running tasks, if any.
    pub fault: Option<NodeFault>,
}

impl Core {
    /// Returns the state of every known runner.
    pub(crate) fn runners(&self, now: Now) -> Vec<RunnerSeen> {
        let seen = self.engine.fleet().iter().map(|(node, runner)| RunnerSeen {
            node: node.clone(),
            slots: Slots { total: runner.capacity.slots, free: runner.free() },
            last_seen: runner.acknowledged.map(|at| now.at.since(at)),
            fault: runner.fault().cloned(),
        });
        seen.collect()
    }

    /// Returns the number of open attempts, and the number of tasks that wait for a slot.
    pub(crate) fn load(&self) -> (usize, usize) {
        (self.engine.attempts().len(), self.engine.queue().len())
    }

    /// Returns the current values of the gauges. `log` is the state of the task log.
    pub(crate) fn gauges(&self, now: Now, log: LogStatus) -> Gauges {
        let counts = self.db().counts();
        let count = |state| counts.iter().find(|(known, _)| *known == state).map_or(0, |(_, count)| *count);
        let nodes = self.engine.fleet().iter().map(|(node, runner)| {
            let attempts = self.engine.attempts_in(node) as u64;
            let drained = self.db().settings().drain(node).is_some();
            let state = self.node_state(now, node, Some(runner));
            let unhealthy = state == NodeState::Stopping && runner.fault().is_some();
            NodeGauge { node: node.clone(), state, drained, unhealthy, attempts }
        });
        let stalled = self.schedules.stalled_schedules(&self.engine, now).take(SCHEDULES_MAX);
        Gauges {
            tasks: TaskState::ALL.into_iter().map(|state| (state, count(state))).collect(),
            queue_oldest: self.queue_oldest(now),
            log,
            tables: self.tables(),
            nodes: nodes.collect(),
            workers: self.workers(now, false),
            paused: self.db().settings().paused().is_some(),
            since_success: self.since_success(now),
            tasks_without_node: self.nodeless.tasks(),
            suspended_workflows: self.db().suspended_workflows().map(|(_, count, _)| count).sum(),
            stalled_schedules: stalled
                .map(|(schedule, cause)| (schedule.name().to_string(), cause))
                .collect(),
        }
    }

    pub(super) fn tables(&self) -> Vec<Table> {
        let conditions = self.notices.tracked_conditions();
        let pending = self.notices.pending_notices().values().sum::<u64>() as usize;
        let mut tables = self.engine.tables();
        tables.extend(self.outboxes.tables());
        tables.extend([
            Table { name: "notify_conditions", entries: conditions, limit: notices::CONDITIONS_MAX },
            Table { name: "notify_events", entries: pending, limit: notices::PENDING_MAX },
        ]);
        tables
    }

    /// Returns the waiting time of the oldest task that lacks a slot or a suitable node.
    ///
    /// The result is exact unless very many tasks with different priorities wait: then an old task of low priority may be missed.
    fn queue_oldest(&self, now: Now) -> Duration {
        let only_lacks_a_slot = |task: &&Task| self.engine.queue().only_lacks_a_slot(self.engine.place(task));
        let first = self.db().queued().take(CHECKS_MAX).filter(only_lacks_a_slot);
        let heads = self.engine.queue().first_of_classes(CHECKS_MAX).filter_map(|task| self.db().get(task));
        let since_ms = first.chain(heads).map(Task::waits_since_ms).min().unwrap_or(now.wall_ms);
        Duration::from_millis(now.wall_ms.saturating_sub(since_ms))
    }

    fn since_success(&self, now: Now) -> Vec<(Option<String>, u64)> {
        let (mut named, mut others) = (Vec::new(), None);
        for schedule in self.db().schedules_after(None).filter(|schedule| !schedule.paused) {
            let (name, ticks) =
                (schedule.name().as_str(), self.schedules.ticks_since_success(&self.engine, now, schedule));
            if named.len() < SCHEDULES_MAX && name != OTHER {
                named.push((Some(name.to_owned()), ticks));
            } else {
                others = others.max(Some(ticks));
            }
        }
        named.extend(others.map(|most| (None, most)));
        named
    }

    /// Returns the counts to add to the metrics once the newest changes have committed, or `None` if there are none.
    pub(crate) fn take_counted(&mut self) -> Option<Counted> {
        let (tally, start_delays) = self.engine.take_tally();
        self.notices.count_attempts(&tally);
        self.throughput.add(self.db().wall_ms(), &tally);
        (!tally.is_empty() || !start_delays.is_empty()).then_some(Counted { tally, start_delays })
    }
}
