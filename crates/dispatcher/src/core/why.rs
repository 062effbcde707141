//! Explanations of tasks' states. Each has a reason, and where possible the command that would change it.

use std::time::Duration;

use attempts::{Open, Sent, attempt_id};
use clock::Instant;
use proto::TaskId;
use proto::api::Why;
use proto::hint::Hint;
use proto::schedule::Origin;
use proto::task::TaskState;
use task_engine::{Explanation, Now, attribution, failed_task_of, last_end, leftovers_clause, why_finished};
use task_store::{Task, hook_key, hook_of, hook_task};
use text::span;

use super::Core;

impl Core {
    /// Explains why a task is in its current state. `suspended` is true if this node currently does not hold the leader's lease.
    pub(crate) fn why(&self, now: Now, task: &Task, suspended: bool) -> Why {
        let Explanation { mut reason, mut hint } = match task.state() {
            TaskState::Scheduled => self.why_scheduled(now, task),
            TaskState::Blocked => runs::why_gate(now, task)
                .or_else(|| runs::why_reboot(now, task))
                .unwrap_or_else(|| self.why_blocked(task)),
            TaskState::Queued
                if task.spec.rules().workflow
                    && let Some(reason) = self.why_kind_paused(now, &task.spec.kind) =>
            {
                reason
            }
            TaskState::Queued | TaskState::Running | TaskState::Cancelling if task.run.is_some() => {
                self.runs.why_run(&self.engine, now, task, |step| self.why(now, step, suspended).reason)
            }
            TaskState::Queued | TaskState::Retrying
                if let Some(reason) = self.why_kind_paused(now, &task.spec.kind) =>
            {
                reason
            }
            TaskState::Queued | TaskState::Retrying => match self.engine.waiting().delayed_until(task.id()) {
                Some(until) => self.why_delayed(now, task, until),
                None if suspended => Explanation::new(
                    "the leader has lost contact with the coordination service and will not start \
                     tasks until it reconnects",
                    Hint::ClusterStatus,
                ),
                None => self
                    .why_pinned(now, task)
                    .unwrap_or_else(|| self.engine.why_unassigned(now, &task.spec, Some(task))),
            },
            TaskState::Running | TaskState::Cancelling => self.why_open(now, task),
            _ => Explanation::without_hint(self.why_final(task)),
        };
        reason.push_str(&leftovers_clause(task));
        reason.push_str(&self.origin_clause(task));
        reason.push_str(&self.hook_clause(task));
        let cause = self.db().root_cause(task).filter(|_| task.state().is_final()).map(|cause| cause.id());
        let dependents = self.engine.cancelled_dependents(task) as u64;
        if dependents > 0 && cause.is_none() {
            let tasks = if dependents == 1 { "task was" } else { "tasks were" };
            reason.push_str(&format!("; {dependents} dependent {tasks} cancelled as a result"));
        }
        let repaired_by = self.repaired_by(task);
        let needs_retry = repaired_by.is_none() || dependents > 0;
        // A task that is being cancelled would cancel its dependents again.
        if hint.is_none() && task.state() != TaskState::Cancelling && needs_retry {
            hint = self.retry_hint(task, dependents > 0);
        }
        if hint.is_none() && task.state() == TaskState::Running && task.run.is_none() {
            hint = Some(if task.runs_handler() { Hint::FollowLog(task.id()) } else { Hint::Show(task.id()) });
        }
        let advice = hint.map(|hint| hint.to_string());
        let cancelled_dependents = (dependents > 0).then_some(dependents);
        let mut outdated = self.outdated(task);
        if let Some(id) = repaired_by {
            let text = outdated.as_mut().map_or(&mut reason, |outdated| &mut outdated.reason);
            text.push_str(&format!("; run {id} has already repeated this run successfully"));
        } else if let Some(outdated) = &mut outdated {
            self.offer_resume(task, outdated);
        }
        Why {
            id: task.id(),
            state: task.state(),
            reason,
            remedy: advice,
            cause,
            cancelled_dependents,
            outdated,
            repaired_by,
        }
    }

    fn why_delayed(&self, now: Now, task: &Task, until: Instant) -> Explanation {
        let end = last_end(task);
        let after = if task.failed > 0 { format!(" ({} failed so far)", task.failed) } else { String::new() };
        let left = span(until.since(now.at));
        Explanation {
            reason: format!("waiting at least {left} before the next attempt; last result: {end}{after}"),
            // A queued task has a delay only because a worker has declined it, and would do so again.
            hint: (task.state() == TaskState::Retrying).then_some(Hint::RunNow(task.id())),
        }
    }

