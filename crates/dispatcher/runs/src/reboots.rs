//! Steps that wait for their node to return from a reboot. The engine blocks such a step when its command has exited.

use std::time::Duration;

use proto::NodeId;
use proto::hint::Hint;
use proto::task::TaskState;
use task_engine::{Engine, Explanation, Now, span};
use task_store::Task;

/// Returns the node that a step waits for, and the remaining time. Returns `None` for other tasks.
fn awaited(now: Now, task: &Task) -> Option<(&NodeId, Duration)> {
    let timeout_ms = task.step_of()?.reboot_timeout_ms.filter(|_| task.state() == TaskState::Blocked)?;
    let attempt = task.attempts.last()?;
    let left_ms = timeout_ms.saturating_sub(now.wall_ms.saturating_sub(attempt.assigned_ms));
    Some((&attempt.node, Duration::from_millis(left_ms)))
}

/// Returns the final state and the note of a step whose node has returned, or whose time has passed.
pub(crate) fn outcome(engine: &Engine, now: Now, task: &Task) -> Option<(TaskState, String)> {
    let (of, (node, left)) = (task.step_of()?, awaited(now, task)?);
    let boots = of.boot.zip(engine.fleet().get(node).and_then(|runner| runner.capacity.boot));
    let has_rebooted = boots.is_some_and(|(before, current)| before != current.id);
    let problem = match engine.node_problem(now, node, &[], true) {
        None if has_rebooted => return Some((TaskState::Succeeded, format!("node {node} has rebooted"))),
        None => "has not rebooted",
        Some((problem, _)) => problem,
    };
    let timeout = span(Duration::from_millis(of.reboot_timeout_ms?));
    left.is_zero()
        .then(|| (TaskState::TimedOut, format!("node {node} {problem} {timeout} after the command started")))
}

/// Explains that a step waits for a reboot. Returns `None` for other tasks.
pub fn why_reboot(now: Now, task: &Task) -> Option<Explanation> {
    let (node, left) = awaited(now, task)?;
    let reason = format!("waiting up to {} for node {node} to reboot and become ready", span(left));
    Some(Explanation::new(reason, Hint::ClusterStatus))
}
