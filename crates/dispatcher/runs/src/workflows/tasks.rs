//! The tasks that a workflow creates.

use proto::gate::{self, Gate};
use proto::job::{StepOf, step_of};
use proto::task::{QueueKeys, Retries, Rules, TaskSpec};
use proto::workflow::{Cleanup, NewStep, Work};
use task_store::{Account, Task};

use super::history::History;

/// The longest delay before a failed decision is retried, in milliseconds.
pub(super) const BACKOFF_MS_MAX: u64 = 60_000;

/// Run timeout of a decision, in milliseconds. A replay only computes, so it takes longer only if it hangs.
const DECISION_TIMEOUT_MS: u64 = 60_000;

/// Size of the largest payload that a successful step always retains, in bytes.
const RETAINED_PAYLOAD_BYTES_MAX: usize = 4_096;

/// Maximum length of the default name of a step's task, in bytes.
const NAME_BYTES_MAX: usize = 200;

/// Returns the task of the next decision. It receives the payload and the inputs of the workflow when it starts. Its
/// own payload is `seen`: the number of finished steps that the previous decision has seen.
pub(super) fn decision(history: &History<'_>, seen: Option<u32>) -> TaskSpec {
    let run = &history.run.spec;
    let mut spec =
        TaskSpec::new(&run.kind, seen.map(|count| count.to_string().into_bytes()).unwrap_or_default());
    spec.name = Some(format!("decision of {}", run.kind));
    spec.retries = Retries { max: u32::MAX, backoff_ms_max: BACKOFF_MS_MAX, ..Retries::default() };
    (spec.labels, spec.run_timeout_ms) = (run.labels.clone(), Some(DECISION_TIMEOUT_MS));
    let keys = run.rules().keys.as_ref().and_then(|keys| keys.fair.clone()).map(|fair| {
        let mut keys = Box::<QueueKeys>::default();
        keys.fair = Some(fair);
        keys
    });
    let placement = run.rules().placing.clone();
    spec.rules = Some(Box::new(Rules { worker: true, keys, placing: placement, ..Rules::default() }));
    adopt(history, &mut spec, "");
    spec
}

/// Returns the `seen` with which the task of a [`decision`] was created.
pub(super) fn seen_before(decider: &Task) -> Option<u32> {
    str::from_utf8(&decider.spec.payload).ok()?.parse().ok()
}

pub(super) fn step(history: &History<'_>, NewStep { name, work, digest }: &NewStep) -> TaskSpec {
    let (mut spec, gate) = match work {
        Work::Task(task) => (TaskSpec::clone(task), None),
        Work::Gate(Gate { signal, topic, wait_ms, until_ms, .. }) => {
            let mut gate = match topic {
                Some(topic) => gate::for_message(topic.clone(), *wait_ms),
                None => gate::gate(signal.as_ref().map(|_| name.clone()), *wait_ms),
            };
            gate.until_ms = *until_ms;
            (gate::task(&gate), Some(Box::new(gate)))
        }
    };
    let is_large = spec.payload.len() > RETAINED_PAYLOAD_BYTES_MAX
        || proto::value::of_payload(&spec, &spec.payload).is_some();
    let of = adopt(history, &mut spec, name);
    of.discards_payload = is_large && history.decision.as_ref().is_some_and(|it| it.discards_payloads);
    (of.gate, of.digest) = (gate, *digest);
    spec
}

pub(super) fn cleanup(history: &History<'_>, Cleanup { name, task, .. }: &Cleanup) -> TaskSpec {
    let priority = if task.priority == 0 { jobs::CLEANUP_PRIORITY } else { task.priority };
    let mut spec = TaskSpec { priority, ..task.clone() };
    adopt(history, &mut spec, name).undoes = Some(history.run.spec.kind.clone());
    spec
}

/// Returns the account that all tasks of the workflow `run` belong to.
pub(crate) fn account_of_steps(run: &Task) -> Account {
    let (mut spec, mut of) = (TaskSpec::new("", Vec::new()), step_of(run.id(), None, String::new()));
    of.workflow = Some(run.spec.kind.as_str().into());
    spec.owner.clone_from(&run.spec.owner);
    spec.rules.get_or_insert_default().step = Some(Box::new(of));
    Account::in_log(&spec)
}

/// Makes a task the step `name` of a workflow, and returns its position.
fn adopt<'a>(history: &History<'_>, spec: &'a mut TaskSpec, name: &str) -> &'a mut StepOf {
    let run = &history.run.spec;
    spec.name.get_or_insert_with(|| {
        let mut name = format!("{}/{name}", run.kind);
        name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
        name
    });
    spec.owner.clone_from(&run.owner);
    if spec.priority == 0 {
        spec.priority = run.priority;
    }
    let mut of = step_of(history.run.id(), None, name.to_owned());
    (of.round, of.workflow) = (history.record.round, Some(run.kind.as_str().into()));
    if spec.rules().worker {
        of.versions = history.required_versions();
    }
    spec.rules.get_or_insert_default().step.insert(Box::new(of))
}