    fn why_scheduled(&self, now: Now, task: &Task) -> Explanation {
        let left = self
            .engine
            .waiting()
            .delayed_until(task.id())
            .map_or(Duration::ZERO, |until| until.since(now.at));
        if let Some((polling, deadline_ms)) = task.polling().zip(task.poll_deadline_ms()) {
            let timeout = span(Duration::from_millis(deadline_ms.saturating_sub(now.wall_ms)));
            let reason = format!(
                "polling: the condition is not met yet (exit {}); the next check is in {}, and the poll \
                 timeout expires in {timeout}",
                polling.exit_code,
                span(left)
            );
            return Explanation::new(reason, Hint::RunNow(task.id()));
        }
        let debounced = match task.spec.rules().keys.as_ref().and_then(|keys| keys.debounce_ms) {
            _ if !task.has_not_run() && task.is_for_worker() => "; its handler has snoozed it",
            Some(_) => "; it is debounced, so another submission with its unique key may restart the delay",
            None => "",
        };
        Explanation::new(
            format!("the task will start in {} at the earliest{debounced}", span(left)),
            Hint::RunNow(task.id()),
        )
    }

    fn why_blocked(&self, task: &Task) -> Explanation {
        let Some(first) = task.waits_for.first() else {
            return Explanation::without_hint("the task's dependencies have just finished");
        };
        let state = self.db().get(first.task).map_or("purged", |task| task.state().as_str());
        let more = match task.waits_for.len() - 1 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        Explanation::new(
            format!("waiting until task {} {} (currently {state}){more}", first.task, first.on),
            Hint::Explain(first.task),
        )
    }

    /// Returns the reason for a task's final state. If the task never started because another task failed, it names the root cause.
    fn why_final(&self, task: &Task) -> String {
        let mut reason = why_finished(task);
        let Some(cause) = self.db().root_cause(task) else { return reason };
        if !reason.contains(&cause.id().to_string()) {
            reason.push_str(&format!("; the root cause is task {}", cause.id()));
        }
        if let Some(name) = &cause.spec.name {
            reason.push_str(&format!(" ({name})"));
        }
        format!("{reason}: {}", why_finished(cause))
    }

    fn why_open(&self, now: Now, task: &Task) -> Explanation {
        let attempt = attempt_id(task.id(), task.attempt_count);
        let Some(open) = self.engine.attempts().get(attempt) else {
            return Explanation::without_hint("the attempt has just finished");
        };
        if open.is_on_worker {
            return self.why_on_worker(now, task, open);
        }
        let number = attempt.number;
        let node = &open.node;
        let cancelling = task.state() == TaskState::Cancelling;
        let runner = self.engine.fleet().get(node);
        let there = runner.is_some_and(|runner| {
            runner.incarnation == Some(open.incarnation)
                && runner.acknowledged.is_some_and(|at| now.at.since(at) <= self.engine.fleet().fresh)
        });
        if let Some(left) = &open.left {
            return self.why_left(now, task, open, left, there);
        }
        if !there && open.sent != Sent::Unsent {
            return self.why_lost(now, task, open);
        }
        if cancelling {
            let since = task.attempt(number).map_or(0, |kept| now.wall_ms.saturating_sub(kept.assigned_ms));
            let since = span(Duration::from_millis(since));
            return Explanation::without_hint(format!(
                "cancellation requested; waiting for node {node} to confirm that attempt {number} \
                 (assigned {since} ago) has terminated"
            ));
        }
        let reason = match open.sent {
            Sent::Unsent | Sent::InFlight => format!("attempt {number} is being sent to node {node}"),
            Sent::Unsure => format!("checking whether node {node} received attempt {number}"),
            Sent::Accepted => format!("attempt {number} is running on node {node}"),
        };
        match self.why_drained(now, open).filter(|_| open.sent == Sent::Accepted && !task.ignores_drain()) {
            Some(drain) => Explanation { reason: format!("{reason}; {}", drain.reason), hint: drain.hint },
            None => Explanation::without_hint(reason),
        }
    }

