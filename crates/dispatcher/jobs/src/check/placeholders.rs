//! Validation of the names and positions of placeholders.

use std::collections::BTreeSet;

use proto::job::{ITEMS_MAX, Job, JobStep, Operand, PAYLOAD_BYTES_MAX, Param, ParamType, StepDependency};
use proto::task::ExecPayload;
use serde_json::Value;

use super::commands::{self, Argument};
use super::{EXEC, Report, dependencies};
use crate::params;
use crate::placeholder::{Placeholder, Source, embedded};
use crate::selectors::{NODE_PARAM, param_in};

/// Makes each step depend on the success of the steps whose results or exit codes it uses, unless it already depends on them.
pub(super) fn add_dependencies(job: &mut Job) {
    let names: BTreeSet<_> = job.steps.iter().map(|step| step.name.clone()).collect();
    for step in job.steps.iter_mut().filter(|step| step.undoes.is_none()) {
        let payload = match command(step) {
            Some(command) => command.argv.into(),
            None => payload_json(&step.task.payload).unwrap_or(Value::Null),
        };
        let list = step.for_each.as_deref().and_then(|json| serde_json::from_str::<String>(json).ok());
        let used = list.as_deref().into_iter().chain(Texts::of(&payload).strings).filter_map(step_in);
        let compared = step.when.iter().filter_map(|it| match &it.operand {
            Operand::Value(text) => step_in(text),
            Operand::ExitCode(name) => Some(name.as_str()),
        });
        for name in used.chain(compared).filter(|name| names.contains(*name)) {
            if step.after.iter().all(|dependency| dependency.step != name) {
                step.after.push(StepDependency { step: name.to_owned(), ..StepDependency::default() });
            }
        }
    }
}

/// Returns the step to whose result a placeholder refers.
fn step_in(text: &str) -> Option<&str> {
    match Placeholder::parse(text)?.source {
        Source::Step(name) => Some(name),
        Source::Param(_) | Source::Item => None,
    }
}

/// Reports the placeholders of a step that refer to nothing, that would not be replaced, or that would become code.
pub(super) fn check(job: &Job, step: &JobStep, report: &mut Report) {
    let (scope, task, rules) = (Scope { job, step }, &step.task, step.task.rules());
    // An oversized payload has been reported already.
    if task.payload.len() <= PAYLOAD_BYTES_MAX {
        match command(step) {
            Some(command) => scope.check_command(&command, report),
            None if task.kind == EXEC => report.add("", "the step has no valid command"),
            None => scope.check_payload(report),
        }
    }
    // A cleanup has the list of its setup.
    if let Some(Err(error)) =
        step.for_each.as_deref().filter(|_| step.undoes.is_none()).map(|json| scope.check_list(json))
    {
        report.add("for_each", error);
    }
    let keys = rules.keys.as_deref();
    scope.reject("kind", [&task.kind], report);
    scope.reject("name", &task.name, report);
    for error in task.labels.values().filter_map(|text| scope.check_label(text).err()) {
        report.add("label", error);
    }
    scope.reject("on_failure", &rules.on_failure, report);
    for limit in &rules.limits {
        let mut found = embedded(&limit.key).filter(|(_, found)| scope.defines(found.source));
        if let Err(error) = found.try_for_each(|(span, _)| check_selector(job, &limit.key[span], false)) {
            report.add(if limit.max == 1 { "lock" } else { "limit" }, error);
        }
    }
    scope.reject("fair", keys.and_then(|keys| keys.fair.as_ref()), report);
    scope.reject("rate_key", keys.and_then(|keys| keys.rate_key.as_ref()), report);
    if let Some(placement) = &rules.placing {
        scope.reject("spread", &placement.spread, report);
        for (key, terms) in [("require", &placement.require), ("prefer", &placement.prefer)] {
            scope.reject(key, &terms.iter().map(ToString::to_string).collect::<Vec<_>>(), report);
        }
    }
}

/// Validates the placeholders in the key of a lock that a job's runs hold.
pub(super) fn check_run_lock(job: &Job, key: &str) -> Result<(), String> {
    embedded(key).try_for_each(|(span, found)| match found.source {
        Source::Param(name) if param_in(job, &key[span.clone()]).is_none() => Err(params::unknown(job, name)),
        _ => check_selector(job, &key[span], false),
    })
}

