//! The values that flow through a run: results, inputs, and the items of fan-outs.

use std::collections::BTreeMap;

use proto::job::{ITEMS_MAX, PAYLOAD_BYTES_MAX};
use proto::task::TaskState;
use proto::worker::INPUTS_BYTES_MAX;
use proto::{NodeId, TaskId};
use serde_json::Number;
use serde_json::value::RawValue;

use super::{InputError, Items, Phase, Run, Step, StepError, StepId, UnusableResult};
use crate::json::{self, object};
use crate::{Placeholder, Source, params, selectors};

/// Returns the result of a successful task, or the reason why it is not available.
pub type Results<'a> = &'a dyn Fn(TaskId) -> Result<Option<String>, UnusableResult>;

/// The outcome of a step, as a dependent step receives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    /// The name of the step.
    pub step: String,
    /// The task of a plain step that has run.
    pub task: Option<TaskId>,
    /// `Succeeded`, `Failed`, or `Cancelled` for a skipped step.
    pub state: TaskState,
    /// The result, as JSON. `None` if it is not available.
    pub result: Option<String>,
}

impl Run {
    /// Determines the items of a ready step and the results that it refers to. `nodes` are those of a step on all nodes.
    ///
    /// # Errors
    /// A result is missing, has the wrong form or is too large. The step cannot start.
    pub fn prepare(
        &mut self,
        id: StepId,
        nodes: Option<Vec<NodeId>>,
        results: Results<'_>,
    ) -> Result<(), StepError> {
        let resolve = |text: &str, placeholder: Placeholder<'_>| self.resolve(text, placeholder, results);
        let items = match (nodes, &self.job.steps[id].for_each) {
            (Some(nodes), _) => Items::Nodes(nodes),
            (None, None) => Items::One,
            (None, Some(list)) => {
                let text = json::text(list);
                let resolved = Placeholder::parse(&text).map(|it| resolve(&text, it)).transpose()?;
                let is_text = Placeholder::parse(&text).is_some_and(|it| self.is_result_file(it));
                Items::List(items(resolved.as_ref().unwrap_or(list), is_text)?)
            }
        };
        let (mut values, mut bytes) = (BTreeMap::new(), 0);
        for text in self.placeholders(id) {
            let Some(placeholder @ Placeholder { source: Source::Step(_), .. }) = Placeholder::parse(&text)
            else {
                continue;
            };
            let value = resolve(&text, placeholder)?;
            bytes += value.len();
            if bytes > PAYLOAD_BYTES_MAX {
                return Err(StepError::TooLarge(text));
            }
            values.insert(text, value);
        }
        (self.steps[id].items, self.steps[id].values) = (Some(items), values);
        self.update(id);
        Ok(())
    }

    /// Returns true if the placeholder refers to a command's whole result file, which can contain lines of text.
    fn is_result_file(&self, placeholder: Placeholder<'_>) -> bool {
        let Source::Step(name) = placeholder.source else { return false };
        let step = self.step_id(name).map(|id| &self.job.steps[id]);
        placeholder.path.is_empty() && step.is_some_and(|it| it.task.kind == "exec" && it.capture.is_none())
    }

    /// Returns the value of a parameter or a result as JSON.
    pub(super) fn resolve(
        &self,
        text: &str,
        placeholder: Placeholder<'_>,
        results: Results<'_>,
    ) -> Result<String, StepError> {
        let Source::Step(name) = placeholder.source else {
            return self.param(placeholder).ok_or_else(|| StepError::NoValue(text.to_owned()));
        };
        let step = self.step_id(name).ok_or_else(|| StepError::UnknownStep(text.to_owned()))?;
        let read = || self.result(step, results).map(quote_odd_number);
        // A step depends on the steps that it refers to, so their results are final.
        let value = self.parsed.borrow_mut().select(step, placeholder.path, read)?;
        value.ok_or_else(|| StepError::NotInResult { placeholder: text.to_owned(), step: name.to_owned() })
    }

    /// Frees the results that [`select`](Self::select) and [`prepare`](Self::prepare) have read. Call this
    /// before the results can change.
    pub fn forget_results(&mut self) {
        self.parsed.take();
    }

