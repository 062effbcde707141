//! Responses that need separately stored payloads or results. The caller reads these, so that the owner loop never waits for them.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use coord::log::BodyRef;
use futures::{StreamExt, stream};
use proto::api::{ApiError, ApiErrorKind, TaskPage};
use proto::archive::Batch;
use proto::task::TaskView;
use proto::worker::{SyncResponse, TaskResult, Unavailable, WaitResponse};
use proto::{AttemptId, TaskId};
use task_engine::{InStart, InView, Incomplete};
use tokio::time::{Instant, timeout_at};

use crate::storage::{BodyFailure, Log};

/// Number of bodies that one request reads or writes concurrently. The log combines concurrent writes and limits the traffic.
pub(crate) const CONCURRENCY: usize = 256;

/// Time limit for reading the bodies of one response. It is short because the response may renew a lease.
const READ_WITHIN: Duration = Duration::from_secs(3);

/// Time limit for reading the payloads for the previews of one page. A list is still useful without them.
const PREVIEWS_WITHIN: Duration = Duration::from_millis(250);

/// Time limit for reading the bodies of one batch for the archive.
const BATCH_READ_WITHIN: Duration = Duration::from_secs(20);

/// A position in a [`Batch`]: the index of a task, and the position in its view.
pub(crate) type InBatch = (usize, InView);

/// Completes the response. Starts whose bodies cannot be read now are omitted; the next response repeats them. Also returns
/// the attempts whose payloads are permanently missing.
pub(crate) async fn read_sync(
    incomplete: Incomplete<SyncResponse, InStart>,
    log: &Weak<dyn Log>,
) -> (SyncResponse, Vec<AttemptId>) {
    let (mut response, mut omitted, mut missing) = (incomplete.response, Vec::new(), Vec::new());
    for ((start, input), read) in read(log, incomplete.bodies, READ_WITHIN).await {
        let Some(start) = response.starts.get_mut(start) else { continue };
        match (input.and_then(|input| start.inputs.get_mut(input)), read) {
            (Some(input), read) => omitted.extend(fill(input, read).err().map(|_| start.attempt)),
            (None, Ok(payload)) => start.payload = text(&payload),
            (None, Err(failure)) => {
                omitted.push(start.attempt);
                missing.extend((failure == BodyFailure::Missing).then_some(start.attempt));
            }
        }
    }
    response.starts.retain(|start| !omitted.contains(&start.attempt));
    (response, missing)
}

/// Completes the response.
///
/// # Errors
/// A result cannot be read now.
pub(crate) async fn read_results(
    incomplete: Incomplete<WaitResponse, usize>,
    log: &Weak<dyn Log>,
) -> Result<WaitResponse, ApiError> {
    let mut response = incomplete.response;
    for (index, read) in read(log, incomplete.bodies, READ_WITHIN).await {
        let Some(task) = response.tasks.get_mut(index) else { continue };
        fill(task, read).map_err(|failure| {
            let message = format!("cannot read the result of task {}: {failure}; try again", task.id);
            ApiError::new(ApiErrorKind::NoLeader, message)
        })?;
    }
    Ok(response)
}

/// Completes the view.
///
/// # Errors
/// The payload or the result cannot be read now.
pub(crate) async fn read_view(
    incomplete: Incomplete<TaskView, InView>,
    log: &Weak<dyn Log>,
) -> Result<TaskView, ApiError> {
    let mut view = incomplete.response;
    for (position, read) in read(log, incomplete.bodies, READ_WITHIN).await {
        fill_view(&mut view, position, read)
            .map_err(|message| ApiError::new(ApiErrorKind::NoLeader, format!("{message}; try again")))?;
    }
    Ok(view)
}

