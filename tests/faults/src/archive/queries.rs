//! Compares the responses of taskd with the files in the store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{CallError, Client};
use proto::TaskId;
use proto::api::{ApiErrorKind, ListFilter};
use proto::task::TaskState;
use tokio::task::JoinSet;

use super::objects::{Objects, Output, Record};
use super::site::Site;
use super::workload::join;

/// The number of tasks that are requested concurrently.
const CONCURRENCY: usize = 4;
/// The number of times that a request is repeated after a timeout or a leader change, which a busy machine can cause.
const REPEATS_MAX: usize = 10;

/// Checks the history list on every running node, and the state and output of one in `stride` tasks, on the nodes in turn.
pub(super) fn check(site: &Site, objects: &Objects, stride: usize) -> Result<()> {
    site.wait_archived()?;
    let clients = site.running().into_iter().map(|node| site.client(&[node]).map(Arc::new));
    let clients = clients.collect::<Result<Vec<_>>>()?;
    for client in &clients {
        // An error is an allowed response while an index is incomplete, but a wrong list is not.
        let mut listed = site.eventually(|| site.runtime.block_on(history(client)))?;
        for record in objects.newest() {
            let entries = listed.remove(&record.id).unwrap_or_default();
            ensure!(
                entries == [(record.revision, record.state)],
                "the history lists {record:?} as {entries:?}"
            );
        }
        ensure!(listed.is_empty(), "the history lists tasks that are not in the files: {listed:?}");
    }
    site.runtime.block_on(async {
        let mut requests = JoinSet::new();
        for (record, client) in objects.newest().step_by(stride).zip(clients.iter().cycle()) {
            site.cluster.interrupt.check()?;
            let output = objects.outputs.get(&(record.id, record.attempt_count));
            requests.spawn(compare(
                Arc::clone(client),
                record.clone(),
                output.map(Output::text).transpose()?,
            ));
            if requests.len() >= CONCURRENCY
                && let Some(joined) = requests.join_next().await
            {
                joined??;
            }
        }
        join(&mut requests).await
    })
}

/// Returns the revision and state of every entry in the history list.
async fn history(client: &Client) -> Result<BTreeMap<TaskId, Vec<(u64, TaskState)>>> {
    let mut listed: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut filter = ListFilter { history: true, limit: Some(1_000), ..ListFilter::default() };
    loop {
        let page = client.list(filter.clone()).await?;
        for task in page.tasks {
            listed.entry(task.id).or_default().push((task.revision, task.state));
        }
        filter.after = page.next;
        if filter.after.is_none() {
            return Ok(listed);
        }
    }
}

async fn compare(client: Arc<Client>, record: Record, output: Option<String>) -> Result<()> {
    let id = record.id.to_string();
    let task = repeated(|| client.show(&id)).await.with_context(|| format!("failed to show {record:?}"))?;
    ensure!(
        (task.revision, task.state) == (record.revision, record.state),
        "{record:?} is shown as {task:?}"
    );
    let Some(expected) = output else { return Ok(()) };
    let mut read: Vec<u8> = Vec::new();
    loop {
        let chunk = repeated(|| client.output(&id, 0, read.len() as u64, 1 << 20)).await;
        let chunk = chunk.with_context(|| format!("failed to read the output of {record:?}"))?;
        read.extend(&chunk.bytes);
        if chunk.complete || chunk.bytes.is_empty() || read.len() > expected.len() {
            break;
        }
    }
    let (got, stored) = (read.len(), expected.len());
    ensure!(
        read == expected.as_bytes(),
        "the output of {record:?} differs: {got} bytes, {stored} in the files"
    );
    Ok(())
}

/// Repeats a request that has failed without a definite answer. "Not found" is definite.
async fn repeated<T, F: Future<Output = Result<T, CallError>>>(
    request: impl Fn() -> F,
) -> Result<T, CallError> {
    for _ in 0..REPEATS_MAX {
        match request().await {
            Err(error) if error.kind() != Some(ApiErrorKind::NotFound) => {}
            response => return response,
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    request().await
}
