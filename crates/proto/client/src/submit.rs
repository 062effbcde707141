//! Splits submissions into batches of one call each, and retries them with the same IDs until they have a final result.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind, Submission, Submitted, call};
use proto::task::TaskSpec;
use proto::{BATCH_BYTES_MAX, BATCH_TASKS_MAX, TaskId};
use tokio::time::Instant;

use super::{ATTEMPT, CallError, Client, Repeat, TimeLimits, backoff, values};

/// The timeout for one node's response to a submission. It is longer than usual, because ZooKeeper must write the tasks to disk.
const SUBMIT_ATTEMPT: Duration = Duration::from_secs(10);
/// Time within which submitted work starts after a fault, if a working leader is possible.
const PROGRESS_WITHIN: Duration = Duration::from_secs(20);
/// The maximum number of tasks in a batch that uses the shorter, usual timeout if the client has other addresses. A node that
/// cannot forward the batch must not use up [`PROGRESS_WITHIN`].
const SMALL_BATCH_TASKS_MAX: usize = 16;
/// The minimum remaining time for retrying a submission. With less, the response would probably be lost, and the caller would not
/// know whether the task was queued.
const SUBMIT_AGAIN_MIN: Duration = Duration::from_millis(100);

impl Client {
    /// Submits a task with a new random ID, retrying for up to `within`.
    ///
    /// # Errors
    /// Returns an error if no node responded. See [`submit_all`](Self::submit_all).
    pub async fn submit_spec(&self, spec: TaskSpec, within: Duration) -> Result<Submitted, CallError> {
        let results = self.submit_all(vec![Submission { id: draw_id(), spec }], within).await?;
        results.into_iter().next().ok_or_else(|| too_few().into())
    }

    /// Submits tasks and returns one result per task, in the same order. If no node responds or the cluster has no leader,
    /// retries with the same IDs for up to `within`. The payload of a worker task is uploaded first if it
    /// exceeds [`PAYLOAD_BYTES_MAX`](proto::PAYLOAD_BYTES_MAX), and `within` then applies to each request.
    ///
    /// # Errors
    /// Returns an error only if no node could be reached or responded, so that the outcome of every task is unknown. Rejections
    /// and unknown outcomes of individual tasks are reported in the returned list.
    pub async fn submit_all(
        &self,
        tasks: Vec<Submission>,
        within: Duration,
    ) -> Result<Vec<Submitted>, CallError> {
        self.submit_each(tasks, within, |_, _| ()).await
    }

    /// Like [`submit_all`](Self::submit_all), but calls `on_result` with the index and result of each task as soon as the result
    /// arrives. This lets a caller that stops early determine which tasks were accepted. If `on_result` is called more than once
    /// for a task, the last result applies.
    ///
    /// # Errors
    /// Returns an error if no node responded. See [`submit_all`](Self::submit_all).
    ///
    /// # Cancel safety
    /// If the future is dropped, the tasks in the request in flight may or may not have been accepted.
    pub async fn submit_each(
        &self,
        tasks: Vec<Submission>,
        within: Duration,
        on_result: impl FnMut(usize, &Submitted),
    ) -> Result<Vec<Submitted>, CallError> {
        if tasks.iter().any(|task| values::needs_upload(&task.spec)) {
            return Box::pin(values::submit_each(self, tasks, within, on_result)).await;
        }
        self.submit_inline(tasks, within, on_result).await
    }