    /// Explains that the attempt has processes that its node has no permission to terminate. `there` is true if the node responds.
    fn why_left(&self, now: Now, task: &Task, open: &Open, left: &str, there: bool) -> Explanation {
        let (node, number) = (&open.node, task.attempt_count);
        let why = format!(
            "taskd on node {node} is not permitted to terminate all processes of attempt {number}: \
             {left}. The attempt counts as running until they exit"
        );
        if there {
            return Explanation::new(why, Hint::KillProcesses(node.clone()));
        }
        let silence =
            if self.engine.fences().is_over(now, open) { "; the node is no longer responding" } else { "" };
        Explanation::new(why + silence, Hint::KillProcessesOrRelease(node.clone()))
    }

    /// Explains the effect of a drain on an attempt. Returns `None` if the node is not drained.
    fn why_drained(&self, now: Now, open: &Open) -> Option<Explanation> {
        let drain = self.db().settings().drain(&open.node)?;
        let node = &open.node;
        let (then, hint) = match drain.deadline_ms {
            _ if open.evicted && open.sent != Sent::Unsent => {
                ("the attempt is being terminated and will be rescheduled".to_owned(), None)
            }
            None => ("the attempt may run to completion".to_owned(), None),
            Some(ms) => {
                let left = span(Duration::from_millis(ms.saturating_sub(now.wall_ms)));
                let then = format!("the attempt will be terminated and rescheduled in {left}");
                (then, Some(Hint::Undrain(node.clone())))
            }
        };
        let reason = format!("{node} was drained {}: {then}", attribution(now, &drain.said));
        Some(Explanation { reason, hint })
    }

    /// Explains that a task waits for its unavailable node.
    fn why_pinned(&self, now: Now, task: &Task) -> Option<Explanation> {
        let (reason, _) = self.engine.unavailability(now, task)?;
        Some(Explanation::new(
            format!("{reason}; the task will fail unless that changes soon"),
            Hint::ListNodes,
        ))
    }

    /// Explains that a kind is paused. Returns `None` if it is not.
    fn why_kind_paused(&self, now: Now, kind: &str) -> Option<Explanation> {
        let annotation = self.db().settings().kind_pause(kind)?;
        let details =
            if annotation.at_ms == 0 { String::new() } else { format!(" {}", attribution(now, &annotation)) };
        Some(Explanation::new(
            format!("the kind {kind:?} was paused{details}"),
            Hint::ResumeKind(kind.to_owned()),
        ))
    }

    /// Returns a trailing clause that names the schedule and the tick that created a task, or an empty string if there are none.
    fn origin_clause(&self, task: &Task) -> String {
        let Some(origin) = task.spec.origin.as_deref() else { return String::new() };
        let Origin { schedule: name, tick_ms, triggered, backfill, .. } = origin;
        let tick = cron::rfc3339(*tick_ms);
        if task.is_repetition() {
            return format!("; repetition of schedule {name} for {tick}");
        }
        if *backfill {
            return format!("; backfill of schedule {name} for {tick}");
        }
        if *triggered {
            return format!("; schedule {name} was triggered at {tick}");
        }
        let skipped = self.db().schedule(name).map(|schedule| schedule.progress);
        let skipped = skipped.filter(|it| it.last_task == Some(task.id()) && it.skipped_for_it > 0);
        let skipped = skipped.map_or_else(String::new, |progress| {
            format!(
                "; the next {} runs were skipped because this run had not finished",
                progress.skipped_for_it
            )
        });
        format!("; created by schedule {name} for the run due at {tick}{skipped}")
    }

    /// Returns a trailing clause that names the task's hook or callback, or the failed task for which it is one. The string is
    /// empty if neither applies.
    fn hook_clause(&self, task: &Task) -> String {
        if let Some(failed) = hook_of(task) {
            return format!("; this task is the on-failure hook of task {failed}");
        }
        if let Some(failed) = failed_task_of(self.engine.db(), task) {
            return format!("; this task is the failure callback of task {}", failed.id());
        }
        let hook = task.state().is_failure().then(|| hook_task(&hook_key(task)));
        let callback = task.spec.rules().on_failure_kind.as_ref().map(|_| task.callback_id());
        let describe = |(what, id): (&str, Option<TaskId>)| {
            self.db().get(id?).map(|it| format!("; {what}: task {} ({})", it.id(), it.state()))
        };
        [("on-failure hook", hook), ("failure callback", callback)].into_iter().filter_map(describe).collect()
    }
}
