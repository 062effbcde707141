//! Detects idempotency keys that were reused for a different task.
//!
//! [`Submitted`] is a released enum and cannot carry the result, so this takes a second call. The call is advisory: if it fails, or
//! a node is too old for it, the result is unknown.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::api::{Submission, Submitted, call};
use proto::value::{Reference, ValueId};
use proto::{ClusterId, Epoch};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, timeout_at};

use crate::submit::{batches, wait_for_known};
use crate::{Client, Repeat, TimeLimits, values};

/// Time limit for the whole comparison, which delays the report of tasks that are already acknowledged.
const COMPARE_WITHIN: Duration = Duration::from_secs(3);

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
/// the key matched no task, or if the result is unknown. Results that do not arrive within 3 seconds in total are unknown.
pub async fn differences(
    client: &Client,
    tasks: Vec<Submission>,
    results: &[Submitted],
) -> Vec<Option<bool>> {
    let mut differs = vec![None; tasks.len()];
    let (indices, mut tasks) = repeated(tasks, results);
    for task in tasks.iter_mut().filter(|task| values::needs_upload(&task.spec)) {
        let payload = std::mem::take(&mut task.spec.payload);
        let hashing = lifecycle::spawn_blocking(move || placeholder(&payload));
        let Ok(reference) = hashing.await else { return differs };
        task.spec.payload = reference.text().into_bytes();
    }
    let batches = batches(&tasks, &(0..tasks.len()).collect::<Vec<_>>());
    let tasks = &tasks;
    let compared = until_deadline(batches, move |batch| async move {
        let tasks = batch.iter().map(|&i| tasks[i].clone()).collect();
        client.call(TimeLimits::short(), Repeat::No, call::compare_tasks(tasks)).await.ok()
    });
    for (i, result) in compared.await {
        differs[indices[i]] = result;
    }
    differs
}

/// Returns a reference that represents a large payload in a comparison, which examines only its digest.
fn placeholder(payload: &[u8]) -> Reference {
    let id = ValueId { cluster: ClusterId::from_u128(0), epoch: Epoch(0), random: 0 };
    Reference::new(id, payload.len() as u64, Sha256::digest(payload).into(), b"")
}

/// Compares one batch after another until one fails or [`COMPARE_WITHIN`] has passed. Returns the results so far with their indices.
async fn until_deadline<F>(
    batches: Vec<Vec<usize>>,
    compare: impl Fn(Vec<usize>) -> F,
) -> Vec<(usize, Option<bool>)>
where
    F: Future<Output = Option<Vec<Option<bool>>>>,
{
    let deadline = Instant::now() + COMPARE_WITHIN;
    let mut results = Vec::new();
    for batch in batches {
        let Ok(Some(compared)) = timeout_at(deadline, compare(batch.clone())).await else { break };
        results.extend(batch.into_iter().zip(compared));
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_batches_share_one_deadline() {
        let begun = Instant::now();
        let results = until_deadline(vec![vec![0], vec![1], vec![2]], |_| async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            Some(vec![Some(true)])
        });
        assert_eq!(results.await, [(0, Some(true))]);
        assert_eq!(begun.elapsed().as_secs(), 3);
    }
}
