//! Space in the task log, limited by its budget, by a setting of ZooKeeper or by a keeper's disk.

use proto::status::{CoordinationKind, LogLimit, LogStatus};

use crate::finding::Finding;
use crate::input::StatusInput;
use crate::phrases::name;
use crate::suggestion::Suggestion;

/// The usage of the task log's space, in percent, from which the status reports a problem.
const BUDGET_ALARM: u64 = 80;

/// Reports that the task log is full or nearly full, so that new tasks are or will soon be rejected.
pub(crate) fn finding(input: &StatusInput) -> Option<Finding> {
    let log = input.log.as_ref()?;
    let (service, root) = (name(&input.service), &input.service.root);
    let raise_quota = format!(
        "raise {service}'s quota in zkCli.sh: show it with `listquota {root}` and set it with \
         `setquota -B BYTES -N NODES {root}`"
    );
    let stopped = |limit| {
        format!(
            "{limit}; running tasks continue, but no task is started or recorded until writes succeed \
             again"
        )
    };
    // A keeper has no quotas, but reports its disk space as one.
    let is_keeper = input.service.embedded
        || matches!(input.service.kind, Some(CoordinationKind::Keeper | CoordinationKind::EmbeddedKeeper));
    let free_up = if input.service.embedded {
        format!("free up disk space on the volume of {}'s node.data_dir", input.node)
    } else {
        format!("free up disk space on the volume of the keeper's data directory at {}", input.service.hosts)
    };
    let (of, raise) = match log.limit {
        Some(LogLimit::QuotaNodes) if is_keeper => {
            let problem = format!(
                "{service}'s disk is nearly full; new tasks are rejected, and accepted ones continue"
            );
            return Some(Finding::new(problem, free_up));
        }
        Some(LogLimit::Quota) if is_keeper => (
            format!("the space available on {service}'s disk"),
            format!("{free_up} and, if the log has reached tasks.log_bytes_budget, raise that too"),
        ),
        Some(limit @ LogLimit::RequestBytes) => {
            let raise = "raise jute.maxbuffer on every ZooKeeper server to at least its default of 1048575";
            return Some(Finding::new(stopped(limit), raise));
        }
        Some(limit @ LogLimit::QuotaExceeded) => return Some(Finding::new(stopped(limit), raise_quota)),
        Some(limit @ LogLimit::QuotaNodes) => {
            return Some(Finding::new(format!("{limit}; new tasks are rejected"), raise_quota));
        }
        Some(LogLimit::Quota) => (format!("the space available under {service}'s quota"), raise_quota),
        None => return of_budget(log),
    };
    usage(log, &of, &raise)
}

/// Reports that the tasks use most of `tasks.log_bytes_budget`.
pub(crate) fn of_budget(log: &LogStatus) -> Option<Finding> {
    usage(log, "its budget", "raise tasks.log_bytes_budget")
}

/// Reports that the tasks use most of the space that `of` names. `raise` is the hint for increasing it.
fn usage(log: &LogStatus, of: &str, raise: &str) -> Option<Finding> {
    let percent = proto::status::log_percent(log);
    if percent < BUDGET_ALARM {
        return None;
    }
    if let Some(key_bytes) = proto::status::dominant_key_bytes(log) {
        let keys = key_bytes.saturating_mul(100) / log.budget_bytes.max(1);
        return Some(Finding::new(
            format!(
                "the task log uses {percent}% of {of}, and idempotency keys of finished tasks alone \
                 use {keys}%; new tasks that do not fit are rejected"
            ),
            format!("lower tasks.idempotency_count or tasks.idempotency_retention, or {raise}"),
        ));
    }
    let next = if percent >= 100 {
        "new tasks are rejected for kinds with a large backlog"
    } else {
        "new tasks will be rejected at 100%"
    };
    Some(Finding::new(
        format!("the task log uses {percent}% of {of}; {next}"),
        Suggestion::typed("taskd task list --state queued,retrying", |list| {
            format!("wait for tasks to finish, cancel some ({list}), or {raise}")
        }),
    ))
}
