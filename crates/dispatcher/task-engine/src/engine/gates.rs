//! Gates: blocked steps that a timer, a signal or a message finishes. The deadline and the signal are in the task's record.

use std::time::Duration;

use placement::Now;
use proto::TaskId;
use proto::gate::{self, Received};
use proto::task::TaskState;
use task_store::Returned;

use super::Engine;
use super::control::Control;
use crate::describe::span;

/// Delay after which the timeout of a gate is checked again, while its topic has an unread message.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

impl Engine {
    /// Sets the timer of an open gate. Has no effect on other tasks.
    pub(super) fn await_gate(&mut self, now: Now, id: TaskId) {
        let Some(task) = self.db.get(id) else { return };
        if let Some(left_ms) =
            task.gate().and_then(|it| gate::remaining_ms(it, task.submitted_ms, now.wall_ms))
        {
            self.waiting.delay(id, now.at + Duration::from_millis(left_ms));
        }
    }

    /// Finishes a gate whose time has passed. Returns false if the task is not a gate.
    pub(super) fn expire_gate(&mut self, now: Now, id: TaskId) -> bool {
        let task = self.db.get(id);
        let Some((gate, of)) = task.and_then(|task| task.gate().zip(task.step_of())) else { return false };
        // The message has arrived in time. The gate receives it once the workflow waits again.
        if gate
            .topic
            .as_ref()
            .is_some_and(|topic| self.db.unread_messages(of.run).any(|it| it.topic == topic))
        {
            self.waiting.delay(id, now.at + RECHECK_AFTER);
            return true;
        }
        let limit = match gate.until_ms {
            Some(ms) => format!("by {}", text::date_in_seconds(ms)),
            None => format!("within {}", span(Duration::from_millis(gate.wait_ms.unwrap_or(0)))),
        };
        match gate::event(gate).map(|event| format!("{event} did not arrive {limit}")) {
            Some(note) => self.finish(now, id, TaskState::TimedOut, Some(&note)),
            None => self.finish(now, id, TaskState::Succeeded, None),
        }
        true
    }
}

impl Control<'_> {
    /// Finishes the gates of a run whose time has passed, so that an event that arrives now follows them.
    pub fn expire_gates(&mut self, now: Now, run: TaskId) {
        let gates =
            self.db.unfinished_steps(run).filter(|id| self.db.get(*id).is_some_and(|it| it.gate().is_some()));
        let mut due: Vec<_> = gates.filter_map(|id| Some((self.waiting.delayed_until(id)?, id))).collect();
        due.retain(|(at, _)| *at <= now.at);
        due.sort_unstable();
        for (_, id) in due {
            self.0.stop_waiting(id);
            self.0.expire_gate(now, id);
        }
    }

    /// Finishes an open gate with a signal or a message, whose value becomes the result.
    pub fn signal_gate(&mut self, now: Now, id: TaskId, received: Received, value: &str) {
        let name = self.db.get(id).and_then(|task| task.gate()?.signal.as_deref()).unwrap_or_default();
        let note = received.rejected.then(|| {
            let by = received.by.as_ref().map(|by| format!(" by {by}")).unwrap_or_default();
            let reason = if value == "null" { String::new() } else { format!(": {value}") };
            format!("signal {name} was rejected{by}{reason}")
        });
        let state = if received.rejected { TaskState::Failed } else { TaskState::Succeeded };
        self.0.stop_waiting(id);
        self.0.db.change(id, |task| {
            task.returned = Some(Box::new(Returned::Result(value.into())));
            if let Some(gate) = task.spec.rules.as_mut().and_then(|it| it.step.as_mut()?.gate.as_mut()) {
                gate.received = Some(received);
            }
        });
        self.0.finish(now, id, state, note.as_deref());
    }
}