/// Completes the batch.
///
/// # Errors
/// A payload or a result cannot be read now. The kind is `NoLeader` only if the task log has stopped, because the archive
/// does not report that kind as a failure.
pub(crate) async fn read_batch(
    incomplete: Incomplete<Batch, InBatch>,
    log: &Weak<dyn Log>,
) -> Result<Batch, ApiError> {
    let mut batch = incomplete.response;
    for ((index, position), read) in read(log, incomplete.bodies, BATCH_READ_WITHIN).await {
        let Some(finished) = batch.tasks.get_mut(index) else { continue };
        finished.is_result_lost |= position == InView::Result && read == Err(BodyFailure::Missing);
        fill_view(&mut finished.task, position, read).map_err(|message| {
            let is_deposed = log.strong_count() == 0;
            ApiError::new(if is_deposed { ApiErrorKind::NoLeader } else { ApiErrorKind::Unknown }, message)
        })?;
    }
    Ok(batch)
}

/// Completes the previews of a page. A row whose payload cannot be read now keeps the size as its preview.
pub(crate) async fn read_previews(incomplete: Incomplete<TaskPage, usize>, log: &Weak<dyn Log>) -> TaskPage {
    let mut page = incomplete.response;
    for (index, read) in read(log, incomplete.bodies, PREVIEWS_WITHIN).await {
        if let (Some(row), Ok(payload)) = (page.tasks.get_mut(index), read) {
            row.preview = proto::arguments::preview(&row.spec, &payload);
        }
    }
    page
}

/// A payload that is too large for its task's record.
#[derive(Debug)]
pub(crate) enum LargePayload {
    /// The content of an entry.
    Loaded(Vec<u8>),
    Stored(BodyRef),
}

/// Reads the large payloads of tasks for a search.
pub(crate) async fn read_payloads(
    locations: Vec<(TaskId, LargePayload)>,
    log: &Weak<dyn Log>,
) -> BTreeMap<TaskId, Result<Bytes, BodyFailure>> {
    let (mut payloads, mut bodies) = (BTreeMap::new(), Vec::new());
    for (id, location) in locations {
        match location {
            LargePayload::Loaded(payload) => _ = payloads.insert(id, Ok(payload.into())),
            LargePayload::Stored(body) => bodies.push((id, body)),
        }
    }
    payloads.extend(read(log, bodies, READ_WITHIN).await);
    payloads
}

fn fill_view(view: &mut TaskView, position: InView, read: Result<Bytes, BodyFailure>) -> Result<(), String> {
    match (position, read) {
        (InView::Payload, Ok(payload)) => view.spec.payload = payload.to_vec(),
        (InView::Result, Ok(result)) => view.result = Some(text(&result)),
        (_, Err(BodyFailure::Missing)) => {}
        (_, Err(failure)) => return Err(format!("cannot read the data of task {}: {failure}", view.id)),
    }
    Ok(())
}

fn fill(task: &mut TaskResult, read: Result<Bytes, BodyFailure>) -> Result<(), BodyFailure> {
    match read {
        Ok(result) => task.result = Some(text(&result)),
        Err(BodyFailure::Missing) => task.unavailable = Some(Unavailable::Expired),
        Err(failure) => return Err(failure),
    }
    Ok(())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

async fn read<P>(
    log: &Weak<dyn Log>,
    bodies: Vec<(P, BodyRef)>,
    within: Duration,
) -> Vec<(P, Result<Bytes, BodyFailure>)> {
    if bodies.is_empty() {
        return Vec::new();
    }
    let deadline = Instant::now() + within;
    let broken = |why: &str| Err(BodyFailure::Broken(why.to_owned()));
    let (positions, bodies): (Vec<_>, Vec<_>) = bodies.into_iter().unzip();
    let reads: Vec<_> = bodies.into_iter().map(|body| log.upgrade().map(|log| log.get_body(body))).collect();
    let reads: Vec<_> = reads
        .into_iter()
        .map(|read| async move {
            let Some(read) = read else { return broken("the task log has stopped") };
            timeout_at(deadline, read).await.unwrap_or_else(|_| broken("the read timed out"))
        })
        .collect();
    let results: Vec<_> = stream::iter(reads).buffered(CONCURRENCY).collect().await;
    positions.into_iter().zip(results).collect()
}
