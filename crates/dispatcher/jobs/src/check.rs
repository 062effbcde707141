//! Validation of a job's definition.

mod branches;
mod cleanups;
mod commands;
mod dependencies;
mod gates;
mod nodes;
mod placeholders;
mod programs;
mod reboots;
mod rollbacks;

use std::collections::BTreeSet;

use proto::job::{self, Job, JobStep, PARAMS_MAX, PAYLOAD_BYTES_MAX, Param, ParamType, STEPS_MAX};
use proto::task::{Rules, check_keys, check_run_options};

pub use self::cleanups::warnings;
pub use self::commands::{is_plain_argument, runs_commands};
pub use self::nodes::{NODES_MAX, required_feature};
pub(crate) use self::rollbacks::before_rollbacks;
pub use self::rollbacks::repetition_warnings;
use crate::params;
use crate::placeholder::{is_param_name, is_step_name};

/// The kind of the steps that run commands.
const EXEC: &str = "exec";
/// The maximum length of a description, in bytes. Lists of jobs include all descriptions.
const DESCRIPTION_BYTES_MAX: usize = 1_024;
/// The maximum number of choices of a parameter. A form shows all of them.
const CHOICES_MAX: usize = 1_000;

/// An error in a job's definition, with its position.
#[derive(Clone, Debug, PartialEq, Eq, displaydoc::Display)]
#[displaydoc("{message}")]
pub struct Problem {
    /// The index of the affected step, if any.
    pub step: Option<usize>,
    /// The index of the affected parameter, if any.
    pub param: Option<usize>,
    /// The key within the step, the parameter or else the job, such as `command`. It is `step` or `params` for
    /// an invalid name, and empty if the error concerns the whole.
    pub key: &'static str,
    /// The index of the affected argument, dependency or choice within the key's list.
    pub index: Option<usize>,
    /// A description of the error, with a hint.
    pub message: String,
}

/// Collects problems at the current position.
#[derive(Default)]
struct Report {
    step: Option<usize>,
    param: Option<usize>,
    problems: Vec<Problem>,
}

impl Report {
    fn add(&mut self, key: &'static str, message: impl Into<String>) {
        self.add_item(key, None, message);
    }

    fn add_item(&mut self, key: &'static str, index: Option<usize>, message: impl Into<String>) {
        self.problems.push(Problem {
            step: self.step,
            param: self.param,
            key,
            index,
            message: message.into(),
        });
    }