    /// Like [`submit_each`](Self::submit_each), but uploads nothing.
    pub(crate) async fn submit_inline(
        &self,
        mut tasks: Vec<Submission>,
        within: Duration,
        mut on_result: impl FnMut(usize, &Submitted),
    ) -> Result<Vec<Submitted>, CallError> {
        let begun = Instant::now();
        let deadline = begun + within;
        let mut results: Vec<Option<Submitted>> = vec![None; tasks.len()];
        let mut backoff = backoff();
        loop {
            let pause = backoff.next_delay();
            let open: Vec<usize> = (0..tasks.len()).filter(|&i| !is_settled(results[i].as_ref())).collect();
            if open.is_empty() {
                break;
            }
            // Send the batches sequentially, because a task must exist before another can depend on it.
            'batches: for batch in batches(&tasks, &open) {
                let limits = limits(begun, deadline, self.addresses.len(), batch.len());
                let submission = || call::submit(batch.iter().map(|&i| tasks[i].clone()).collect());
                match self.call_with(limits, Repeat::Yes, submission).await {
                    Ok(got) if got.len() == batch.len() => {
                        let mut known = BTreeMap::new();
                        for (&i, submitted) in batch.iter().zip(got) {
                            if let Submitted::Existing { id, .. } = submitted
                                && id != tasks[i].id
                            {
                                known.insert(tasks[i].id, id);
                            }
                            on_result(i, &submitted);
                            results[i] = Some(submitted);
                        }
                        wait_for_known(&mut tasks, &known);
                    }
                    Ok(_) => return Err(too_few().into()),
                    Err(CallError::Api(error)) => {
                        for &i in &batch {
                            results[i] = Some(merge_rejection(results[i].take(), error.clone()));
                        }
                        break 'batches;
                    }
                    // Retain the results so far and retry, because the next attempt may return the lost result.
                    Err(error)
                        if results.iter().any(Option::is_some)
                            || matches!(error, CallError::NoAnswer { .. })
                                && Instant::now() + pause < deadline =>
                    {
                        for &i in &batch {
                            results[i] = Some(merge_rejection(results[i].take(), lost_call(&error)));
                        }
                        break 'batches;
                    }
                    Err(error) => return Err(error),
                }
            }
            let settled = results.iter().all(|submitted| is_settled(submitted.as_ref()));
            if settled || Instant::now() + pause + SUBMIT_AGAIN_MIN >= deadline {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        Ok(results.into_iter().map(|submitted| submitted.unwrap_or_else(unsent)).collect())
    }
}

/// Returns the result of a task that follows one whose submission has failed.
pub(super) fn unsent() -> Submitted {
    Submitted::Refused(ApiError::new(ApiErrorKind::NoLeader, "the task was not sent: submit it again"))
}

/// Returns the error of the tasks in a call to which no node has responded.
pub(super) fn lost_call(error: &CallError) -> ApiError {
    let kind = match error {
        CallError::Unreachable(_) => ApiErrorKind::NoLeader,
        _ => ApiErrorKind::Unknown,
    };
    ApiError::new(kind, error.to_string())
}

/// Returns the time limits of one batch of `tasks` tasks, in a submission that began at `begun`.
fn limits(begun: Instant, deadline: Instant, addresses: usize, tasks: usize) -> TimeLimits {
    let may_switch = addresses > 1 && tasks <= SMALL_BATCH_TASKS_MAX;
    TimeLimits {
        deadline,
        reach_by: deadline,
        attempt: if may_switch { ATTEMPT } else { SUBMIT_ATTEMPT },
        target: may_switch.then(|| begun + PROGRESS_WITHIN),
    }
}

/// Rewrites dependencies to refer to existing tasks. A task that matched an idempotency key has a different ID than the one that
/// was submitted.
pub(super) fn wait_for_known(tasks: &mut [Submission], known: &BTreeMap<TaskId, TaskId>) {
    if known.is_empty() {
        return;
    }
    for rules in tasks.iter_mut().filter_map(|task| task.spec.rules.as_mut()) {
        for dependency in &mut rules.after {
            dependency.task = known.get(&dependency.task).copied().unwrap_or(dependency.task);
        }
    }
}

/// Returns a new random task ID.
pub fn draw_id() -> TaskId {
    TaskId::from_u128(rand::random())
}

pub(super) fn too_few() -> ApiError {
    ApiError::new(ApiErrorKind::Internal, "the node did not return a result for every task")
}

/// Returns the result for a rejected task. If the cluster had no leader this time, but an earlier attempt has an unknown outcome,
/// the outcome stays unknown.
fn merge_rejection(before: Option<Submitted>, error: ApiError) -> Submitted {
    match before {
        Some(Submitted::Refused(before))
            if before.kind == ApiErrorKind::Unknown && error.kind == ApiErrorKind::NoLeader =>
        {
            Submitted::Refused(before)
        }
        _ => Submitted::Refused(error),
    }
}

/// Returns true if a task's result is final, so that the task need not be resubmitted.
pub(super) fn is_settled(submitted: Option<&Submitted>) -> bool {
    match submitted {
        None => false,
        Some(Submitted::Refused(error)) => {
            !matches!(error.kind, ApiErrorKind::NoLeader | ApiErrorKind::Unknown)
        }
        Some(_) => true,
    }
}

/// Splits the tasks at the positions `open` into groups that are small enough for one call.
pub(super) fn batches(tasks: &[Submission], open: &[usize]) -> Vec<Vec<usize>> {
    let mut batches: Vec<Vec<usize>> = Vec::new();
    let mut bytes = 0;
    for &i in open {
        let size = tasks[i].spec.payload.len();
        match batches.last_mut() {
            Some(batch) if batch.len() < BATCH_TASKS_MAX && bytes + size <= BATCH_BYTES_MAX => {
                bytes += size;
                batch.push(i);
            }
            _ => {
                bytes = size;
                batches.push(vec![i]);
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    /// While the leader is impaired, every node times out. An attempt at the former leader may begin just after its handover.
    #[test]
    fn an_unresponsive_node_leaves_time_for_another_before_work_has_to_start() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        for (addresses, tasks, from_ms, until_ms) in [
            (3, 1, 0, 5_000),
            (3, 1, 10_000, 15_000),
            (3, 1, 15_000, 17_500),
            (3, 1, 18_500, 19_500),
            // The full timeout applies again, so that a slow path still works.
            (3, 1, 20_500, 25_500),
            (3, 1, 28_000, 30_000),
            (1, 1, 15_000, 25_000),
            (3, SMALL_BATCH_TASKS_MAX + 1, 15_000, 25_000),
        ] {
            let until = limits(begun, at(30_000), addresses, tasks).attempt_deadline(at(from_ms));
            assert_eq!(until, at(until_ms), "{addresses} addresses, {tasks} tasks, from {from_ms} ms");
        }
    }
}
