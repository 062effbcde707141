//! The tasks of steps, with their placeholders filled in.

use std::collections::BTreeSet;

use proto::TaskId;
use proto::job::{PAYLOAD_BYTES_MAX, step_of};
use proto::placement::NODE_LABEL;
use proto::task::{ExecPayload, TaskSpec};
use serde_json::Value;

use super::{Items, Run, StepId};
use crate::placeholder::unescape;
use crate::{Placeholder, Source, json, selectors};

/// The kind of the tasks that run commands.
const EXEC: &str = "exec";

/// Maximum length of the run's part of a task's name, in bytes. It leaves room for the step and the node.
const NAME_BYTES_MAX: usize = 120;

/// The priority of a cleanup that specifies none. It is the highest, so that a backlog does not leave a setup in effect.
pub const CLEANUP_PRIORITY: i32 = 100;

impl Run {
    /// Builds the task for one item of a prepared step. `run` is the run's own task, and `round` the number of its retries.
    ///
    /// Also returns the reason why the task must fail instead of starting, if a placeholder cannot be filled.
    pub fn task(
        &self,
        step: StepId,
        index: Option<u32>,
        run: (TaskId, &TaskSpec),
        round: u32,
    ) -> (TaskSpec, Option<String>) {
        let mut task = self.unfilled_task(step, index, run, round);
        if !self.has_placeholders {
            return (task, None);
        }
        match self.fill(step, index, &task) {
            Ok(payload) if payload.len() > PAYLOAD_BYTES_MAX => {
                let bytes = payload.len();
                (
                    task,
                    Some(format!(
                        "the step is too large after substitution ({bytes} bytes, maximum {PAYLOAD_BYTES_MAX})"
                    )),
                )
            }
            Ok(payload) => {
                task.payload = payload;
                (task, None)
            }
            Err(message) => (task, Some(message)),
        }
    }

    /// Like [`task`](Self::task), but leaves the placeholders in place.
    pub fn unfilled_task(
        &self,
        id: StepId,
        index: Option<u32>,
        (run, of): (TaskId, &TaskSpec),
        round: u32,
    ) -> TaskSpec {
        let (step, job) = (&self.job.steps[id], of.rules().job.clone());
        let mut task = step.task.clone();
        let node = match (&self.steps[id].items, index) {
            (Some(Items::Nodes(nodes)), Some(index)) => nodes.get(index as usize).cloned(),
            _ => None,
        };
        let base = task.name.take().unwrap_or_else(|| match &job {
            Some(job) => format!("{job}/{}", step.name),
            None => step.name.clone(),
        });
        let base = &base[..base.floor_char_boundary(NAME_BYTES_MAX)];
        let place = node.as_ref().or(self.for_node()).map(|node| format!("@{node}"));
        let item = index.filter(|_| node.is_none()).map(|index| format!("[{index}]"));
        task.name = Some(format!("{base}{}{}", place.unwrap_or_default(), item.unwrap_or_default()));
        let target = self.steps[id].targets.as_ref().and_then(|it| it.get(&index.unwrap_or(0))?.clone());
        if target.is_some() {
            // The node may have lost a label since the setup ran.
            task.labels.clear();
            task.rules
                .iter_mut()
                .filter_map(|rules| rules.placing.as_mut())
                .for_each(|it| it.require.clear());
        }
        let node = node.or(target).or_else(|| self.node.clone().filter(|_| self.is_bound(id)));
        selectors::fill(&mut task, &self.job, &self.params, self.for_node(), node.is_some());
        // A misspelled node then fails the step, which would otherwise wait forever.
        let node = node.or_else(|| match self.named_nodes(id).filter(|_| !task.rules().worker)?[..] {
            [name] => name.parse().ok(),
            _ => None,
        });
        task.labels.extend(node.iter().map(|node| (NODE_LABEL.to_owned(), node.to_string())));
        task.owner.clone_from(&of.owner);
        if task.priority == 0 {
            task.priority = if self.is_cleanup(id) { CLEANUP_PRIORITY } else { of.priority };
        }
        task.run_timeout_ms = task.run_timeout_ms.or(step.reboot_timeout_ms);
        let rules = task.rules.get_or_insert_default();
        rules.fan_out = None;
        // An allowed exit code is a valid result, which a retry would not change.
        rules.permanent_exit_codes.extend(step.allow_failure.iter().flat_map(|it| &it.exit_codes));
        let mut of = step_of(run, job, step.name.clone());
        (of.index, of.node, of.round) = (index, node, round);
        (of.undoes, of.has_cleanup) = (step.undoes.clone(), self.steps[id].has_cleanup);
        of.gate = step.gate.clone().map(Box::new);
        of.reboot_timeout_ms = step.reboot_timeout_ms;
        of.for_node = self.for_node().cloned();
        rules.step = Some(Box::new(of));
        task
    }

