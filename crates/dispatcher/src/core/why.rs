//! Explanations of tasks' states. Each has a reason, and where possible the command that would change it.

use std::time::Duration;

use clock::Instant;
use proto::api::Why;
use proto::runner::NodeFault;
use proto::status::FenceStatus;
use proto::task::{Condition, LostPolicy, TaskSpec, TaskState};
use proto::{AttemptId, NodeId};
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

type Reason = (String, Option<String>);

impl Core {
    /// Explains why a task is in its present state. `suspended` is true if this node cannot be sure at the moment that it is the
    /// leader.
    pub(crate) fn why(&self, now: Now, task: &Task, suspended: bool) -> Why {
        let (mut reason, mut remedy) = match task.state {
            TaskState::Scheduled => self.why_scheduled(now, task),
            TaskState::Blocked => self.why_blocked(task),
            TaskState::Queued | TaskState::Retrying => match self.waiting.delayed_until(task.id()) {
                Some(until) => self.why_delayed(now, task, until),
                None if suspended => (
                    "the leader has lost touch with the coordination service and starts nothing until it is back"
                        .to_owned(),
                    Some("taskd cluster status".to_owned()),
                ),
                None => self.why_unassigned(now, &task.spec, Some(task)),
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
            reason.push_str(&format!("; {dependents} dependent {tasks} cancelled because of it"));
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
            format!(
                "its last attempt ended with {end}{after}; the next one starts not before {left} from now"
            ),
            Some(format!("taskd task cancel {} && taskd task retry {}", task.id(), task.id())),
        )
    }

    fn why_scheduled(&self, now: Now, task: &Task) -> Reason {
        let left = self.waiting.delayed_until(task.id()).map_or(Duration::ZERO, |until| until.since(now.at));
        (
            format!("it is to start not before {} from now", seconds(left)),
            Some(format!("taskd task cancel {0} && taskd task retry {0}", task.id())),
        )
    }

    fn why_blocked(&self, task: &Task) -> Reason {
        let Some(first) = task.waits_for.first() else {
            return ("what it waited for has just ended".to_owned(), None);
        };
        let state = self.db.get(first.task).map_or("forgotten", |task| task.state.as_str());
        let more = match task.waits_for.len() - 1 {
            0 => String::new(),
            more => format!(", and for {more} more"),
        };
        (
            format!("it starts once task {} {}, which is {state}{more}", first.task, first.on),
            Some(format!("taskd task why {}", first.task)),
        )
    }

    fn why_limited(&self, key: &str, max: u32) -> Reason {
        let mut holders = self.waiting.holders(key);
        let count = holders.len();
        let holder = holders.next().and_then(|attempt| Some((attempt, self.attempts.get(attempt)?)));
        let Some((attempt, open)) = holder else { return ("it is about to be assigned".to_owned(), None) };
        let by = format!("task {} on node {}", attempt.task, open.node);
        let reason = if max == 1 {
            format!("{key:?} is locked by {by}")
        } else {
            format!(
                "{count} tasks run under {key:?}, which it may only while fewer than {max} do; one is {by}"
            )
        };
        (reason, Some(format!("taskd task why {}", attempt.task)))
    }

    /// Explains why a task with this specification gets no node. `task` is the queued task, if there is one.
    pub(super) fn why_unassigned(&self, now: Now, spec: &TaskSpec, task: Option<&Task>) -> Reason {
        let need = Need::of(spec);
        if let Some(said) = self.db.settings().paused() {
            return (
                format!("the cluster is paused {}, and nothing new starts", words(now, said)),
                Some("taskd cluster resume".to_owned()),
            );
        }
        let present: Vec<_> = self.fleet.iter().filter(|(_, runner)| runner.member.is_some()).collect();
        if present.is_empty() {
            return (
                "no node is a member of the cluster".to_owned(),
                Some("taskd serve --config FILE (on a node)".to_owned()),
            );
        }
        let heard: Vec<_> = present.iter().filter(|(_, runner)| runner.answered.is_some()).collect();
        if heard.is_empty() {
            return (
                format!("none of the {} nodes has been heard of by this leader yet", present.len()),
                Some("taskd cluster status".to_owned()),
            );
        }
        if !heard.iter().any(|(_, runner)| runner.capacity.kinds.contains(&need.kind)) {
            return (
                format!("no node runs tasks of kind {:?}", need.kind),
                Some(format!("enable {:?} in a node's configuration and restart it", need.kind)),
            );
        }
        let able = |ability: &String| heard.iter().any(|(_, runner)| runner.lacks(ability).is_none());
        if let Some(ability) = need.abilities.iter().find(|ability| !able(ability)) {
            return (
                why_unable(ability, heard.iter().map(|(node, runner)| (*node, *runner))),
                Some(format!("bring the node back that could, or submit it without {ability}")),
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
                (None, None) => ("every node that could run it is being stopped".to_owned(), None),
            };
        }
        if slots == 0 {
            return ("the nodes that could run it have no slots".to_owned(), None);
        }
        let Some(task) = task else { return ("no node that could run it accepts work".to_owned(), None) };
        if let Some(reason) = self.why_quota(&need) {
            return reason;
        }
        if let Some(limit) = self.exhausted(&task.spec.rules().limits) {
            return self.why_limited(&limit.key, limit.max);
        }
        if let Some(other) = self.overlap_lock(task).and_then(|lock| self.waiting.holders(&lock.key).next()) {
            return (
                format!("its schedule forbids overlapping runs, and task {} is running", other.task),
                Some(format!("taskd task why {}", other.task)),
            );
        }
        let ahead = self.queue.ahead(self.place(task), AHEAD_MAX);
        let many = if ahead >= AHEAD_MAX { "more than " } else { "" };
        let taking = || suiting.iter().filter(|(_, runner)| takes(runner)).map(|(_, runner)| runner.free());
        let slots = if taking().all(|free| free == 0) {
            format!("all {slots} slots that could run it are busy")
        } else if taking().all(|free| free < need.slots) {
            let most = taking().max().unwrap_or(0);
            format!(
                "it takes {} slots of one node, and no node that could run it has more than {most} free",
                need.slots
            )
        } else {
            "it is about to be assigned".to_owned()
        };
        let drained = match drained.as_slice() {
            [] => String::new(),
            nodes => format!("; drained (taskd node list): {}", names(nodes.iter().copied())),
        };
        (
            format!("{slots}; {many}{ahead} tasks are ahead of it{drained}"),
            Some("submit it with a higher --priority, or add nodes or slots".to_owned()),
        )
    }

    /// Explains that all `count` nodes that could run the task are drained, and names `node` as an example.
    fn why_drained(&self, now: Now, node: &NodeId, count: usize) -> Reason {
        let drain = self.db.settings().drain(node).map(|drain| words(now, &drain.said)).unwrap_or_default();
        let others = match count {
            0 | 1 => String::new(),
            2 => ", and so is the other one that could run it".to_owned(),
            _ => format!(", and so are the {} others that could run it", count - 1),
        };
        let only = if count > 1 { "" } else { ", the only node that could run it," };
        (format!("{node}{only} is drained {drain}{others}"), Some(format!("taskd node undrain {node}")))
    }

    /// Explains that the quota for tasks of this kind is used up. Returns none if it is not.
    fn why_quota(&self, need: &Need) -> Option<Reason> {
        let kind = &need.kind;
        let (running, quota) = self.fleet.of_kind(kind)?;
        if let Some(max) = quota.running.filter(|max| running >= *max) {
            return Some((
                format!("{running} tasks of kind {kind:?} run, and its quota is {max}"),
                Some(format!("taskd quota set {kind} --running N")),
            ));
        }
        let max = quota.per_node.filter(|_| self.fleet.kind_is_full_on_all(need))?;
        Some((
            format!(
                "{max} tasks of kind {kind:?} run on each node that could run it, and that is its quota for a node"
            ),
            Some(format!("taskd quota set {kind} --per-node N")),
        ))
    }

    /// Explains why a finished task ended. If it never started because another task failed, the explanation names the task that
    /// failed first, because that is the one to retry.
    fn why_final(&self, task: &Task) -> Reason {
        let Some(cause) = self.failed_first(task) else { return why_ended(task) };
        let (mut reason, _) = why_ended(task);
        if !reason.contains(&cause.id().to_string()) {
            reason.push_str(&format!("; what failed first is task {}", cause.id()));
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
            return ("its attempt has just ended".to_owned(), None);
        };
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
                    "it is cancelled, and waits for node {node} to say that attempt {number}, assigned {since} ago, is gone"
                ),
                None,
            );
        }
        let stop = Some(format!("taskd task cancel {}", task.id()));
        match open.sent {
            Sent::Unsent | Sent::InFlight => (format!("attempt {number} is on its way to node {node}"), stop),
            Sent::Unsure => (format!("node {node} is asked whether attempt {number} has reached it"), stop),
            Sent::Accepted => match self.drain_of(now, open) {
                Some((words, remedy)) => {
                    (format!("attempt {number} runs on node {node}{words}"), Some(remedy))
                }
                None => (format!("attempt {number} runs on node {node}"), stop),
            },
        }
    }

    /// Returns the silent nodes whose attempts may still run, each with the time until the attempts are certainly over.
    pub(crate) fn fences(&self, now: Now) -> Vec<FenceStatus> {
        let mut fences = Vec::new();
        for (node, incarnation, attempts) in self.attempts.by_incarnation() {
            let heard = self.fleet.get(node).filter(|runner| runner.incarnation == Some(incarnation));
            let answered = heard.and_then(|runner| runner.answered);
            // At the start of a term no node has been heard yet, which does not mean silence.
            let silent = match answered {
                Some(at) => now.at.since(at) > self.fleet.fresh,
                None => self.fleet.knows_members(now.at),
            };
            let sent: Vec<_> = attempts
                .iter()
                .filter(|attempt| self.attempts.get(**attempt).is_some_and(|open| open.sent != Sent::Unsent))
                .collect();
            if !silent || sent.is_empty() {
                continue;
            }
            let runs_again = |attempt: &&&AttemptId| {
                self.db.get(attempt.task).is_some_and(|task| {
                    task.state == TaskState::Running && task.spec.on_lost != LostPolicy::Fail
                })
            };
            let over_in = self.attempts.over_at(node, incarnation).since(now.at);
            fences.push(FenceStatus {
                node: node.clone(),
                attempts: sent.len() as u64,
                run_again: sent.iter().filter(runs_again).count() as u64,
                over_in_ms: u64::try_from(over_in.as_millis()).unwrap_or(u64::MAX),
            });
        }
        fences
    }

    /// Explains that the attempt has processes that its node has no permission to end. `there` is true if the node answers.
    fn why_left(&self, now: Now, task: &Task, open: &Open, left: &str, there: bool) -> Reason {
        let (node, number) = (&open.node, task.attempt_count);
        let why = format!(
            "attempt {number} is to end, and taskd on node {node} may not end all of it: {left}. It counts as running \
             until they are gone"
        );
        let remedy = format!("end them on {node} as root, with kill -9");
        if there || !self.is_over(now.at, open) {
            return (why, Some(remedy));
        }
        let again = format!(
            "{remedy}, and start taskd there; if that node is powered off: taskd node release {node}; to give up only \
             this task: taskd task cancel {}",
            task.id()
        );
        let twice = if task.state == TaskState::Cancelling { "" } else { ", twice" };
        (format!("{why}; that node does not answer any more"), Some(again + twice))
    }

    fn why_lost(&self, now: Now, task: &Task, open: &Open) -> Reason {
        let left = seconds(self.attempts.over_at(&open.node, open.incarnation).since(now.at));
        let node = &open.node;
        let then = match (task.state, task.spec.on_lost) {
            (TaskState::Cancelling, _) => "it counts as cancelled",
            (_, LostPolicy::Fail) => "it ends as lost",
            _ => "it runs elsewhere",
        };
        let release = format!("if it is powered off: taskd node release {node}");
        (
            format!(
                "node {node}, which runs attempt {}, does not answer; unless it says that the attempt is gone, its right \
                 to run ends in {left}, and then {then}",
                task.attempt_count
            ),
            Some(if task.spec.rules().limits.is_empty() {
                format!(
                    "bring node {node} back, or submit with --on-lost requeue-now what may run twice; {release}"
                )
            } else {
                format!("bring node {node} back: its locks are free only when nothing of it runs; {release}")
            }),
        )
    }
}

