//! The events of a run's steps, including the signals and messages that a workflow has received.

use proto::TaskId;
use proto::job::{RunView, StepState, StepView};
use serde::Serialize;

/// An event of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StepEvent {
    /// Time of the event by the leader's clock, in Unix milliseconds. For a signal or a message, it is the time of its arrival,
    /// which can precede the step.
    pub at_ms: u64,
    /// Name of the step.
    pub step: String,
    /// Event type: `requested`, `waiting` (for a time, a signal or a message), `signal`, `message` or `finished`. Later releases may
    /// add types.
    pub what: &'static str,
    /// The step's task, if it has exactly one.
    pub task: Option<TaskId>,
    /// The outcome of a step that has finished.
    pub state: Option<StepState>,
    /// The kind of a requested step, the awaited or received event, or the result or error of a finished step.
    pub detail: Option<String>,
    /// The sender of a signal or a message, if known.
    pub by: Option<String>,
}

/// Returns the events of all steps, oldest first.
pub(crate) fn events(run: &RunView) -> Vec<StepEvent> {
    let mut events: Vec<_> = run.steps.iter().flat_map(of_step).collect();
    // The sort is stable, so simultaneous events retain the order of the steps.
    events.sort_by_key(|event| event.at_ms);
    events
}

fn of_step(step: &StepView) -> Vec<StepEvent> {
    let only = step.tasks.first().filter(|_| step.total <= 1);
    let gate = only.and_then(|task| task.gate.as_deref());
    let event = |at_ms, what, detail| StepEvent {
        at_ms,
        step: step.step.name.clone(),
        what,
        task: only.map(|task| task.id),
        state: None,
        detail,
        by: None,
    };
    let created_ms = step.tasks.iter().map(|task| task.submitted_ms).chain(step.started_ms).min();
    let mut events = Vec::from_iter(created_ms.map(|at_ms| match gate {
        Some(gate) => event(at_ms, "waiting", proto::gate::event(gate).or_else(|| Some("sleep".to_owned()))),
        None => event(at_ms, "requested", Some(step.step.kind.clone())),
    }));
    if let Some(gate) = gate
        && let Some(received) = &gate.received
    {
        let what = if gate.topic.is_some() { "message" } else { "signal" };
        let name = gate.topic.clone().or_else(|| gate.signal.clone());
        events.push(StepEvent { by: received.by.clone(), ..event(received.at_ms, what, name) });
    }
    if let Some(at_ms) = step.finished_ms {
        let detail = only.and_then(|task| task.reason.clone().or_else(|| task.result.clone()));
        events.push(StepEvent { state: Some(step.state), ..event(at_ms, "finished", detail) });
    }
    events
}

/// Describes the events that [`events`] cannot return.
pub(crate) fn gaps(run: &RunView) -> Vec<String> {
    let Some(workflow) = &run.workflow else { return Vec::new() };
    let restarts = (workflow.restarts > 0).then(|| "the steps before the latest restart".to_owned());
    let signals =
        workflow.unread_signals.iter().map(|name| format!("the arrival of the unread signal {name}"));
    let messages = workflow.unread_messages.iter();
    let messages =
        messages.map(|(topic, count)| format!("the arrival of unread messages on topic {topic} ({count})"));
    restarts.into_iter().chain(signals).chain(messages).collect()
}
