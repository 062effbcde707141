//! The large payloads of a workflow's steps, and the payload of a restarted workflow.

use coord::log::BodyRef;
use proto::TaskId;
use proto::job::PAYLOAD_BYTES_MAX;
use task_store::{Owner, PAYLOAD_ENTRIES, Task};

use super::Engine;

/// Upper bound on the payloads that are discarded at once, in bytes. Each is parsed for its preview.
const DISCARDED_BYTES_MAX: u64 = 8 << 20;

impl Engine {
    /// Moves the payload of a new step to an entry if it is too large for the record.
    pub(super) fn move_large_payload(&mut self, task: &mut Task) {
        if task.is_in_workflow() && task.spec.payload.len() > PAYLOAD_BYTES_MAX {
            self.db.retain_version(task.id(), &task.spec);
            let payload = std::mem::take(&mut task.spec.payload);
            task.entry_payload_bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
            self.db.put_entry(Owner::Task(task.id()), &entry_name(0), &String::from_utf8_lossy(&payload));
        }
    }

    /// Stores the payload of a workflow that has just restarted. The original one remains, because a repeated submission is
    /// compared with it.
    pub(super) fn replace_payload(&mut self, id: TaskId, payload: &str) {
        let count = self.db.get(id).map_or(0, restarts);
        self.db.put_entry(Owner::Task(id), &entry_name(count), payload);
        if count > 1 {
            self.db.remove_entry(Owner::Task(id), &entry_name(count - 1));
        }
    }

    /// Replaces the payloads that successful steps no longer need with their previews.
    pub(super) fn discard_payloads(&mut self) {
        let replace = |task: &Task| {
            let text = proto::arguments::placeholder(&task.spec, self.payload_of(task).0.as_bytes());
            (task.id(), restarts(task), text)
        };
        let mut bytes = 0;
        let steps = self.db.unused_payloads().take_while(|task| {
            bytes += task.payload_bytes();
            bytes <= DISCARDED_BYTES_MAX
        });
        for (id, restarts, text) in Vec::from_iter(steps.map(replace)) {
            self.db.remove_entry(Owner::Task(id), &entry_name(0));
            self.db.remove_entry(Owner::Task(id), &entry_name(restarts));
            self.db.change(id, |task| {
                task.spec.payload = text.into_bytes();
                task.entry_payload_bytes = 0;
                let step = task.spec.rules.as_mut().and_then(|rules| rules.step.as_mut());
                step.into_iter().for_each(|of| of.discards_payload = false);
            });
        }
    }

    /// Returns the payload that a worker receives for a task, or else its location.
    pub(super) fn payload_of<'a>(&self, task: &'a Task) -> (String, Option<&'a BodyRef>) {
        match restarts(task) {
            0 if task.entry_payload_bytes == 0 => {
                (String::from_utf8_lossy(&task.spec.payload).into_owned(), task.body.as_ref())
            }
            count => (self.db.entry(Owner::Task(task.id()), &entry_name(count)).unwrap_or_default(), None),
        }
    }
}

fn restarts(task: &Task) -> u32 {
    task.run.as_ref().map_or(0, |record| record.restarts())
}

/// Returns the name of a payload's entry. It changes with each restart, because an entry is written before the record.
fn entry_name(restarts: u32) -> String {
    format!("{PAYLOAD_ENTRIES}{restarts}")
}