    /// Returns the typed value of a parameter as JSON.
    pub(super) fn param(&self, placeholder: Placeholder<'_>) -> Option<String> {
        let Source::Param(name) = placeholder.source else { return None };
        let value = self.param_text(name)?;
        let param = self.job.params.iter().find(|param| param.name == name);
        Some(param.map_or_else(|| json::string(value), |param| params::typed(param, value).to_string()))
    }

    /// Returns the value of a parameter, or the current node for `{node}`.
    pub(super) fn param_text(&self, name: &str) -> Option<&str> {
        let node = self.for_node().filter(|_| name == selectors::NODE_PARAM);
        node.map(NodeId::as_str).or(self.params.get(name).map(String::as_str))
    }

    /// Returns an item as a command receives it: a string as it is, and anything else as JSON.
    pub fn item(&self, step: StepId, index: u32) -> Option<String> {
        self.item_json(step, index).map(json::text)
    }

    /// Returns the item with this index as JSON, if the step runs for each item of a list.
    pub(super) fn item_json(&self, step: StepId, index: u32) -> Option<&str> {
        match &self.steps[step].items {
            Some(Items::List(items)) => items.get(index as usize).map(String::as_str),
            _ => None,
        }
    }

    /// Returns the result of a step as JSON: that of its task, an array by item, or an object by node.
    fn result(&self, id: StepId, results: Results<'_>) -> Result<String, InputError> {
        let (step, name) = (&self.steps[id], &self.job.steps[id].name);
        let mut bytes = 0;
        let mut of = |index: u32| {
            let task = step.tasks.get(&index).filter(|(_, end)| *end == Some(TaskState::Succeeded));
            let result = task.map(|(task, _)| results(*task)).transpose();
            let result = result.map_err(|reason| InputError::Unavailable { step: name.clone(), reason })?;
            let json = result.flatten().map_or_else(|| "null".to_owned(), as_json);
            bytes += json.len();
            if bytes > INPUTS_BYTES_MAX { Err(InputError::TooLarge) } else { Ok(json) }
        };
        match &step.items {
            None => Ok("null".to_owned()),
            Some(Items::One) => of(0),
            Some(Items::List(items)) => {
                let all: Result<Vec<_>, _> = (0..items.len() as u32).map(of).collect();
                Ok(format!("[{}]", all?.join(",")))
            }
            Some(Items::Nodes(nodes)) => {
                let all = (0..).zip(nodes).map(|(index, node)| Ok((node.as_str(), of(index)?)));
                Ok(object(all.collect::<Result<Vec<_>, InputError>>()?))
            }
        }
    }

    /// Returns the outcomes of a step's dependencies, in the order of `after`.
    ///
    /// The tasks of a fan-out receive neither their own list nor the results of other fan-outs, because the total size would grow
    /// with the square of the number of items. A cleanup receives only the outcome of its setup for the item or node `index`, and
    /// never fails for lack of it.
    ///
    /// # Errors
    /// A result is not available, or the results are too large.
    pub fn inputs(
        &self,
        id: StepId,
        index: Option<u32>,
        results: Results<'_>,
    ) -> Result<Vec<Input>, InputError> {
        if let Some(setup) = self.steps[id].setup {
            return Ok(vec![self.setup_input(setup, index.unwrap_or(0), results)]);
        }
        let fans_out = |id: StepId| {
            let step = &self.job.steps[id];
            step.for_each.is_some() || step.task.rules().fan_out.is_some_and(|it| it.all_nodes)
        };
        let for_each =
            self.job.steps[id].for_each.as_deref().and_then(|json| json.strip_prefix('"')?.strip_suffix('"'));
        let list = for_each.and_then(Placeholder::parse).map(|placeholder| placeholder.source);
        let (mut inputs, mut bytes) = (Vec::new(), 0);
        for (other, _) in &self.steps[id].after {
            let (name, step) = (&self.job.steps[*other].name, &self.steps[*other]);
            if fans_out(id) && fans_out(*other) || list == Some(Source::Step(name)) {
                continue;
            }
            let result = self.result(*other, results)?;
            bytes += result.len();
            if bytes > INPUTS_BYTES_MAX {
                return Err(InputError::TooLarge);
            }
            let state = match step.phase {
                Phase::Succeeded => TaskState::Succeeded,
                Phase::Failed | Phase::Tolerated => TaskState::Failed,
                _ => TaskState::Cancelled,
            };
            let task = step.tasks.get(&0).map(|(task, _)| *task).filter(|_| !fans_out(*other));
            inputs.push(Input { step: name.clone(), task, state, result: Some(result) });
        }
        Ok(inputs)
    }

