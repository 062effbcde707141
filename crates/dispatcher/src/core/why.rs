//! Explanations of tasks' states. Each has a reason, and where possible the command that would change it.

use std::time::Duration;

use clock::Instant;
use proto::NodeId;
use proto::api::Why;
use proto::runner::NodeFault;
use proto::task::{Condition, TaskSpec, TaskState};
use task_store::Task;
use text::seconds;

use super::Core;
use super::operations::{names, words};
use super::unplaceable::why_unable;
use crate::attempt::{Open, Sent, attempt_id};
use crate::effect::Now;
use crate::fleet::Runner;
use crate::outcome::{last_end, leftovers_clause, why_ended};
use crate::queue::Need;

/// Upper bound on the number of tasks ahead in the queue that an explanation counts.
const AHEAD_MAX: usize = 10_000;

/// Upper bound on the number of failed tasks that an explanation follows back to the one that failed first.
const CAUSES_MAX: usize = 1_000;

pub(super) type Reason = (String, Option<String>);

impl Core {
    /// Explains why a task is in its present state. `suspended` is true if this node cannot be sure at the moment that it is the
    /// leader.
    pub(crate) fn why(&self, now: Now, task: &Task, suspended: bool) -> Why {
        let (mut reason, mut remedy) = match task.state {
            TaskState::Scheduled => self.why_scheduled(now, task),
            TaskState::Blocked => self.why_blocked(task),
            TaskState::Queued | TaskState::Running | TaskState::Cancelling if task.run.is_some() => {
                self.why_run(now, task, suspended)
            }
            TaskState::Queued | TaskState::Retrying
                if let Some(reason) = self.why_kind_paused(now, &task.spec.kind) =>
            {
                reason
            }
            TaskState::Queued | TaskState::Retrying => match self.waiting.delayed_until(task.id()) {
                Some(until) => self.why_delayed(now, task, until),
                None if suspended => (
                    "the leader has lost contact with the coordination service and will not start \
                     tasks until it reconnects"
                        .to_owned(),
                    Some("taskd cluster status".to_owned()),
                ),
                None => self
                    .why_pinned(now, task)
                    .unwrap_or_else(|| self.why_unassigned(now, &task.spec, Some(task))),
            },
            TaskState::Running | TaskState::Cancelling => self.why_open(now, task),
            _ => self.why_final(task),
        };
        reason.push_str(&leftovers_clause(task));
        reason.push_str(&self.origin_words(task));
        reason.push_str(&self.hook_words(task));
        let cause = self.failed_first(task).filter(|_| task.state.is_final()).map(|cause| cause.id());
        let dependents = self.cancelled_dependents(task) as u64;
        if dependents > 0 && cause.is_none() {
            let tasks = if dependents == 1 { "task was" } else { "tasks were" };
            reason.push_str(&format!("; {dependents} dependent {tasks} cancelled as a result"));
            if task.state.is_final() || remedy.is_none() {
                remedy = Some(format!("taskd task retry --with-dependents {}", task.id()));
            }
        }
        if task.can_be_retried() && cause.is_none() && self.unmet_dependency(task).is_some() {
            // A retry would be rejected.
            remedy = None;
        }
        let cancelled_dependents = (dependents > 0).then_some(dependents);
        Why { id: task.id(), state: task.state, reason, remedy, cause, cancelled_dependents }
    }

    fn why_delayed(&self, now: Now, task: &Task, until: Instant) -> Reason {
        let end = last_end(task);
        let after = if task.failed > 0 { format!(" ({} failed so far)", task.failed) } else { String::new() };
        let left = seconds(until.since(now.at));
        (
            format!("waiting at least {left} before the next attempt; last result: {end}{after}"),
            Some(format!("taskd task cancel {} && taskd task retry {}", task.id(), task.id())),
        )
    }