/// Explains that all `count` nodes that could run the task have faults, and describes that of `node`.
fn why_unfit(node: &NodeId, fault: &NodeFault, count: usize) -> Reason {
    let others = if count > 1 {
        format!(", and none of the {count} that could run it takes tasks")
    } else {
        String::new()
    };
    (
        format!("it waits for a node that can run it: {node} {}{others}", fault.words),
        Some(format!("on {node}: {}; it takes tasks again by itself", fault.remedy)),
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
            format!("no node that is there runs commands as user {user:?}"),
            Some(format!(
                "name {user:?} in exec.users of a node on which taskd runs as root, or bring the node back that did"
            )),
        );
    }
    let most = of_kind.iter().map(|runner| runner.capacity.slots).max().unwrap_or(0);
    if most < need.slots {
        return (
            format!(
                "it takes {} slots of one node, and no node that runs tasks of kind {:?} has more than {most}",
                need.slots, need.kind
            ),
            Some("give a node more slots (node.slots), or submit it with fewer --slots".to_owned()),
        );
    }
    let slots = if need.slots > 1 { format!(" and has {} slots", need.slots) } else { String::new() };
    let terms = terms.join(", ");
    (
        format!("no node that runs tasks of kind {:?} carries {terms}{slots}", need.kind),
        Some(match need.labels.iter().find(|(key, _)| key.as_str() == proto::placing::NODE_LABEL) {
            Some((_, node)) => format!(
                "start taskd on {node} and check its labels; if it was renamed, use the new name from taskd node list"
            ),
            None => format!("give a node the labels {terms}; taskd node list shows those that there are"),
        }),
    )
}