    /// Adds each problem whose condition is true.
    fn add_all<const N: usize>(&mut self, problems: [(bool, &'static str, &str); N]) {
        for (_, key, message) in problems.into_iter().filter(|(applies, ..)| *applies) {
            self.add(key, message);
        }
    }
}

/// Adds the dependencies that follow from placeholders, comparisons and cleanups, and the options that cleanups inherit.
pub fn add_implied_dependencies(job: &mut Job) {
    placeholders::add_dependencies(job);
    cleanups::complete(job);
    rollbacks::complete(job);
}

/// Returns all errors in a job's definition. Call [`add_implied_dependencies`] first.
pub fn check(job: &Job) -> Vec<Problem> {
    let mut report = Report::default();
    let out_of_range = |ms: Option<u64>| ms.is_some_and(|ms| !(1..=Rules::DELAY_MS_MAX).contains(&ms));
    let range = "the duration is out of range: expected 1ms to 10 years";
    report.add_all([
        (job.steps.is_empty(), "", "the job has no steps: add one, such as step.main.command = [\"backup\"]"),
        (job.steps.len() > STEPS_MAX, "", &format!("too many steps (maximum {STEPS_MAX}): use for_each")),
        (job.params.len() > PARAMS_MAX, "", &format!("too many parameters (maximum {PARAMS_MAX})")),
        (out_of_range(job.timeout_ms), "timeout", range),
        (out_of_range(job.warn_after_ms), "warn_after", range),
        (job.concurrency == Some(0), "concurrency", "the concurrency must be at least 1"),
    ]);
    check_description(&job.description, &mut report);
    if job.steps.len() > STEPS_MAX || job.params.len() > PARAMS_MAX {
        return report.problems;
    }
    let mut names = BTreeSet::new();
    for (index, param) in job.params.iter().enumerate() {
        report.param = Some(index);
        report.add_all([(!names.insert(&param.name), "", "the parameter is defined twice")]);
        check_param(param, &mut report);
    }
    report.param = None;
    names.clear();
    let with_node = nodes::with_node_param(job);
    for (index, step) in job.steps.iter().enumerate() {
        report.step = Some(index);
        report.add_all([(!names.insert(&step.name), "", "the step is defined twice")]);
        check_step(step, &mut report);
        placeholders::check(&with_node, step, &mut report);
        branches::check(&with_node, step, &mut report);
        gates::check(job, step, &mut report);
        rollbacks::check(job, step, &mut report);
    }
    nodes::check(job, &mut report);
    cleanups::check(job, &mut report);
    reboots::check(job, &mut report);
    dependencies::check(job, &mut report);
    report.problems
}

fn check_description(description: &str, report: &mut Report) {
    if description.len() > DESCRIPTION_BYTES_MAX {
        report.add("description", format!("the description is longer than {DESCRIPTION_BYTES_MAX} bytes"));
    }
}

fn check_param(param: &Param, report: &mut Report) {
    let is_integer = param.value_type == ParamType::Integer;
    let is_text = matches!(param.value_type, ParamType::String | ParamType::List);
    let before = report.problems.len();
    let invalid_name = "invalid parameter name: expected up to 63 lowercase letters, digits and underscores, \
                        starting with a letter; item and steps are reserved";
    let has_own_values = param.value_type != ParamType::String
        || param.default.is_some()
        || param.pattern.is_some()
        || !param.choices.is_empty();
    let own_values =
        "cannot combine from = \"date\" with default, choices, pattern or a type other than string";
    report.add_all([
        (!is_param_name(&param.name), "params", invalid_name),
        (param.min.is_some() && !is_integer, "min", "min requires type = \"integer\""),
        (param.max.is_some() && !is_integer, "max", "max requires type = \"integer\""),
        (param.max.is_some() && param.min > param.max, "max", "max is less than min"),
        (param.pattern.is_some() && !is_text, "pattern", "a pattern applies only to strings and lists"),
        (param.choices.len() > CHOICES_MAX, "choices", &format!("too many choices (maximum {CHOICES_MAX})")),
        (param.from_date && has_own_values, "from", own_values),
    ]);
    let pattern = match param.pattern.as_deref().map(params::compile).transpose() {
        Ok(pattern) => pattern,
        Err(error) => return report.add("pattern", error),
    };
    // Errors in the values would follow from those in the constraints.
    if report.problems.len() == before {
        for (index, choice) in param.choices.iter().enumerate() {
            let is_item = |choice: &str| !choice.contains(',') && choice.trim() == choice;
            let reason = match params::scalar(param, pattern.as_ref(), choice) {
                Err(reason) => reason,
                Ok(_) if param.value_type == ParamType::List && !is_item(choice) => {
                    "an item of a list cannot contain a comma or surrounding spaces".to_owned()
                }
                Ok(_) => continue,
            };
            report.add_item("choices", Some(index), format!("invalid choice: {reason}"));
        }
        match param.default.as_deref() {
            Some(text) if text.len() > PAYLOAD_BYTES_MAX => {
                report.add("default", format!("the default is longer than {PAYLOAD_BYTES_MAX} bytes"));
            }
            Some(text) => {
                if let Err(reason) = params::normalize(param, text) {
                    report.add("default", format!("invalid default: {reason}"));
                }
            }
            None => {}
        }
    }
    check_description(&param.description, report);
}

fn check_step(step: &JobStep, report: &mut Report) {
    let (task, rules) = (&step.task, step.task.rules());
    let is_unique = rules.keys.as_ref().is_some_and(|keys| keys.unique.is_some());
    let runs_job = rules.job.is_some() || task.kind == job::KIND;
    let invalid_name = "invalid step name: expected 1 to 63 letters, digits, hyphens and underscores";
    let too_large = format!(
        "the command or payload of a step must not exceed {PAYLOAD_BYTES_MAX} bytes (got {}): put the data \
         on shared storage and pass its path",
        task.payload.len()
    );
    let before = report.problems.len();
    report.add_all([
        (!is_step_name(&step.name), "step", invalid_name),
        (runs_job, "job", "a step cannot run another job"),
        (rules.workflow, "workflow", "a step cannot be a workflow"),
        (is_unique, "unique", "a step cannot have a unique key or a debounce delay: use a lock"),
        (
            rules.start_at_ms.is_some(),
            "at",
            "a step cannot have a start time: use delay, or set it on the run",
        ),
        (
            task.idempotency_key.is_some(),
            "idempotency_key",
            "a step cannot have an idempotency key: set it on the run",
        ),
        (step.capture.is_some() && task.kind != EXEC, "capture", "capture requires a command"),
        (!rules.after.is_empty(), "after", "a step can depend only on other steps"),
        (task.payload.len() > PAYLOAD_BYTES_MAX, "", &too_large),
    ]);
    if report.problems.len() == before {
        let valid = task.check().map_err(|error| error.to_string());
        let valid = valid.and_then(|()| check_keys(rules).map_err(|error| error.to_string()));
        let has_items = step.for_each.is_some();
        let valid =
            valid.and_then(|()| check_run_options(task, has_items).map_err(|error| error.to_string()));
        if let Err(error) = valid {
            report.add("", error);
        }
    }
}
