//! `step.NAME` and `defaults` of a job: task options, dependencies, and the keys that only steps have.

use std::collections::BTreeSet;
use std::ops::Range;

use ordered::CollectMap as _;
use proto::job::{Capture, JobStep, STEPS_MAX, StepDependency};
use proto::task::{Condition, TaskSpec};
use sections::{Field, Problems};
use task_spec::{EXEC, Scope, Shape};

use super::{Place, branches, entries, gates};
use crate::keys::{Keys, milliseconds};
use crate::task::{self, Setting};

/// The conditions of dependencies, each with its [`StepDependency::or_skipped`].
pub(crate) const CONDITIONS: [(&str, (Condition, bool)); 4] = [
    ("success", (Condition::Success, false)),
    ("success_or_skipped", (Condition::Success, true)),
    ("failure", (Condition::Failure, false)),
    ("always", (Condition::Always, false)),
];

pub(crate) const CAPTURES: [(&str, Capture); 3] =
    [("text", Capture::Text), ("lines", Capture::Lines), ("json", Capture::Json)];

/// The kinds that every node can run. A step of any other kind runs on a worker by default.
const BUILT_IN_KINDS: [&str; 3] = [EXEC, "sleep", "noop"];

/// The options that only a run can have.
const OF_RUNS: [&str; 4] = ["job", "param", "at", "idempotency_key"];

/// The options that define the work of one step, and so cannot be defaults.
const OF_ONE_STEP: [&str; 14] = [
    "command",
    "kind",
    "payload",
    "name",
    "undoes",
    "on",
    "survives_reboot",
    "reboot",
    "once",
    "when",
    "allow_failure",
    "capture",
    "sleep",
    "signal",
];

/// The values of `on`, each with [`JobStep::is_rollback`].
const ON: [(&str, bool); 2] = [("always", false), ("failure", true)];

/// The time within which a node has to return from a reboot if the step specifies none, in milliseconds.
const REBOOT_TIMEOUT_MS: u64 = 600_000;

/// Reads the task options that apply to all steps of a job.
pub(super) fn defaults<'a, 'i>(job: &mut Keys<'_, 'a, 'i, '_>) -> Vec<Setting<'a, 'i>> {
    let wanted = "a table of task options, such as { retries = 2 }";
    let section = job.take("defaults").and_then(|field| field.table(job.problems, wanted));
    let Some(mut section) = section else { return Vec::new() };
    let mut keys = Keys { section: &mut section, problems: job.problems };
    reject(&mut keys, &OF_ONE_STEP, "cannot be a default: set it in each step");
    let settings = settings(&mut keys, &OF_ONE_STEP);
    section.end(job.problems);
    settings
}

pub(super) fn read<'a, 'i>(
    name: &str,
    span: Range<usize>,
    field: &Field<'a, 'i>,
    defaults: &[Setting<'a, 'i>],
    problems: &mut Problems<'_>,
) -> (JobStep, Place<'a, 'i>) {
    let before = problems.count();
    let mut step = JobStep::new(name, TaskSpec::new("noop", Vec::new()));
    let Some(mut section) = field.table(problems, "a table such as { command = [\"backup\"] }") else {
        return (step, Place { key: field.key.clone(), span, fields: Vec::new(), has_errors: true });
    };
    section.span = span;
    let mut keys = Keys { section: &mut section, problems };
    step.after = keys.take("after").map(|field| after(&field, keys.problems)).unwrap_or_default();
    // An invalid list becomes an empty one, so that `{item}` causes no further errors.
    let list = keys.take("for_each").map(|field| task::json(&field, keys.problems));
    step.for_each = list.map(|json| json.map_or_else(|| "[]".to_owned(), |json| json.to_string()));
    let undoes = keys.take("undoes").and_then(|field| field.text(keys.problems, "the name of a step"));
    step.undoes = undoes.map(str::to_owned);
    step.is_rollback = keys.word("on", &ON).unwrap_or_default();
    step.survives_reboot =
        keys.has("survives_reboot").then(|| keys.section.flag(keys.problems, "survives_reboot", false));
    step.reboot_timeout_ms = reboot_timeout_ms(&mut keys);
    step.once = keys.section.flag(keys.problems, "once", false);
    step.when = keys.take("when").map(|field| branches::when(&field, keys.problems)).unwrap_or_default();
    step.allow_failure =
        keys.take("allow_failure").and_then(|field| branches::allow_failure(&field, keys.problems));
    step.capture = keys.word("capture", &CAPTURES);
    step.gate = gates::read(&mut keys);
    if let Some(gate) = &step.gate {
        step.task = proto::gate::task(gate);
        let options = task_spec::options().map(|option| option.name).filter(|name| *name != "after");
        let spellings = options.flat_map(|name| [name, task_spec::released::plural(name)]);
        let spellings = Vec::from_iter(BTreeSet::from_iter(spellings));
        reject(&mut keys, &spellings, "not available in a step with sleep or signal, which runs nothing");
        section.end(problems);
        return (step, Place::of(&section, problems.count() > before));
    }
    let settings = with_defaults(settings(&mut keys, &[]), defaults, &step);
    step.task = task::build(&mut keys, &settings);
    if !BUILT_IN_KINDS.contains(&step.task.kind.as_str()) && value(&settings, "worker").is_none() {
        task_spec::spec::worker(&mut step.task, true);
    }
    section.end(problems);
    let mut place = Place::of(&section, problems.count() > before);
    place.fields.extend(settings.into_iter().map(|setting| (setting.option.name, setting.field)));
    (step, place)
}