    fn why_scheduled(&self, now: Now, task: &Task) -> Reason {
        let left = self.waiting.delayed_until(task.id()).map_or(Duration::ZERO, |until| until.since(now.at));
        let debounced = match task.spec.rules().keys.as_ref().and_then(|keys| keys.debounce_ms) {
            _ if !task.has_not_run() && task.is_for_worker() => "; its handler has snoozed it",
            Some(_) => "; it is debounced, so another submission with its unique key may restart the delay",
            None => "",
        };
        (
            format!("the task will start in {} at the earliest{debounced}", seconds(left)),
            Some(format!("taskd task cancel {0} && taskd task retry {0}", task.id())),
        )
    }

    fn why_blocked(&self, task: &Task) -> Reason {
        let Some(first) = task.waits_for.first() else {
            return ("the task's dependencies have just finished".to_owned(), None);
        };
        let state = self.db.get(first.task).map_or("purged", |task| task.state.as_str());
        let more = match task.waits_for.len() - 1 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        (
            format!("waiting until task {} {} (currently {state}){more}", first.task, first.on),
            Some(format!("taskd task why {}", first.task)),
        )
    }

    pub(super) fn why_limited(&self, key: &str, max: u32) -> Reason {
        let mut holders = self.waiting.holders(key);
        let count = holders.len();
        let Some(attempt) = holders.next() else {
            return ("the task is about to be assigned".to_owned(), None);
        };
        let by = self.describe_holder(attempt);
        let reason = if max == 1 {
            format!("lock {key:?} is held by {by}")
        } else {
            format!("limit {key:?} has been reached: {count} tasks are running (limit {max}), including {by}")
        };
        (reason, Some(format!("taskd task why {}", attempt.task)))
    }

    /// Explains why a task with this specification gets no node. `task` is the queued task, if there is one.
    pub(super) fn why_unassigned(&self, now: Now, spec: &TaskSpec, task: Option<&Task>) -> Reason {
        let need = Need::of(spec);
        if let Some(said) = self.db.settings().paused() {
            return (
                format!("the cluster was paused {}; no new tasks start", words(now, said)),
                Some("taskd cluster resume".to_owned()),
            );
        }
        if need.worker.is_some() {
            return self.why_no_worker(now, &need, task);
        }
        let present: Vec<_> = self.fleet.iter().filter(|(_, runner)| runner.member.is_some()).collect();
        if present.is_empty() {
            return (
                "the cluster has no members".to_owned(),
                Some("taskd serve --config FILE (on a node)".to_owned()),
            );
        }
        let heard: Vec<_> = present.iter().filter(|(_, runner)| runner.answered.is_some()).collect();
        if heard.is_empty() {
            return (
                format!(
                    "the leader has not yet received a heartbeat from any of the {} nodes",
                    present.len()
                ),
                Some("taskd cluster status".to_owned()),
            );
        }
        if !heard.iter().any(|(_, runner)| runner.capacity.kinds.contains(&need.kind)) {
            return (
                format!("no node runs tasks of kind {:?}", need.kind),
                Some(format!(
                    "start a node that runs this kind, or enable {:?} in a node configuration file and \
                     restart that node",
                    need.kind
                )),
            );
        }
        let able = |ability: &String| heard.iter().any(|(_, runner)| runner.lacks(ability).is_none());
        if let Some(ability) = need.abilities.iter().find(|ability| !able(ability)) {
            return (
                why_unable(ability, heard.iter().map(|(node, runner)| (*node, *runner))),
                Some(format!("start a node that supports {ability}, or submit the task without it")),
            );
        }
        if !heard.iter().any(|(_, runner)| runner.suits(&need)) {
            return why_unsuited(&need, heard.iter().map(|(_, runner)| *runner));
        }
        let suiting: Vec<_> = heard.iter().filter(|(_, runner)| runner.suits(&need)).collect();
        let drained: Vec<_> =
            suiting.iter().filter(|(_, runner)| runner.drained()).map(|(node, _)| *node).collect();
        let takes =
            |runner: &Runner| !runner.capacity.draining && !runner.drained() && runner.fault().is_none();
        let taking = suiting.iter().filter(|(_, runner)| takes(runner));
        let slots: u32 = taking.clone().map(|(_, runner)| runner.capacity.slots).sum();
        if taking.count() == 0 {
            let unfit = suiting.iter().find_map(|(node, runner)| Some((*node, runner.fault()?)));
            return match (unfit, drained.first()) {
                (Some((node, fault)), _) => why_unfit(node, fault, suiting.len()),
                (None, Some(node)) => self.why_drained(now, node, drained.len()),
                (None, None) => ("all eligible nodes are shutting down".to_owned(), None),
            };
        }
        if slots == 0 {
            return ("the eligible nodes have no slots".to_owned(), None);
        }
        let Some(task) = task else { return ("no eligible node is accepting tasks".to_owned(), None) };
        if let Some(reason) = self.why_held(now, &need, task) {
            return reason;
        }
        let taking = || suiting.iter().filter(|(_, runner)| takes(runner)).map(|(_, runner)| runner.free());
        let slots = if taking().all(|free| free == 0) {
            format!("all {slots} slots on eligible nodes are busy")
        } else if taking().all(|free| free < need.slots) {
            let most = taking().max().unwrap_or(0);
            format!(
                "the task needs {} slots on one node, but no eligible node has more than {most} free",
                need.slots
            )
        } else {
            "the task is about to be assigned".to_owned()
        };
        let drained = match drained.as_slice() {
            [] => String::new(),
            nodes => format!("; drained nodes (see taskd node list): {}", names(nodes.iter().copied())),
        };
        (
            format!("{slots}; {}{drained}", self.tasks_ahead(task)),
            Some("submit the task with a higher --priority, or add nodes or slots".to_owned()),
        )
    }

