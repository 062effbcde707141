//! The events of a task in chronological order, derived only from recorded data.

use proto::api::{Method, TaskAction};
use proto::audit::{AuditAnswer, AuditEntry, AuditFilter, ENTRIES_MAX};
use proto::job::{RunView, is_run};
use proto::operate::Annotation;
use proto::task::{Attempt, AttemptEnd, TaskSpec, TaskState, TaskView};
use proto::{NodeId, TaskId};
use serde::Serialize;

use crate::steps::{self, StepEvent};

/// Maximum difference between the time of an event on the leader's clock and the time of its audit log entry.
const CLOCK_SKEW_MS: u64 = 60_000;

/// The events of a task in chronological order, as printed by `task show --timeline`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Timeline {
    /// Task ID.
    pub id: TaskId,
    /// Current state of the task.
    pub state: TaskState,
    /// Events, oldest first.
    pub timeline: Vec<Event>,
    /// Descriptions of events that are missing from the timeline because the cluster retains only part of a task's history.
    pub gaps: Vec<String>,
    /// The events of the steps of a run or a workflow, oldest first. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schema(required = false))]
    pub steps: Vec<StepEvent>,
}

/// An event in a task's timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Event {
    /// Time of the event, in Unix milliseconds.
    pub at_ms: u64,
    /// Clock that recorded the time: `leader`, or `node` for events observed only by the node that ran the attempt.
    pub clock: &'static str,
    /// Event type.
    pub what: What,
    /// Attempt number, if the event belongs to an attempt.
    pub attempt: Option<u32>,
    /// Node to which the attempt was assigned.
    pub node: Option<NodeId>,
    /// Planned end of the wait that starts with this event, such as a retry backoff, in Unix milliseconds.
    pub until_ms: Option<u64>,
    /// Additional details, such as the result of the attempt.
    pub detail: Option<String>,
    /// User who caused the event, according to the audit log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Node that received the user's request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub through: Option<NodeId>,
    /// The state that the task entered, if the event is a recorded transition.
    #[serde(skip)]
    state: Option<TaskState>,
}

/// Type of a timeline event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum What {
    /// The task was accepted.
    Submitted,
    /// The task started waiting for its start time.
    Scheduled,
    /// The task started waiting for its dependencies.
    Blocked,
    /// The task started waiting for a free slot.
    Queued,
    /// The leader assigned an attempt to a node.
    Assigned,
    /// The attempt's process started, or a run started or was resumed.
    Started,
    /// An attempt finished.
    AttemptEnded,
    /// The task started the backoff before its next attempt.
    BackingOff,
    /// Cancellation was requested while the task was running.
    CancelAsked,
    /// The task finished.
    Ended,
}

/// Sort key of an event: its time by the leader's clock, and its rank among events with the same time.
type Place = (u64, u64);