/// Validates a placeholder that selects nodes or a lock.
fn check_selector(job: &Job, text: &str, allows_list: bool) -> Result<(), String> {
    let param =
        param_in(job, text).ok_or_else(|| format!("{text} cannot select nodes or locks: use a parameter"))?;
    let is_constrained = !param.choices.is_empty() || param.pattern.is_some() || param.from_date;
    match param.value_type {
        ParamType::List if !allows_list => Err(format!("{text} is a list, which cannot be part of a key")),
        ParamType::List | ParamType::String if !is_constrained => Err(format!(
            "{text} selects nodes or locks, so parameter {} requires choices or a pattern",
            param.name
        )),
        _ => Ok(()),
    }
}

fn command(step: &JobStep) -> Option<ExecPayload> {
    (step.task.kind == EXEC).then(|| serde_json::from_slice(&step.task.payload).ok()).flatten()
}

/// Parses a payload in which placeholders are replaced: JSON, or a text that is one placeholder.
fn payload_json(payload: &[u8]) -> Option<Value> {
    let placeholder = || str::from_utf8(payload).ok().filter(|text| Placeholder::parse(text).is_some());
    serde_json::from_slice(payload).ok().or_else(|| placeholder().map(Value::from))
}

/// The strings and the object keys of a JSON value.
#[derive(Default)]
struct Texts<'a> {
    strings: Vec<&'a str>,
    keys: Vec<&'a str>,
}

impl<'a> Texts<'a> {
    fn of(value: &'a Value) -> Self {
        let (mut texts, mut pending) = (Self::default(), vec![value]);
        while let Some(value) = pending.pop() {
            match value {
                Value::String(text) => texts.strings.push(text),
                Value::Array(items) => pending.extend(items.iter().rev()),
                Value::Object(fields) => {
                    texts.keys.extend(fields.keys().map(String::as_str));
                    pending.extend(fields.values().rev());
                }
                _ => {}
            }
        }
        texts
    }
}

/// The values that the placeholders of one step can refer to.
struct Scope<'a> {
    job: &'a Job,
    step: &'a JobStep,
}