    /// Explains why a queued task cannot start even with a free slot. `None` if it can.
    pub(super) fn why_held(&self, now: Now, need: &Need, task: &Task) -> Option<Reason> {
        if let Some(reason) = self.why_quota(need).or_else(|| self.why_no_space(task)) {
            return Some(reason);
        }
        if let Some(limit) = self.exhausted(&task.spec.rules().limits) {
            return Some(self.why_limited(&limit.key, limit.max));
        }
        if let Some(reason) = self.why_not_unique(task).or_else(|| self.why_rate_limited(now, task)) {
            return Some(reason);
        }
        let other = self.waiting.holders(&self.overlap_lock(task)?.key).next()?;
        Some((
            format!("the task's schedule forbids overlapping runs, and task {} is running", other.task),
            Some(format!("taskd task why {}", other.task)),
        ))
    }

    /// Describes the position of a task in the queue.
    pub(super) fn tasks_ahead(&self, task: &Task) -> String {
        let ahead = self.queue.ahead(self.place(task), AHEAD_MAX);
        let many = if ahead >= AHEAD_MAX { "more than " } else { "" };
        let turns = match task.spec.rules().keys.as_ref().and_then(|keys| keys.fair.as_ref()) {
            Some(key) => {
                let own = self.queue.ahead_in_flow(self.place(task), AHEAD_MAX);
                format!(" ({own} with the same fairness key {key:?}, which takes turns with other keys)")
            }
            None => String::new(),
        };
        format!("tasks ahead in the queue: {many}{ahead}{turns}")
    }

    /// Explains that all `count` nodes that could run the task are drained, and names `node` as an example.
    fn why_drained(&self, now: Now, node: &NodeId, count: usize) -> Reason {
        let drain = self.db.settings().drain(node).map(|drain| words(now, &drain.said)).unwrap_or_default();
        let others = match count {
            0 | 1 => String::new(),
            2 => "; the other eligible node is also drained".to_owned(),
            _ => format!("; the {} other eligible nodes are also drained", count - 1),
        };
        let only = if count > 1 { "" } else { ", the only eligible node," };
        (format!("{node}{only} was drained {drain}{others}"), Some(format!("taskd node undrain {node}")))
    }

