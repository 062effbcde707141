//! Runs the commands of a hint as the requests that the CLI sends for them. `tests/workers/test_hints.py` uses the real CLI.

use std::fmt::Debug;

use live_output::Tracker;
use proto::api::{ApiError, ListFilter};
use proto::gate::Signal;
use proto::job::{Resume, RunQuery};
use proto::operate::{OperateOrder, Quota};
use proto::task::TaskState;
use task_engine::{Now, Unmet};

use crate::core::Core;

/// The value that the operator chooses for `N`.
pub(super) const RAISED: u32 = 100_000;

/// Returns the commands in a hint, each without `taskd`.
pub(super) fn commands_in(hint: &str) -> Vec<&str> {
    let clauses = hint.split("; ").filter_map(|clause| {
        let embedded = || ["run taskd ", "see taskd "].into_iter().find_map(|lead| clause.split_once(lead));
        clause.strip_prefix("taskd ").or_else(|| embedded().map(|(_, command)| command))
    });
    clauses.collect()
}

/// Runs a command, and returns a dump of the response.
pub(super) fn execute(core: &mut Core, now: Now, command: &str) -> Result<String, ApiError> {
    let no_options = Resume::default();
    let no_limits = Quota::default();
    let set_quota = |kind: &str, quota| OperateOrder::SetQuota { kind: kind.to_owned(), quota };
    let signal = |name: &str, value: &str| Signal {
        name: name.to_owned(),
        value: value.to_owned(),
        ..Signal::default()
    };
    Ok(match command.split(' ').collect::<Vec<_>>()[..] {
        ["task", "run-now", id] => dump(core.engine.run_now(now, id)?),
        ["task", "retry", id] => dump(core.retry(now, id)?),
        ["task", "retry", "--with-dependents", id] => {
            dump(core.requeue(now, id, true, Unmet::Reject, None)?)
        }
        ["task", "retry", "--force", id] => {
            dump(core.resume_run(now, id, &Resume { force: true, ..no_options })?)
        }
        ["task", "retry", "--force", "--dry-run", id] => {
            dump(core.resume_run(now, id, &Resume { force: true, dry_run: true, ..no_options })?)
        }
        ["job", "resume", "--start-over", id] => {
            dump(core.resume_run(now, id, &Resume { start_over: true, ..no_options })?)
        }
        ["job", "resume", "--current-definition", id] => {
            dump(core.resume_run(now, id, &Resume { current_definition: true, ..no_options })?)
        }
        ["job", "resume", "--skip-cleanup", id] => {
            dump(core.resume_run(now, id, &Resume { skip_cleanup: true, ..no_options })?)
        }
        ["task", "signal", id, name] => dump(core.signal(now, id, &signal(name, "null"))?),
        ["task", "signal", id, name, "--value", "JSON"] => {
            dump(core.signal(now, id, &signal(name, "true"))?)
        }
        ["task", "retry", id, "--from", step] => {
            dump(core.resume_run(now, id, &Resume { from: vec![step.to_string()], ..no_options })?)
        }
        ["cluster", "resume"] => dump(core.operate(now, OperateOrder::Resume)?),
        ["kind", "resume", kind] => dump(core.pause_kind(now, kind, None)?),
        ["node", "undrain", node] => {
            dump(core.operate(now, OperateOrder::Undrain { node: node.parse().unwrap() })?)
        }
        ["node", "release", node] => dump(core.engine.release_node(now, &node.parse().unwrap())?),
        ["quota", "set", kind, "--running", "N"] => {
            dump(core.operate(now, set_quota(kind, Quota { running: Some(RAISED), ..no_limits }))?)
        }
        ["quota", "set", kind, "--per-node", "N"] => {
            dump(core.operate(now, set_quota(kind, Quota { per_node: Some(RAISED), ..no_limits }))?)
        }
        ["quota", "set", kind, "--bytes", "N"] => {
            dump(core.operate(now, set_quota(kind, Quota { bytes: Some(RAISED.into()), ..no_limits }))?)
        }

        ["task", "why", id] => core.why(now, core.db().find(id)?, false).reason,
        ["task", "show", id] => dump(core.db().find(id)?.view(true)),
        ["task", "logs", "-f", id] => dump(core.locate(now, &Tracker::new(now.at), id, 0)?),
        ["task", "list", "--kind", kind, "--state", "retrying", ref flags @ ..] => {
            dump(core.db().list(&ListFilter {
                kind: Some(kind.to_owned()),
                state: Some(TaskState::Retrying),
                without_steps: flags != ["--steps"],
                ..ListFilter::default()
            })?)
        }
        ["job", "status", id] => dump(core.run_view(id, &RunQuery::default())?),
        ["cluster", "status"] | ["node", "list"] => dump(core.operations(now).nodes),
        ["quota", "list"] => dump(core.operations(now).quotas),
        ["worker", "list"] => dump(core.workers(now, true)),
        _ => panic!("unknown command: taskd {command}"),
    })
}

fn dump(response: impl Debug) -> String {
    format!("{response:?}")
}
