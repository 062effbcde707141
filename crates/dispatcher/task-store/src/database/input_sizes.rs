//! The total size of the inputs of each unfinished worker task that has enough of them to reach the limit.
//!
//! An outcome changes the totals of its consumers by a difference, so a wide fan-in takes linear time.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::worker::{INPUTS_BYTES_MAX, RESULT_BYTES_MAX, is_join};

use super::Database;
use crate::record::{Owner, Returned};

/// Size of an input in a response without its result or error, in bytes.
pub const INPUT_BYTES: usize = 100;

/// Number of inputs below which their results cannot exceed [`INPUTS_BYTES_MAX`].
const INPUTS_MIN: usize = INPUTS_BYTES_MAX / RESULT_BYTES_MAX;

#[derive(Debug, Default)]
pub(super) struct InputSizes(BTreeMap<TaskId, Inputs>);

#[derive(Debug, Default)]
struct Inputs {
    bytes: usize,
    each: BTreeMap<TaskId, Input>,
}

#[derive(Debug)]
struct Input {
    /// The number of times that the consumer receives the input, which can be reached through several joins.
    count: usize,
    bytes: usize,
}

impl InputSizes {
    pub(super) fn remove(&mut self, consumer: TaskId) {
        self.0.remove(&consumer);
    }
}

impl Database {
    /// Returns the consumers of a task whose inputs can reach the limit. Each comes with the present size of
    /// its inputs in bytes, and the number of times that it receives this one.
    pub fn input_sizes(&self, id: TaskId) -> impl Iterator<Item = (TaskId, usize, usize)> {
        self.worker_tasks.consumers_of(id).filter_map(move |consumer| {
            let inputs = self.input_sizes.0.get(&consumer)?;
            Some((consumer, inputs.bytes, inputs.each.get(&id)?.count))
        })
    }

    /// Begins to track the size of a task's inputs. `dependencies` includes the joins.
    pub(super) fn measure_inputs(&mut self, consumer: TaskId, dependencies: &[TaskId]) {
        if dependencies.len() < INPUTS_MIN {
            return;
        }
        let mut inputs = Inputs::default();
        for id in dependencies.iter().filter(|id| !self.get(**id).is_some_and(|task| is_join(&task.spec))) {
            let input = inputs.each.entry(*id).or_insert(Input { count: 0, bytes: self.outcome_bytes(*id) });
            input.count += 1;
            inputs.bytes += INPUT_BYTES + input.bytes;
        }
        self.input_sizes.0.insert(consumer, inputs);
    }

    /// Updates the totals after a task has got, changed or lost its outcome.
    pub(super) fn measure_outcome(&mut self, id: TaskId) {
        if self.input_sizes.0.is_empty() || !self.is_input(id) {
            return;
        }
        let bytes = self.outcome_bytes(id);
        for consumer in self.worker_tasks.consumers_of(id) {
            if let Some(inputs) = self.input_sizes.0.get_mut(&consumer)
                && let Some(input) = inputs.each.get_mut(&id)
            {
                inputs.bytes = inputs.bytes + input.count * bytes - input.count * input.bytes;
                input.bytes = bytes;
            }
        }
    }

    /// Returns the size of a finished task's result or error, in bytes.
    fn outcome_bytes(&self, id: TaskId) -> usize {
        match self.get(id).filter(|task| task.state().is_final()).and_then(|task| task.returned.as_deref()) {
            Some(Returned::Entry) => self.entries.data_bytes(Owner::Task(id), Returned::RESULT_ENTRY),
            returned => returned.map_or(0, Returned::bytes),
        }
    }
}