impl Timeline {
    /// Builds the timeline from a task's record.
    pub fn of(task: &TaskView) -> Self {
        let mut events = Vec::new();
        let mut add = |place: Place, event: Event| events.push((place, event));
        let origin = task.spec.origin.as_deref().map(|origin| {
            let how = match (origin.repetition, origin.backfill) {
                (true, _) => "as a repetition of",
                (false, true) => "as a backfill of",
                (false, false) => "by",
            };
            format!("{how} schedule {}", origin.schedule)
        });
        let step =
            task.spec.rules().step.as_deref().map(|of| format!("as step {} of run {}", of.step, of.run));
        let origin = step.or(origin);
        // A scheduled task's owner is the user who added the schedule, not a submitter.
        let by = task.spec.owner.as_deref().filter(|_| origin.is_none()).map(str::to_owned);
        let submitted = Event { detail: origin, by, ..event(task.submitted_ms, What::Submitted) };
        add((task.submitted_ms, 0), submitted);
        let rules = task.spec.rules();
        let gate = rules.step.as_ref().and_then(|of| of.gate.as_deref());
        let waits_for_nothing = rules.start_at_ms.is_none()
            && gate.is_none()
            && rules.delay_ms.or(rules.jitter_ms).is_none()
            && rules.after.is_empty();
        let is_deferred =
            matches!(task.state, TaskState::Scheduled | TaskState::Blocked) && task.attempt_count == 0;
        if waits_for_nothing && !is_deferred {
            add((task.submitted_ms, 1), event(task.submitted_ms, What::Queued));
        }
        // The number of the latest attempt that had finished, or been assigned, at a given time.
        let ended = |at: u64| last(task, |attempt| attempt.ended_ms.is_some_and(|ended| ended <= at));
        let assigned = |at: u64| last(task, |attempt| attempt.assigned_ms <= at);
        for step in &task.steps.steps {
            let what = match step.state {
                TaskState::Scheduled => What::Scheduled,
                TaskState::Blocked => What::Blocked,
                TaskState::Queued => What::Queued,
                TaskState::Retrying => What::BackingOff,
                TaskState::Cancelling => What::CancelAsked,
                TaskState::Running if is_run(&task.spec) && Some(step.at_ms) != task.run_started_ms => {
                    What::Started
                }
                TaskState::Running => continue,
                _ => What::Ended,
            };
            let phase = match what {
                What::CancelAsked => assigned(step.at_ms) * 10 + 5,
                _ => ended(step.at_ms) * 10 + 7,
            };
            let detail = (what == What::Ended).then(|| format!("{}; requeued later", step.state));
            let awaited = gate.map(|it| {
                it.signal.as_ref().map_or_else(|| "sleep".to_owned(), |name| format!("signal {name}"))
            });
            let detail = detail.or(awaited);
            let until_ms = step.until_ms.or(gate.and_then(|it| it.until_ms));
            let state = Some(step.state);
            add((step.at_ms, phase), Event { until_ms, state, detail, ..event(step.at_ms, what) });
        }
        if let Some(at_ms) = task.run_started_ms {
            add((at_ms, 8), event(at_ms, What::Started));
        }
        for attempt in &task.attempts {
            let of = u64::from(attempt.number) * 10;
            let its = |at_ms, what| Event {
                attempt: Some(attempt.number),
                node: Some(attempt.node.clone()),
                ..event(at_ms, what)
            };
            add((attempt.assigned_ms, of + 3), its(attempt.assigned_ms, What::Assigned));
            if let Some(at_ms) = attempt.started_ms {
                // The node's clock may place the event before the attempt's assignment or after its completion.
                let place = at_ms.clamp(
                    attempt.assigned_ms,
                    attempt.ended_ms.unwrap_or(u64::MAX).max(attempt.assigned_ms),
                );
                add((place, of + 4), Event { clock: "node", ..its(at_ms, What::Started) });
            }
            if let (Some(at_ms), Some(end)) = (attempt.ended_ms, &attempt.end) {
                let leftovers = attempt.leftovers.as_ref().map(|leftovers| format!("; {leftovers}"));
                let detail = Some(format!("{}{}", outcome(&task.spec, end), leftovers.unwrap_or_default()));
                add((at_ms, of + 6), Event { detail, ..its(at_ms, What::AttemptEnded) });
            }
        }
        if let Some(at_ms) = task.finished_ms {
            let detail = match &task.note {
                Some(note) => format!("{}: {note}", task.state),
                None => task.state.to_string(),
            };
            let detail = detail + &task.acknowledged.as_deref().map(acknowledgment).unwrap_or_default();
            let (state, detail) = (Some(task.state), Some(detail));
            add((at_ms, ended(at_ms) * 10 + 9), Event { state, detail, ..event(at_ms, What::Ended) });
        }
        // The sort is stable, so simultaneous events retain the order in which they were recorded.
        events.sort_by_key(|(place, _)| *place);
        let timeline = events.into_iter().map(|(_, event)| event).collect();
        Self { id: task.id, state: task.state, timeline, gaps: gaps(task), steps: Vec::new() }
    }

    /// Adds the steps, signals and messages of a run.
    pub fn add_steps(&mut self, run: &RunView) {
        self.steps = steps::events(run);
        self.gaps.extend(steps::gaps(run));
    }

    /// Returns the filter that selects a task's audit log entries, for [`add_callers`](Self::add_callers).
    pub fn callers_of(task: &TaskView) -> AuditFilter {
        AuditFilter {
            since_ms: Some(task.submitted_ms.saturating_sub(CLOCK_SKEW_MS)),
            on: Some(task.id.to_string()),
            limit: Some(ENTRIES_MAX),
            ..AuditFilter::default()
        }
    }

