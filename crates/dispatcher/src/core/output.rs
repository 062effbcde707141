//! Finds the place that has an attempt's output.

use attempts::{Sent, attempt_id};
use live_output::{LogQuery, Tracker};
use proto::api::{ApiError, ApiErrorKind};
use proto::{AttemptId, NodeId};
use task_engine::Now;
use task_store::READER;

use super::Core;

/// The place from which the output of an attempt can be read.
#[derive(Debug)]
pub(crate) enum Located {
    /// The runner of a node.
    Node { node: NodeId, address: String, attempt: AttemptId },
    /// The leader's buffers, because the attempt is a worker's.
    Buffer(LogQuery),
}

impl Core {
    /// Returns the place that has the output of an attempt. Number 0 represents the newest attempt. The task
    /// is retained for a while, so that the caller can continue reading.
    ///
    /// # Errors
    /// The task or the attempt does not exist, or its node is not known.
    pub(crate) fn locate(
        &mut self,
        now: Now,
        tracker: &Tracker,
        prefix: &str,
        number: u32,
    ) -> Result<Located, ApiError> {
        let id = self.db().find(prefix)?.id();
        self.engine.hold(id, READER);
        let task = self.engine.task(id)?;
        let number = if number == 0 { task.attempt_count } else { number };
        let missing = |message| Err(ApiError::new(ApiErrorKind::NotFound, message));
        if task.run.is_some() {
            return missing(format!(
                "task {id} is a run, whose steps have their own output; see taskd job status {id}"
            ));
        }
        if task.attempt_count == 0 {
            return missing(format!(
                "task {} has no attempts yet; see taskd task why {}",
                task.id(),
                task.id()
            ));
        }
        let Some(attempt) = task.attempt(number) else {
            return missing(format!(
                "task {} has no record of attempt {number}; the latest attempt is {}",
                task.id(),
                task.attempt_count
            ));
        };
        // The node may have output under this ID from an earlier task.
        let sent = self.engine.attempts().get(attempt_id(id, number)).map(|open| open.sent);
        // A worker writes output before its next request confirms the start.
        let is_unconfirmed = sent == Some(Sent::InFlight) && !task.is_for_worker();
        if sent == Some(Sent::Unsent) || is_unconfirmed || task.never_started(number) {
            return missing(format!("attempt {number} of task {id} has not started, so it has no output"));
        }
        if task.is_for_worker() {
            return Ok(Located::Buffer(tracker.log_query(now, task, attempt)));
        }
        match self.engine.fleet().get(&attempt.node).filter(|runner| !runner.address.is_empty()) {
            Some(runner) => Ok(Located::Node {
                node: attempt.node.clone(),
                address: runner.address.clone(),
                attempt: attempt_id(task.id(), number),
            }),
            None => missing(format!(
                "the output of attempt {number} is on node {}, which is not currently a cluster member",
                attempt.node
            )),
        }
    }
}
