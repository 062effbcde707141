//! Submits tasks of which some have large payloads.
//!
//! Such a task is uploaded and submitted alone, before any later task. A later task can therefore depend on
//! it, and no upload expires while others are in progress.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proto::PAYLOAD_BYTES_MAX;
use proto::api::{ApiError, ApiErrorCode, ApiErrorKind, Submission, Submitted};
use proto::task::TaskSpec;

use super::{Purpose, Transfers, UPLOADS_MAX, Value, is_temporary};
use crate::submit::{is_settled, lost_call, unsent, wait_for_known};
use crate::{CallError, Client};

/// Returns true if the payload of a task has to become a large value.
pub(crate) fn needs_upload(spec: &TaskSpec) -> bool {
    spec.payload.len() > PAYLOAD_BYTES_MAX && spec.rules().worker
}

/// Implements [`Client::submit_each`]. `within` applies to each request separately.
pub(crate) async fn submit_each(
    client: &Client,
    tasks: Vec<Submission>,
    within: Duration,
    mut on_result: impl FnMut(usize, &Submitted),
) -> Result<Vec<Submitted>, CallError> {
    let total = tasks.len();
    let mut rest = VecDeque::from(tasks);
    let mut results = Vec::with_capacity(total);
    let mut known = BTreeMap::new();
    let mut uploader = Uploader { client, within, retry_for: within };
    while !rest.is_empty() {
        let small = rest.iter().take_while(|task| !needs_upload(&task.spec)).count();
        let mut group: Vec<_> = rest.drain(..small.max(1)).collect();
        wait_for_known(&mut group, &known);
        let ids: Vec<_> = group.iter().map(|task| task.id).collect();
        let first = results.len();
        let outcome = match group.pop_if(|_| small == 0) {
            Some(large) => uploader.submit(large).await.inspect(|got| on_result(first, &got[0])),
            None => client.submit_inline(group, within, |index, got| on_result(first + index, got)).await,
        };
        match outcome {
            Ok(got) => results.extend(got),
            Err(error) if results.is_empty() => return Err(error),
            Err(error) => results.resize(first + ids.len(), Submitted::Refused(lost_call(&error))),
        }
        for (submitted_id, result) in ids.into_iter().zip(&results[first..]) {
            if let Submitted::Existing { id, .. } = result {
                known.insert(submitted_id, *id);
            }
        }
        if !results[first..].iter().all(|result| is_settled(Some(result))) {
            break;
        }
    }
    results.resize_with(total, unsent);
    Ok(results)
}

struct Uploader<'a> {
    client: &'a Client,
    within: Duration,
    /// Zero after a failure, so that an outage of the storage delays a batch only once.
    retry_for: Duration,
}

impl Uploader<'_> {
    /// Uploads a task's payload and submits the task, again if the leader does not know the reference.
    /// Returns exactly one result.
    async fn submit(&mut self, mut task: Submission) -> Result<Vec<Submitted>, CallError> {
        let transfers = Transfers::over(self.client);
        let value = match Value::new(std::mem::take(&mut task.spec.payload)).await {
            Ok(value) => value,
            Err(error) => return rejection(&task, error.into()),
        };
        let mut uploads = 1;
        loop {
            let uploaded = transfers.upload(&value, Purpose::Payload(&task.spec.kind), self.retry_for).await;
            self.retry_for = if uploaded.is_ok() { self.within } else { Duration::ZERO };
            match uploaded {
                Ok(reference) => task.spec.payload = reference.text().into_bytes(),
                Err(error) => return rejection(&task, error),
            }
            let results = self.client.submit_inline(vec![task.clone()], self.within, |_, _| ()).await?;
            match results[..] {
                [Submitted::Refused(ApiError { code: Some(ApiErrorCode::StaleValue), .. })]
                    if uploads < UPLOADS_MAX =>
                {
                    uploads += 1;
                }
                _ => return Ok(results),
            }
        }
    }
}

/// Returns the result of a task whose upload has failed. It is not "unknown": the task was not sent.
fn rejection(task: &Submission, error: CallError) -> Result<Vec<Submitted>, CallError> {
    let message = format!("cannot upload the payload of {}: {error}", task.spec.kind);
    let error = match error {
        CallError::Unreachable(_) => return Err(error),
        CallError::Api(error) if !is_temporary(&error.clone().into()) => ApiError { message, ..error },
        CallError::Api(_) | CallError::NoAnswer { .. } => ApiError::new(ApiErrorKind::Full, message),
    };
    Ok(vec![Submitted::Refused(error)])
}