    /// Adds the users who submitted, cancelled and retried the task, from its audit log entries.
    pub fn add_callers(&mut self, entries: &[AuditEntry]) {
        // A call whose response was lost may have been executed.
        let had_effect =
            |entry: &&AuditEntry| matches!(entry.answer, AuditAnswer::Done | AuditAnswer::Unknown);
        // Go from oldest to newest, because the first of several identical requests is the one that took effect.
        for entry in entries.iter().rev().filter(had_effect) {
            let Some(method) = Method::ALL.iter().find(|it| it.declaration().name == entry.call) else {
                continue;
            };
            let event = match (method, method.declaration().task) {
                (Method::Submit | Method::ScheduleOrder, _) => {
                    self.nearest(entry, |event| event.what == What::Submitted)
                }
                (_, Some(TaskAction::Retry | TaskAction::Resume)) => {
                    self.nearest(entry, |event| event.what == What::Queued)
                }
                (_, Some(TaskAction::Cancel)) => self
                    .nearest(entry, |event| event.what == What::CancelAsked)
                    .or_else(|| self.nearest(entry, |event| event.state == Some(TaskState::Cancelled))),
                _ => None,
            };
            if let Some(event) = event.and_then(|index| self.timeline.get_mut(index))
                && event.through.is_none()
            {
                event.by = Some(entry.who.clone()).filter(|who| who != "unknown").or(event.by.take());
                event.through = Some(entry.node.clone());
            }
        }
    }

    /// Returns the index of the event closest in time to an audit log entry, among those for which `fits` returns true.
    fn nearest(&self, entry: &AuditEntry, fits: impl Fn(&Event) -> bool) -> Option<usize> {
        let distance = |event: &Event| event.at_ms.abs_diff(entry.at_ms);
        let events = self.timeline.iter().enumerate();
        let fitting = events.filter(|(_, event)| fits(event) && distance(event) <= CLOCK_SKEW_MS);
        fitting.min_by_key(|(_, event)| distance(event)).map(|(index, _)| index)
    }
}

/// Describes the outcome of an attempt of a task. A worker's handler has no exit code.
pub fn outcome(spec: &TaskSpec, end: &AttemptEnd) -> String {
    if spec.rules().poll.is_some() && proto::message::is_snoozed(end) {
        return "condition not met yet".to_owned();
    }
    if spec.rules().worker && end.is_success() { "succeeded".to_owned() } else { end.to_string() }
}

/// Describes an acknowledgment, as a suffix for the detail of a task's last event.
fn acknowledgment(annotation: &Annotation) -> String {
    let by = annotation.by.as_ref().map(|by| format!(" by {by}")).unwrap_or_default();
    let reason = annotation.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    format!("; acknowledged{by}{reason}")
}

const fn event(at_ms: u64, what: What) -> Event {
    Event {
        at_ms,
        clock: "leader",
        what,
        state: None,
        attempt: None,
        node: None,
        until_ms: None,
        detail: None,
        by: None,
        through: None,
    }
}

/// Returns the number of the newest attempt for which `holds` returns true; 0 if there is none.
fn last(task: &TaskView, holds: impl Fn(&Attempt) -> bool) -> u64 {
    task.attempts
        .iter()
        .filter(|attempt| holds(attempt))
        .map(|attempt| u64::from(attempt.number))
        .max()
        .unwrap_or(0)
}

fn gaps(task: &TaskView) -> Vec<String> {
    let mut gaps = Vec::new();
    let known = u32::try_from(task.attempts.len()).unwrap_or(u32::MAX);
    let attempts = task.attempt_count.saturating_sub(known);
    if attempts > 0 {
        gaps.push(format!(
            "{attempts} of {} attempts (the oldest finished attempts, or attempts that never started)",
            task.attempt_count
        ));
    }
    if task.steps.forgotten > 0 {
        gaps.push(format!(
            "{} state changes between the earliest and the most recent ones",
            task.steps.forgotten
        ));
    }
    gaps
}

#[cfg(test)]
mod tests {
    use proto::history::{Step, Steps};
    use proto::{ClusterId, Epoch, FencingToken, Grant, Incarnation};

    use super::*;

    fn attempt(number: u32, assigned_ms: u64, started_ms: Option<u64>, end: Option<(u64, i32)>) -> Attempt {
        Attempt {
            number,
            node: "n1".parse().expect("valid"),
            incarnation: Incarnation::from_u128(1),
            token: FencingToken { cluster: ClusterId::from_u128(1), epoch: Epoch(1) },
            grant: Grant(1),
            assigned_ms,
            started_ms,
            ended_ms: end.map(|(at, _)| at),
            end: end.map(|(_, code)| AttemptEnd::Exited { code }),
            leftovers: None,
            usage: None,
            output: None,
        }
    }