impl Scope<'_> {
    fn check_command(&self, command: &ExecPayload, report: &mut Report) {
        let (mut arguments, mut follows_dashes) = (Vec::new(), false);
        for (index, text) in command.argv.iter().enumerate() {
            let hint = "make it a separate argument; in a script, read a positional argument or an \
                        environment variable";
            if let Err(error) = self.check_value(text, "argument", hint) {
                report.add_item("command", Some(index), error);
            }
            let source = Placeholder::parse(text).map(|placeholder| placeholder.source);
            let source = source.filter(|source| self.defines(*source));
            let may_be_option = match source {
                Some(Source::Param(name)) => self.param(name).is_some_and(|param| param.allow_dash),
                Some(Source::Item | Source::Step(_)) => follows_dashes,
                None => false,
            };
            arguments.push(Argument { index, text, is_data: source.is_some(), may_be_option });
            // At run time, a leading hyphen is accepted only if nothing but placeholders separates the value from `--`.
            follows_dashes = text == "--" || follows_dashes && source.is_some();
        }
        if let Err((index, error)) = commands::check(&arguments) {
            report.add_item("command", Some(index), error);
        }
        self.reject("env", command.env.iter().flat_map(|(name, value)| [name, value]), report);
        self.reject("secret", command.secrets.values(), report);
        self.reject("env_file", &command.env_files, report);
        self.reject("cwd", &command.cwd, report);
        self.reject("user", &command.user, report);
        self.reject("stdin", &command.stdin, report);
    }

    fn check_label(&self, text: &str) -> Result<(), String> {
        match self.find(text) {
            None => Ok(()),
            Some(found) if found != text => {
                Err(format!("{found} is not replaced inside a longer label value"))
            }
            Some(_)
                if self.job.node_by_node
                    && param_in(self.job, text).is_some_and(|it| it.name == NODE_PARAM) =>
            {
                Err("the step runs on the current node anyway: remove this label".to_owned())
            }
            Some(found) => check_selector(self.job, found, true),
        }
    }

    fn check_payload(&self, report: &mut Report) {
        let payload = &self.step.task.payload;
        let Some(json) = payload_json(payload) else {
            if let Some(found) = self.find(&String::from_utf8_lossy(payload)) {
                report.add(
                    "payload",
                    format!("{found} is replaced only in a JSON payload: write the payload as a table"),
                );
            }
            return;
        };
        let texts = Texts::of(&json);
        for text in texts.strings {
            if let Err(error) = self.check_value(text, "string", "pass it in a field of its own") {
                report.add("payload", error);
            }
        }
        if let Some(found) = texts.keys.into_iter().find_map(|key| self.find(key)) {
            report.add("payload", format!("{found} is not replaced in a key: pass it as a value"));
        }
    }

    /// Validates `for_each`, which is given as JSON.
    fn check_list(&self, json: &str) -> Result<(), String> {
        let expected =
            || "expected an array, or a placeholder such as \"{hosts}\" or \"{steps.list}\"".to_owned();
        let list: Value = serde_json::from_str(json).map_err(|_| expected())?;
        if let Some(items) = list.as_array() {
            if items.len() > ITEMS_MAX {
                return Err(format!("too many items (maximum {ITEMS_MAX})"));
            }
            return match Texts::of(&list).strings.into_iter().find_map(|text| self.find(text)) {
                Some(found) => {
                    Err(format!("{found} is not replaced inside a list: use a list parameter or a result"))
                }
                None => Ok(()),
            };
        }
        let text = list.as_str().ok_or_else(expected)?;
        let placeholder = Placeholder::parse(text).ok_or_else(expected)?;
        match placeholder.source {
            Source::Item => Err(expected()),
            Source::Param(name)
                if self.param(name).is_some_and(|param| param.value_type != ParamType::List) =>
            {
                Err(format!("parameter {name} is not a list: set type = \"list\""))
            }
            _ => self.check_reference(text, placeholder),
        }
    }

    /// Validates a text that a placeholder can fill. `noun` names such a text in messages.
    fn check_value(&self, text: &str, noun: &str, hint: &str) -> Result<(), String> {
        match (Placeholder::parse(text), self.find(text)) {
            (Some(placeholder), _) => self.check_reference(text, placeholder),
            (None, Some(found)) => Err(format!("{found} is not replaced inside a longer {noun}: {hint}")),
            (None, None) => Ok(()),
        }
    }

    fn check_reference(&self, text: &str, placeholder: Placeholder<'_>) -> Result<(), String> {
        let is_defined = self.defines(placeholder.source);
        let list = self.step.for_each.as_deref();
        match placeholder.source {
            Source::Param(name) if !is_defined => Err(format!(
                "{} (write \"{{{text}}}\" for the literal text)",
                params::unknown(self.job, name)
            )),
            Source::Item if !is_defined => Err(format!("{text} requires for_each")),
            Source::Item if !placeholder.path.is_empty() && list.is_some_and(is_parameter) => {
                Err(format!("cannot use {text}: the items of a list parameter are strings"))
            }
            Source::Step(name) if !is_defined => Err(dependencies::unknown(self.job, name)),
            Source::Step(_) if self.step.undoes.is_some() => Err(format!(
                "a cleanup cannot use {text}, because it also runs after a failure: read the result of its setup, if \
                 there is one, from its inputs"
            )),
            Source::Step(name) if self.step.after.iter().all(|dependency| dependency.step != name) => {
                Err(format!("{text} requires a dependency on step {name}"))
            }
            _ => Ok(()),
        }
    }

    /// Reports the first placeholder in the values of an option that takes none.
    fn reject<'t>(
        &self,
        key: &'static str,
        texts: impl IntoIterator<Item = &'t String>,
        report: &mut Report,
    ) {
        let Some(found) = texts.into_iter().find_map(|text| self.find(text)) else { return };
        let is_command_input = ["env", "stdin"].contains(&key);
        let hint = match Placeholder::parse(found).map(|placeholder| placeholder.source) {
            Some(Source::Param(name)) if is_command_input => {
                format!("the command can read TASKD_PARAM_{}", name.to_ascii_uppercase())
            }
            Some(Source::Item) if is_command_input => "the command can read TASKD_ITEM".to_owned(),
            _ => "placeholders fill only whole arguments, strings in a payload, for_each, labels and locks"
                .to_owned(),
        };
        report.add(key, format!("{found} is not replaced in {key}: {hint}"));
    }

    /// Returns the first placeholder within `text` that refers to an existing value. Other braces belong to the text, as in
    /// `awk '{print}'`, and so do `${name}` and `{{name}}`.
    fn find<'t>(&self, text: &'t str) -> Option<&'t str> {
        embedded(text).find(|(_, found)| self.defines(found.source)).map(|(span, _)| &text[span])
    }

    fn defines(&self, source: Source<'_>) -> bool {
        match source {
            Source::Param(name) => self.param(name).is_some(),
            Source::Item => self.step.for_each.is_some(),
            Source::Step(name) => self.job.steps.iter().any(|step| step.name == name),
        }
    }

    fn param(&self, name: &str) -> Option<&Param> {
        self.job.params.iter().find(|param| param.name == name)
    }
}

/// Returns true if `for_each`, given as JSON, is the placeholder of a parameter.
fn is_parameter(json: &str) -> bool {
    Placeholder::parse(json.trim_matches('"')).is_some_and(|list| matches!(list.source, Source::Param(_)))
}
