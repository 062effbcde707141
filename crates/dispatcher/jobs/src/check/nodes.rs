//! Validation of the keys that place a whole run: its workspace, its order of nodes and its locks.

use std::borrow::Cow;
use std::collections::BTreeMap;

use proto::job::{Job, Param};
use proto::level::Feature;
use proto::placement::NODE_LABEL;
use proto::task::Limit;

use super::{EXEC, Report, placeholders};
use crate::outline;
use crate::run::is_bound;
use crate::selectors::{self, NODE_PARAM};

/// The smallest limit on the size of a workspace, in bytes. A smaller number probably lacks its unit.
const WORKSPACE_BYTES_MIN: u64 = 1024 * 1024;

/// Upper bound on the steps of the nodes that are unfinished or have failed at any time. A run's record has an entry for each.
const NODE_STEPS_MAX: u64 = 5_000;

/// Upper bound on the `parallel` and the `max_failures` of a job.
pub const NODES_MAX: u32 = 50;

/// Returns a feature beyond [`Feature::Jobs`] that a job's own keys use. The keys of steps are not included.
pub fn required_feature(job: &Job) -> Option<Feature> {
    let keys = [
        (job.workspace_bytes.is_some(), Feature::Workspaces),
        (job.node_by_node, Feature::NodeByNode),
        (job.unavailable_nodes.is_some(), Feature::UnavailableNodes),
        (!job.locks.is_empty(), Feature::JobLocks),
        (selectors::are_used(job), Feature::SelectorPlaceholders),
    ];
    keys.into_iter().find_map(|(is_used, feature)| is_used.then_some(feature))
}

/// Returns the job with `{node}` as a further parameter, if it runs node by node.
pub(super) fn with_node_param(job: &Job) -> Cow<'_, Job> {
    let mut job = Cow::Borrowed(job);
    if job.node_by_node {
        let pattern = Some(".+".to_owned());
        job.to_mut().params.push(Param { name: NODE_PARAM.to_owned(), pattern, ..Param::default() });
    }
    job
}

/// Reports the keys of a job that contradict its steps or have no effect.
pub(super) fn check(job: &Job, report: &mut Report) {
    let bound = || job.steps.iter().filter(|step| is_bound(job, step));
    let has_all_nodes = job.steps.iter().any(|step| outline(step).all_nodes);
    report.step = None;
    report.add_all([
        (
            job.workspace_bytes.is_some_and(|bytes| bytes < WORKSPACE_BYTES_MIN),
            "workspace",
            "the size of a workspace must be at least 1MiB",
        ),
        (
            job.workspace_bytes.is_some() && !bound().any(|step| step.task.kind == EXEC),
            "workspace",
            "a workspace requires a command that does not run on all nodes",
        ),
        (
            job.node_by_node && !has_all_nodes && bound().next().is_none(),
            "node_by_node",
            "node_by_node requires a step that runs on a node",
        ),
        (
            job.node_by_node && job.params.iter().any(|param| param.name == NODE_PARAM),
            "node_by_node",
            "{node} is the current node in this job: rename the parameter node",
        ),
        (
            job.unavailable_nodes.is_some() && !job.node_by_node && !has_all_nodes,
            "unavailable_nodes",
            "unavailable_nodes requires node_by_node, or a step with all_nodes",
        ),
    ]);
    check_rolling(job, report);
    let locks = job.locks.iter().map(|key| Limit { key: key.clone(), max: 1 });
    let checked = selectors::check_limits(locks)
        .and_then(|()| job.locks.iter().try_for_each(|key| placeholders::check_run_lock(job, key)))
        .and_then(|()| selectors::check_locks(job, &BTreeMap::new(), &[]).map_err(|error| error.to_string()));
    if let Err(error) = checked {
        report.add("lock", error);
    }
    let mut labels = BTreeMap::new();
    for (id, step) in job.steps.iter().enumerate() {
        report.step = Some(id);
        let message = "every step of this job runs once for each node: remove all_nodes";
        report.add_all([(job.node_by_node && outline(step).all_nodes, "all_nodes", message)]);
        let is_literal = |value: &String| selectors::param_in(job, value).is_none();
        for (key, value) in step
            .task
            .labels
            .iter()
            .filter(|(key, value)| is_bound(job, step) && (*key == NODE_LABEL || is_literal(value)))
        {
            let (other, required) = *labels.entry(key).or_insert((&step.name, value));
            if required != value {
                report.add(
                    "label",
                    format!("this step shares its node with step {other}, which requires {key}={required}"),
                );
            }
        }
    }
}

fn check_rolling(job: &Job, report: &mut Report) {
    for (key, value, min) in [("parallel", job.parallel, 1), ("max_failures", job.max_failures, 0)] {
        match value {
            Some(_) if !job.node_by_node => {
                report.add(key, format!("a job with {key} requires node_by_node = true"))
            }
            Some(value) if !(min..=NODES_MAX).contains(&value) => {
                report.add(key, format!("{key} is out of range: expected {min} to {NODES_MAX}"));
            }
            _ => {}
        }
    }
    let nodes = u64::from(job.parallel.unwrap_or(1)) + u64::from(job.max_failures.unwrap_or(0));
    if nodes <= 2 * u64::from(NODES_MAX) && nodes * job.steps.len() as u64 > NODE_STEPS_MAX {
        let message = format!(
            "the sum of parallel and max_failures, times the number of steps, exceeds {NODE_STEPS_MAX}"
        );
        report.add("parallel", message);
    }
}
