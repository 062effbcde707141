//! Detects idempotency keys that were reused for a different task.
//!
//! [`Submitted`] is a released enum and cannot carry the result, so this takes a second call. The call is advisory: if it fails, or
//! a node is too old for it, the result is unknown.

use std::collections::BTreeMap;

use proto::api::{Submission, Submitted, Via};

use crate::submit::{batches, wait_for_known};
use crate::{Client, Repeat, TimeLimits};

/// Returns the submissions with an idempotency key that matched an existing task, and their indices in `tasks`. They are prepared for
/// [`Api::compare_tasks`](proto::api::Api::compare_tasks): their IDs and dependencies name the existing tasks.
pub fn repeated(tasks: Vec<Submission>, results: &[Submitted]) -> (Vec<usize>, Vec<Submission>) {
    let (mut indices, mut repeated, mut existing) = (Vec::new(), Vec::new(), BTreeMap::new());
    for (index, (mut task, result)) in tasks.into_iter().zip(results).enumerate() {
        if let (Submitted::Existing { id, .. }, Some(_)) = (result, &task.spec.idempotency_key) {
            existing.insert(task.id, *id);
            (task.id, task.spec.owner) = (*id, None);
            indices.push(index);
            repeated.push(task);
        }
    }
    wait_for_known(&mut repeated, &existing);
    (indices, repeated)
}

/// Returns for each of the submitted `tasks` whether it differs from the existing task that its idempotency key matched. `None` if
/// the key matched no task, or if the result is unknown.
pub async fn differences(
    client: &Client,
    tasks: Vec<Submission>,
    results: &[Submitted],
) -> Vec<Option<bool>> {
    let mut differs = vec![None; tasks.len()];
    let (indices, tasks) = repeated(tasks, results);
    for batch in batches(&tasks, &(0..tasks.len()).collect::<Vec<_>>()) {
        let compared = client.call_since("0.3.0", TimeLimits::short(), Repeat::No, |api, context| {
            let tasks = batch.iter().map(|&i| tasks[i].clone()).collect();
            async move { api.compare_tasks(context, Via::Client, tasks).await }
        });
        let Ok(compared) = compared.await else { break };
        for (&i, result) in batch.iter().zip(compared) {
            differs[indices[i]] = result;
        }
    }
    differs
}