/// Reads a boolean, or the time within which the node has to return.
fn reboot_timeout_ms(keys: &mut Keys<'_, '_, '_, '_>) -> Option<u64> {
    let wanted = "true without quotes, or a duration such as \"30m\"";
    match keys.take("reboot")?.value.get_ref().as_bool() {
        Some(reboots) => reboots.then_some(REBOOT_TIMEOUT_MS),
        None => {
            keys.parsed("reboot", wanted, |text| milliseconds(text).map_err(|_| format!("expected {wanted}")))
        }
    }
}

/// Reads the task options of a step or of the defaults, except for those in `excluded`.
fn settings<'a, 'i>(keys: &mut Keys<'_, 'a, 'i, '_>, excluded: &[&str]) -> Vec<Setting<'a, 'i>> {
    reject(keys, &OF_RUNS, "not available in a step: it applies to a whole run");
    task::settings(keys, |option| !OF_RUNS.contains(&option.name) && !excluded.contains(&option.name))
}

pub(super) fn reject(keys: &mut Keys<'_, '_, '_, '_>, names: &[&'static str], message: &str) {
    let present = keys.section.entries();
    // Taking an absent key would make it a suggestion for unknown keys.
    for name in names.iter().copied().filter(|name| present.iter().any(|(key, ..)| key == name)) {
        keys.take(name).iter().for_each(|field| field.reject(keys.problems, message));
    }
}

/// Adds the defaults that apply to a step. A table is merged by key; any other option of the step replaces its default.
fn with_defaults<'a, 'i>(
    mut own: Vec<Setting<'a, 'i>>,
    defaults: &[Setting<'a, 'i>],
    step: &JobStep,
) -> Vec<Setting<'a, 'i>> {
    let kind = value(&own, "kind").unwrap_or(EXEC);
    let (is_command, is_built_in) = (kind == EXEC, BUILT_IN_KINDS.contains(&kind));
    let fans_out =
        step.for_each.is_some() || value(&own, "all_nodes").or(value(defaults, "all_nodes")) == Some("true");
    for default in defaults {
        let applies = match default.option.name {
            // A cleanup follows its setup instead.
            "all_nodes" | "parallel" | "stop_on_failure" if step.undoes.is_some() => false,
            "parallel" | "stop_on_failure" => fans_out,
            "worker" => !is_built_in,
            _ => is_command || default.option.scope != Scope::Command,
        };
        match own.iter_mut().find(|setting| setting.option.name == default.option.name) {
            _ if !applies => {}
            None => own.push(default.clone()),
            Some(setting) if default.option.shape == Shape::Table => {
                let merged = default.values.iter().chain(&setting.values).cloned().collect_map();
                setting.values = merged.into_iter().collect();
            }
            Some(_) => {}
        }
    }
    own
}

/// Returns the value of an option that has a single one.
fn value<'s>(settings: &'s [Setting<'_, '_>], name: &str) -> Option<&'s str> {
    let setting = settings.iter().find(|setting| setting.option.name == name)?;
    setting.values.first().map(|(_, text)| text.as_str())
}

/// Reads the dependencies: an array of names, or a table of conditions by name.
fn after(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Vec<StepDependency> {
    let wanted = "an array of steps such as [\"copy\"], or a table such as { copy = \"failure\" }";
    if !field.value.get_ref().is_table() {
        let names = field.list(problems, STEPS_MAX, wanted);
        let names = names.iter().filter_map(|name| name.text(problems, "the name of a step"));
        return names
            .map(|name| StepDependency { step: name.to_owned(), ..StepDependency::default() })
            .collect();
    }
    let conditions = entries(Some(field.clone()), STEPS_MAX, wanted, problems).into_iter();
    let dependencies = conditions.map(|(name, _, on)| {
        let (on, or_skipped) = crate::keys::word(&on, &CONDITIONS, problems).unwrap_or_default();
        StepDependency { step: name.to_owned(), on, or_skipped }
    });
    dependencies.collect()
}
