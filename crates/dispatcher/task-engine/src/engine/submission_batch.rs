//! The tasks of one request, whose admission can take several turns.

use std::collections::BTreeMap;

use coord::log::BodyRef;
use lifecycle::TimeSlice;
use proto::TaskId;
use proto::api::{Submission, Submitted};

/// A request whose tasks are submitted in their order.
#[derive(Debug)]
pub struct SubmissionBatch {
    pending: std::vec::IntoIter<(Submission, Option<BodyRef>)>,
    /// For each submitted ID of a task that exists under another ID, that ID. Dependencies are redirected to
    /// it.
    known: BTreeMap<TaskId, TaskId>,
    responses: Vec<Submitted>,
}

impl SubmissionBatch {
    /// Creates a batch. Large payloads have already been stored separately.
    pub fn new(submissions: Vec<(Submission, Option<BodyRef>)>) -> Self {
        let responses = Vec::with_capacity(submissions.len());
        Self { pending: submissions.into_iter(), known: BTreeMap::new(), responses }
    }

    /// Passes tasks to `submit` until `slice` is over. Returns true if all tasks have a response.
    pub fn advance(
        &mut self,
        mut slice: TimeSlice,
        mut submit: impl FnMut(Submission, Option<BodyRef>) -> Submitted,
    ) -> bool {
        while !slice.is_over()
            && let Some((mut submission, body)) = self.pending.next()
        {
            let requested_id = submission.id;
            if submission.spec.rules().repeats.is_none() {
                // A client may submit a copy of a stored task. For a repetition, the receiving node sets it.
                submission.spec.nominal = None;
            }
            for dependency in submission.spec.rules.iter_mut().flat_map(|rules| &mut rules.after) {
                dependency.task = self.known.get(&dependency.task).copied().unwrap_or(dependency.task);
            }
            let response = submit(submission, body);
            if let Submitted::Existing { id, .. } = response
                && id != requested_id
            {
                self.known.insert(requested_id, id);
            }
            self.responses.push(response);
            slice.spend(1);
        }
        self.pending.len() == 0
    }

    /// Returns the IDs of the tasks that have been accepted or found so far.
    pub fn task_ids(&self) -> impl Iterator<Item = TaskId> {
        self.responses.iter().filter_map(|response| match response {
            Submitted::Accepted { id } | Submitted::Existing { id, .. } => Some(*id),
            Submitted::Refused(_) => None,
        })
    }

    /// Returns the responses of the tasks that have been submitted.
    pub fn into_responses(self) -> Vec<Submitted> {
        self.responses
    }

    /// Returns the stored payloads of the tasks that have not been submitted.
    pub fn into_unused_bodies(self) -> impl Iterator<Item = BodyRef> {
        self.pending.filter_map(|(_, body)| body)
    }
}