    /// Explains that the quota for tasks of this kind is used up. Returns none if it is not.
    fn why_quota(&self, need: &Need) -> Option<Reason> {
        let kind = &need.kind;
        let (running, quota) = self.fleet.of_kind(kind)?;
        if let Some(max) = quota.running.filter(|max| running >= *max) {
            return Some((
                format!("quota reached: {running} tasks of kind {kind:?} are running (limit {max})"),
                Some(format!("taskd quota set {kind} --running N")),
            ));
        }
        let max = quota.per_node.filter(|_| self.fleet.kind_is_full_on_all(need))?;
        Some((
            format!("per-node quota reached: every eligible node is running {max} tasks of kind {kind:?}"),
            Some(format!("taskd quota set {kind} --per-node N")),
        ))
    }

    /// Explains why a finished task ended. If it never started because another task failed, the explanation names the task that
    /// failed first, because that is the one to retry.
    fn why_final(&self, task: &Task) -> Reason {
        let Some(cause) = self.failed_first(task) else { return why_ended(task) };
        let (mut reason, _) = why_ended(task);
        if !reason.contains(&cause.id().to_string()) {
            reason.push_str(&format!("; the root cause is task {}", cause.id()));
        }
        if let Some(name) = &cause.spec.name {
            reason.push_str(&format!(" ({name})"));
        }
        let (why, _) = why_ended(cause);
        reason.push_str(&format!(": {why}"));
        (reason, Some(format!("taskd task retry --with-dependents {}", cause.id())))
    }

    /// Returns the task that failed first and thereby kept `task` from starting, possibly through other tasks. None if there is
    /// no such task.
    pub(super) fn failed_first<'a>(&'a self, task: &'a Task) -> Option<&'a Task> {
        let mut cause = None;
        let mut next = Some(task);
        for _ in 0..CAUSES_MAX {
            let Some(task) = next.filter(|task| task.was_cancelled_by_dependency()) else { break };
            let failed = |on: Condition, state: TaskState| {
                on == Condition::Success && state.is_final() && state != TaskState::Succeeded
            };
            let after = task.spec.rules().after.iter();
            next =
                after.filter_map(|it| self.db.get(it.task).filter(|task| failed(it.on, task.state))).next();
            cause = next.or(cause);
        }
        cause
    }

    fn why_open(&self, now: Now, task: &Task) -> Reason {
        let attempt = attempt_id(task.id(), task.attempt_count);
        let Some(open) = self.attempts.get(attempt) else {
            return ("the attempt has just finished".to_owned(), None);
        };
        if open.is_on_worker {
            return self.why_on_worker(now, task, open);
        }
        let number = attempt.number;
        let node = &open.node;
        let cancelling = task.state == TaskState::Cancelling;
        let runner = self.fleet.get(node);
        let there = runner.is_some_and(|runner| {
            runner.incarnation == Some(open.incarnation)
                && runner.answered.is_some_and(|at| now.at.since(at) <= self.fleet.fresh)
        });
        if let Some(left) = &open.left {
            return self.why_left(now, task, open, left, there);
        }
        if !there && open.sent != Sent::Unsent {
            return self.why_lost(now, task, open);
        }
        if cancelling {
            let since = task.attempt(number).map_or(0, |kept| now.wall_ms.saturating_sub(kept.assigned_ms));
            let since = seconds(Duration::from_millis(since));
            return (
                format!(
                    "cancellation requested; waiting for node {node} to confirm that attempt {number} \
                     (assigned {since} ago) has terminated"
                ),
                None,
            );
        }
        let stop = Some(format!("taskd task cancel {}", task.id()));
        match open.sent {
            Sent::Unsent | Sent::InFlight => (format!("attempt {number} is being sent to node {node}"), stop),
            Sent::Unsure => (format!("checking whether node {node} received attempt {number}"), stop),
            Sent::Accepted => match self.drain_of(now, open) {
                Some((words, remedy)) => {
                    (format!("attempt {number} is running on node {node}{words}"), Some(remedy))
                }
                None => (format!("attempt {number} is running on node {node}"), stop),
            },
        }
    }