    /// Returns the outcome of one task of a setup.
    fn setup_input(&self, setup: StepId, index: u32, results: Results<'_>) -> Input {
        let (task, end) = self.steps[setup].tasks.get(&index).copied().unzip();
        let has_succeeded = end == Some(Some(TaskState::Succeeded));
        let result = task.filter(|_| has_succeeded).and_then(|task| results(task).ok()?);
        Input {
            step: self.job.steps[setup].name.clone(),
            task,
            state: if has_succeeded { TaskState::Succeeded } else { TaskState::Failed },
            result: Some(result.map_or_else(|| "null".to_owned(), as_json)),
        }
    }

    /// Returns the result of a successful run as JSON: an object with the results of the steps that no successful step depends on.
    /// Cleanups are ignored. For a task on all nodes, it is an object by node.
    ///
    /// # Errors
    /// A result is not available, or the results are too large.
    pub fn final_result(&self, results: Results<'_>) -> Result<String, InputError> {
        if !self.has_placeholders {
            return self.result(0, results);
        }
        let counts = |step: &Step| step.phase == Phase::Succeeded && step.setup.is_none();
        let mut is_final: Vec<_> = self.steps.iter().map(counts).collect();
        for (other, _) in self.steps.iter().filter(|step| counts(step)).flat_map(|step| &step.after) {
            is_final[*other] = false;
        }
        let (mut all, mut bytes) = (Vec::new(), 0);
        for id in (0..self.steps.len()).filter(|id| is_final[*id]) {
            let result = self.result(id, results)?;
            bytes += result.len();
            if bytes > INPUTS_BYTES_MAX {
                return Err(InputError::TooLarge);
            }
            all.push((self.job.steps[id].name.as_str(), result));
        }
        Ok(object(all))
    }
}

impl Input {
    /// Returns the available results as a JSON object by step.
    pub fn to_json(inputs: Vec<Self>) -> String {
        object(inputs.into_iter().filter_map(|input| Some((input.step, input.result?))))
    }
}

/// Turns a result such as `1.10` or `1e3` into a string. It may be a version or a hash, which a worker would rewrite as a number.
fn quote_odd_number(json: String) -> String {
    let is_odd = serde_json::from_str::<Number>(&json).is_ok_and(|number| number.to_string() != json);
    if is_odd { json::string(&json) } else { json }
}

/// Returns a result as JSON. The worker protocol allows any text.
fn as_json(result: String) -> String {
    if serde_json::from_str::<&RawValue>(&result).is_ok() { result } else { json::string(&result) }
}

/// Converts the value of `for_each` to its items, both as JSON. `is_text` is true if the value can consist of lines.
fn items(list: &str, is_text: bool) -> Result<Vec<String>, StepError> {
    let items: Vec<String> = match (json::elements(list), serde_json::from_str::<String>(list)) {
        (Some(elements), _) => elements.into_iter().map(str::to_owned).collect(),
        (None, Ok(text)) => {
            let lines = text.lines().map(|line| line.trim_end_matches('\r'));
            lines.filter(|line| !line.trim().is_empty()).map(json::string).collect()
        }
        _ if list == "null" => return Err(StepError::NoList),
        // A single line can happen to be JSON.
        _ if is_text => vec![json::string(list)],
        _ if list.starts_with('{') => return Err(StepError::NotList),
        _ => vec![list.to_owned()],
    };
    match items.len() {
        ..=ITEMS_MAX => Ok(items),
        count => Err(StepError::TooManyItems(count)),
    }
}