    fn told(task: &TaskView) -> Vec<(u64, What, Option<u32>)> {
        let told = Timeline::of(task).timeline;
        told.iter().map(|event| (event.at_ms, event.what, event.attempt)).collect()
    }

    #[test]
    fn a_run_starts_without_an_attempt() {
        let run: TaskView = serde_json::from_value(serde_json::json!({
            "id": TaskId::from_u128(7), "revision": 9, "spec": { "kind": "job", "rules": { "job": "backup" } },
            "state": "failed", "submitted_ms": 100, "run_started_ms": 100, "finished_ms": 300, "attempt_count": 0,
            "attempts": [], "acknowledged": { "by": "user:ada", "reason": "disk replaced" },
        }))
        .expect("a run");
        let events = [(100, What::Submitted), (100, What::Queued), (100, What::Started), (300, What::Ended)];
        assert_eq!(told(&run), events.map(|(at_ms, what)| (at_ms, what, None)));
        let detail = Timeline::of(&run).timeline.remove(3).detail;
        assert_eq!(detail.as_deref(), Some("failed; acknowledged by user:ada: disk replaced"));
    }

    #[test]
    fn a_sleep_shows_its_point_in_time() {
        let step =
            serde_json::json!({ "run": TaskId::from_u128(1), "step": "nap", "gate": { "until_ms": 900 } });
        let mut task: TaskView = serde_json::from_value(serde_json::json!({
            "id": TaskId::from_u128(7), "revision": 1, "spec": { "kind": "sleep", "rules": { "step": step } },
            "state": "blocked", "submitted_ms": 100, "attempt_count": 0, "attempts": [],
        }))
        .expect("a sleep");
        task.steps.steps.push(Step { at_ms: 100, state: TaskState::Blocked, until_ms: None });
        let event = Timeline::of(&task).timeline.remove(1);
        assert_eq!((event.what, event.until_ms), (What::Blocked, Some(900)));
    }

    #[test]
    fn one_line_for_each_thing_that_happened_and_in_order() {
        let step = |at_ms, state, until_ms| Step { at_ms, state, until_ms };
        let mut task: TaskView = serde_json::from_value(serde_json::json!({
            "id": TaskId::from_u128(7), "revision": 9, "spec": TaskSpec::new("noop", vec![]), "state": "running",
            "submitted_ms": 100, "attempt_count": 2, "attempts": [],
        }))
        .expect("a view of an older release");
        assert_eq!(told(&task), [(100, What::Submitted, None), (100, What::Queued, None)]);
        task.attempts = vec![attempt(1, 100, Some(90), Some((100, 1))), attempt(2, 400, None, None)];
        task.steps = Steps {
            steps: vec![step(100, TaskState::Retrying, Some(400)), step(400, TaskState::Queued, None)],
            forgotten: 0,
        };
        let running = [
            (100, What::Submitted, None),
            (100, What::Queued, None),
            (100, What::Assigned, Some(1)),
            // The node's clock is behind, but the event is still sorted after the assignment.
            (90, What::Started, Some(1)),
            (100, What::AttemptEnded, Some(1)),
            (100, What::BackingOff, None),
            (400, What::Queued, None),
            (400, What::Assigned, Some(2)),
        ];
        assert_eq!(told(&task), running);
        assert!(Timeline::of(&task).gaps.is_empty());
        task.steps.steps.push(step(450, TaskState::Cancelling, None));
        task.attempts[1] = attempt(2, 400, Some(430), Some((500, 143)));
        (task.state, task.finished_ms) = (TaskState::Cancelled, Some(500));
        let ended = [
            (430, What::Started, Some(2)),
            (450, What::CancelAsked, None),
            (500, What::AttemptEnded, Some(2)),
            (500, What::Ended, None),
        ];
        assert_eq!(told(&task), [&running[..], &ended].concat());

        // Missing events are not invented, but reported as gaps.
        task.attempts.remove(0);
        task.steps.forgotten = 3;
        let gaps = Timeline::of(&task).gaps;
        assert!(gaps[0].starts_with("1 of 2 attempts") && gaps[1].starts_with("3 state changes"), "{gaps:?}");
        let mut later = task.spec.clone();
        later.rules =
            Some(Box::new(proto::task::Rules { delay_ms: Some(5), ..proto::task::Rules::default() }));
        task.spec = later;
        task.steps = Steps::default();
        assert!(
            !told(&task).iter().any(|(_, what, _)| *what == What::Queued),
            "an older release did not write it down"
        );
    }
}