    /// Explains that the attempt has processes that its node has no permission to end. `there` is true if the node answers.
    fn why_left(&self, now: Now, task: &Task, open: &Open, left: &str, there: bool) -> Reason {
        let (node, number) = (&open.node, task.attempt_count);
        let why = format!(
            "taskd on node {node} is not permitted to terminate all processes of attempt {number}: \
             {left}. The attempt counts as running until they exit"
        );
        let remedy = format!("kill the processes on {node} as root with kill -9");
        if there {
            return (why, Some(remedy));
        }
        if !self.is_over(now, open) {
            return (
                why,
                Some(format!("{remedy}; if the node is powered off, run taskd node release {node}")),
            );
        }
        let again = format!(
            "{remedy}, then start taskd on that node; if the node is powered off, run taskd node \
             release {node}; to abandon only this task, run taskd task cancel {}",
            task.id()
        );
        let twice = if task.state == TaskState::Cancelling { "" } else { " twice" };
        (format!("{why}; the node is no longer responding"), Some(again + twice))
    }
}

/// Explains that all `count` nodes that could run the task have faults, and describes that of `node`.
fn why_unfit(node: &NodeId, fault: &NodeFault, count: usize) -> Reason {
    let others = if count > 1 {
        format!("; none of the {count} eligible nodes is accepting tasks")
    } else {
        String::new()
    };
    (
        format!("waiting for a healthy node: {node} {}{others}", fault.words),
        Some(format!("on {node}: {}; the node will then accept tasks again automatically", fault.remedy)),
    )
}

/// Explains that there are nodes for this kind of task, but none with the labels, slots or user that the task requires.
fn why_unsuited<'a>(need: &Need, runners: impl Iterator<Item = &'a Runner>) -> Reason {
    let mut terms: Vec<_> = need.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    terms.extend(need.terms.iter().map(ToString::to_string));
    let of_kind: Vec<_> = runners.filter(|runner| runner.capacity.kinds.contains(&need.kind)).collect();
    let user = need.user.as_deref();
    if let Some(user) = user.filter(|user| !of_kind.iter().any(|runner| runner.allows_user(Some(user)))) {
        return (
            format!("no available node can run commands as user {user:?}"),
            Some(format!(
                "add {user:?} to exec.users on a node where taskd runs as root, or start a node that \
                 already allows this user"
            )),
        );
    }
    let most = of_kind.iter().map(|runner| runner.capacity.slots).max().unwrap_or(0);
    if most < need.slots {
        return (
            format!(
                "the task needs {} slots on one node, but no node that runs tasks of kind {:?} has \
                 more than {most}",
                need.slots, need.kind
            ),
            Some(
                "start a node with enough slots, raise node.slots on a node, or submit the task with \
                 fewer --slots"
                    .to_owned(),
            ),
        );
    }
    let slots = if need.slots > 1 { format!(" and has {} slots", need.slots) } else { String::new() };
    let terms = terms.join(", ");
    (
        format!("no node that runs tasks of kind {:?} matches {terms}{slots}", need.kind),
        Some(match need.labels.iter().find(|(key, _)| key.as_str() == proto::placing::NODE_LABEL) {
            Some((_, node)) => format!(
                "start taskd on {node} and check its labels; if the node was renamed, use the new \
                 name from taskd node list"
            ),
            None => format!(
                "start or label a node that matches {terms}; see taskd node list for the current labels"
            ),
        }),
    )
}
