//! Parameters that select nodes and locks: as the whole value of a label, or within the key of a lock or limit.

use std::collections::{BTreeMap, BTreeSet};

use proto::NodeId;
use proto::job::{Job, Param, ParamType};
use proto::placement::NODE_LABEL;
use proto::task::{Limit, TaskSpec};

use crate::params::items;
use crate::placeholder::{Placeholder, Source, embedded};

/// The name of the placeholder for the current node of a run that proceeds node by node.
pub(crate) const NODE_PARAM: &str = "node";

/// Maximum length of a label's value, in bytes.
const LABEL_BYTES_MAX: usize = 256;

/// The values of a run's parameters, by name.
type Params = BTreeMap<String, String>;

/// Returns the parameter whose placeholder is the whole text.
pub(crate) fn param_in<'a>(job: &'a Job, text: &str) -> Option<&'a Param> {
    let source = Placeholder::parse(text)?.source;
    job.params.iter().find(|param| source == Source::Param(&param.name))
}

/// Returns the values that a label selects, or `None` if its value is a literal.
pub(crate) fn label_values<'a>(job: &Job, params: &'a Params, text: &str) -> Option<Vec<&'a str>> {
    let param = param_in(job, text)?;
    let value = params.get(&param.name)?;
    Some(if param.value_type == ParamType::List { items(value).collect() } else { vec![value] })
}

/// Replaces the placeholders in the key of a lock or limit. `node` is the current node of a run that proceeds node by node.
fn fill_key(key: &str, params: &Params, node: Option<&NodeId>) -> String {
    let (mut filled, mut end) = (String::new(), 0);
    for (span, placeholder) in embedded(key) {
        let Source::Param(name) = placeholder.source else { continue };
        let node = node.filter(|_| name == NODE_PARAM).map(NodeId::as_str);
        if let Some(value) = node.or(params.get(name).map(String::as_str)) {
            filled.extend([&key[end..span.start], value]);
            end = span.end;
        }
    }
    filled + &key[end..]
}

/// Replaces the placeholders in the labels, locks and limits of a task. If the task `is_pinned` to a node that was selected with
/// these labels, it does not repeat a list of nodes.
pub(crate) fn fill(task: &mut TaskSpec, job: &Job, params: &Params, node: Option<&NodeId>, is_pinned: bool) {
    for (key, text) in std::mem::take(&mut task.labels) {
        if is_pinned && key == NODE_LABEL && param_in(job, &text).is_some() {
            continue;
        }
        match label_values(job, params, &text).as_deref() {
            None => _ = task.labels.insert(key, text),
            Some([value]) => _ = task.labels.insert(key, (*value).to_owned()),
            Some(values) => match format!("{key}={}", values.join("|")).parse() {
                Ok(term) => {
                    task.rules.get_or_insert_default().placing.get_or_insert_default().require.push(term)
                }
                // The placeholder then matches no node.
                Err(_) => _ = task.labels.insert(key, text),
            },
        }
    }
    for limit in task.rules.iter_mut().flat_map(|rules| &mut rules.limits) {
        limit.key = fill_key(&limit.key, params, node);
    }
}

/// Returns the keys of the locks that a run holds because of its job's definition.
pub fn run_locks(job: &Job, params: &Params) -> Vec<String> {
    let keys: BTreeSet<_> = job.locks.iter().map(|key| fill_key(key, params, None)).collect();
    keys.into_iter().collect()
}

/// Returns true if a label, lock or limit of a step has a placeholder.
pub(crate) fn are_used(job: &Job) -> bool {
    let has_param = |key: &str| embedded(key).any(|(span, _)| param_in(job, &key[span]).is_some());
    job.steps.iter().any(|step| {
        step.task.labels.values().any(|text| param_in(job, text).is_some())
            || step.task.rules().limits.iter().any(|limit| has_param(&limit.key))
    })
}

/// Checks locks and limits as those of a submitted task.
pub(crate) fn check_limits(limits: impl IntoIterator<Item = Limit>) -> Result<(), String> {
    let mut task = TaskSpec::new("noop", Vec::new());
    task.rules.get_or_insert_default().limits.extend(limits);
    // The keys of implicit locks begin with a control character.
    if task.rules().limits.iter().any(|limit| limit.key.contains(char::is_control)) {
        return Err("a key must not contain control characters".to_owned());
    }
    task.check().map_err(|error| error.to_string())
}

/// Checks the labels and the keys that result from the values of a run's parameters.
pub(crate) fn check_values(job: &Job, params: &Params) -> Result<(), String> {
    let texts: BTreeSet<_> = job.steps.iter().flat_map(|step| step.task.labels.values()).collect();
    for text in texts {
        let Some(values) = label_values(job, params, text) else { continue };
        if values.is_empty() || values.iter().any(|value| value.is_empty() || value.contains('|')) {
            return Err(format!("{text} selects nodes, so it must not be empty or contain \"|\""));
        }
        if values.iter().any(|value| value.len() > LABEL_BYTES_MAX) {
            return Err(format!("{text} selects nodes, so a value must not exceed {LABEL_BYTES_MAX} bytes"));
        }
    }
    let invalid = |error| format!("the parameters yield an invalid lock or limit: {error}");
    if !job.locks.is_empty() {
        check_limits(run_locks(job, params).into_iter().map(|key| Limit { key, max: 1 })).map_err(invalid)?;
    }
    for limits in job.steps.iter().map(|step| &step.task.rules().limits) {
        if limits.iter().any(|limit| limit.key.contains('{')) {
            let filled = limits.iter().map(|it| Limit { key: fill_key(&it.key, params, None), max: it.max });
            check_limits(filled).map_err(invalid)?;
        }
    }
    Ok(())
}

/// The error for a step that needs a lock or limit that its own run holds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "step {step} would wait forever for the lock or limit {key:?}, which its run holds: remove it \
     from the run or from the step"
)]
pub struct LockConflict {
    /// The name of the step.
    pub step: String,
    /// The key of the lock or limit, with its placeholders replaced.
    pub key: String,
}

/// Checks the locks and limits of a run, including those of its job, against those of the job's steps.
///
/// # Errors
/// The run and a step have the same key. The step could wait forever for the run that waits for it.
pub fn check_locks(job: &Job, params: &Params, of_run: &[Limit]) -> Result<(), LockConflict> {
    check_locks_on(job, params, of_run, None)
}

pub(crate) fn check_locks_on(
    job: &Job,
    params: &Params,
    of_run: &[Limit],
    node: Option<&NodeId>,
) -> Result<(), LockConflict> {
    let mut held = run_locks(job, params);
    held.extend(of_run.iter().map(|limit| limit.key.clone()));
    for step in job.steps.iter().filter(|_| !held.is_empty()) {
        let mut keys = step.task.rules().limits.iter().map(|limit| fill_key(&limit.key, params, node));
        if let Some(key) = keys.find(|key| held.contains(key)) {
            return Err(LockConflict { step: step.name.clone(), key });
        }
    }
    Ok(())
}