    /// Returns the placeholders in the command or the payload of a step.
    pub(super) fn placeholders(&self, step: StepId) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        if let Some(payload) = template(&self.job.steps[step].task).filter(|_| self.has_placeholders) {
            let mut collect = |text: &str| {
                found.extend(Placeholder::parse(text).map(|_| text.to_owned()));
                Ok(None)
            };
            // Collecting cannot fail.
            let _ = render(&payload, &mut collect);
        }
        found
    }

    fn fill(&self, step: StepId, index: Option<u32>, task: &TaskSpec) -> Result<Vec<u8>, String> {
        let encoded = |error: serde_json::Error| error.to_string();
        if let Some(index) = index.filter(|_| self.job.steps[step].for_each.is_some()) {
            let item = self.item_json(step, index).ok_or("the list of items is no longer available")?;
            if task.kind == EXEC {
                argument("{item}", item)?;
            }
        }
        let mut bytes = 0;
        let mut value = |text: &str, placeholder: Placeholder<'_>| {
            let value = self.value(step, index, text, placeholder)?;
            // A placeholder can be repeated, so the limit is checked before the values add up.
            bytes += value.len();
            if bytes > 2 * PAYLOAD_BYTES_MAX {
                return Err(format!(
                    "the step is too large after substitution (maximum {PAYLOAD_BYTES_MAX} bytes)"
                ));
            }
            Ok(value)
        };
        if task.kind == EXEC {
            let mut command: ExecPayload = serde_json::from_slice(&task.payload).map_err(encoded)?;
            let mut has_options = true;
            for text in &mut command.argv {
                // An earlier "--" may belong to a launcher, as in `env -- ls {item}`.
                if Placeholder::parse(text).is_none() {
                    has_options = text != "--";
                }
                *text = match Placeholder::parse(text) {
                    // A parameter was validated when the run was submitted.
                    Some(Placeholder { source: Source::Param(name), .. }) => self
                        .param_text(name)
                        .map(str::to_owned)
                        .ok_or_else(|| format!("{text} has no value"))?,
                    Some(placeholder) => match argument(text, &value(text, placeholder)?)? {
                        filled if has_options && filled.starts_with('-') => {
                            return Err(format!(
                                "the value of {text} starts with \"-\", so the command could interpret it as an option: put a \"--\" argument directly before it"
                            ));
                        }
                        filled => filled,
                    },
                    None => unescape(text).unwrap_or(text).to_owned(),
                };
            }
            return serde_json::to_vec(&command).map_err(encoded);
        }
        let Some(payload) = template(task) else { return Ok(task.payload.clone()) };
        let mut is_changed = false;
        let filled = render(&payload, &mut |text| {
            let filled = match Placeholder::parse(text) {
                Some(placeholder) => Some(value(text, placeholder)?),
                None => unescape(text).map(json::string),
            };
            is_changed |= filled.is_some();
            Ok(filled)
        })?;
        // A payload without placeholders keeps its exact text.
        Ok(if is_changed { filled.into_bytes() } else { task.payload.clone() })
    }

    /// Returns the value of a placeholder as JSON.
    fn value(
        &self,
        step: StepId,
        index: Option<u32>,
        text: &str,
        placeholder: Placeholder<'_>,
    ) -> Result<String, String> {
        let value = match placeholder.source {
            Source::Param(_) => self.param(placeholder),
            Source::Item => index.and_then(|index| self.item_json(step, index)).and_then(|item| {
                // An item that is a line of text can contain JSON.
                let in_line = || json::select(&json::text(item), placeholder.path);
                json::select(item, placeholder.path).or_else(in_line)
            }),
            Source::Step(_) => self.steps[step].values.get(text).cloned(),
        };
        value.ok_or_else(|| format!("{text} has no value"))
    }
}

/// Returns the part of a task in which placeholders are filled: the arguments of a command, or a payload.
fn template(task: &TaskSpec) -> Option<Value> {
    match serde_json::from_slice::<Value>(&task.payload) {
        Ok(mut command) if task.kind == EXEC => command.get_mut("argv").map(Value::take),
        Ok(payload) => Some(payload),
        Err(_) => str::from_utf8(&task.payload)
            .ok()
            .filter(|text| Placeholder::parse(text).is_some())
            .map(Value::from),
    }
}

/// Returns a value as JSON, with each string replaced by the JSON that `with` returns for it, if any. The JSON parser limits the
/// depth.
fn render(
    value: &Value,
    with: &mut impl FnMut(&str) -> Result<Option<String>, String>,
) -> Result<String, String> {
    Ok(match value {
        Value::String(text) => with(text)?.unwrap_or_else(|| value.to_string()),
        Value::Array(items) => {
            let items: Result<Vec<_>, _> = items.iter().map(|item| render(item, with)).collect();
            format!("[{}]", items?.join(","))
        }
        Value::Object(fields) => {
            let fields = fields.iter().map(|(name, field)| Ok((name, render(field, with)?)));
            json::object(fields.collect::<Result<Vec<_>, String>>()?)
        }
        _ => value.to_string(),
    })
}

/// Converts JSON to an argument or an environment variable: a string as it is, and anything else as JSON.
fn argument(placeholder: &str, value: &str) -> Result<String, String> {
    if value == "null" {
        return Err(format!("{placeholder} has no value"));
    }
    let text = json::text(value);
    if text.contains('\0') {
        Err(format!("the value of {placeholder} contains a NUL character"))
    } else if text.len() > PAYLOAD_BYTES_MAX {
        Err(format!("the value of {placeholder} exceeds {PAYLOAD_BYTES_MAX} bytes"))
    } else {
        Ok(text)
    }
}
