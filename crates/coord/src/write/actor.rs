//! The write actor: one task per session that executes all writes that must not be applied twice or left with an unknown outcome.
//!
//! ```text
//! queued ──(connected, room)──▶ submitted ──response──▶ reported
//!    │ caller gone                  │ connection lost
//!    ▼                              ▼
//! discarded           reconnected: sync, read back
//!                       │ applied             │ not applied
//!                       ▼                     ▼
//!                  reported, or undone    resubmitted, or discarded
//!                  if caller gone         if caller gone
//! ```
//!
//! Resubmitting is safe because "not applied" is final. The request was sent on a connection that the server has since closed;
//! `sync` passes through the same pipeline as the request would have; and a server that still holds the request no longer owns
//! the session (`SessionMoved`). A compare-and-set that *was* applied and then overwritten is rejected with `BadVersion`.

use std::task::Poll;
use std::time::Duration;

use failpoints::Bug;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, poll};
use tokio::sync::mpsc;
use tokio::task::unconstrained;
use zookeeper_client as zk;

use super::read_back::{WriteOutcome, read_back};
use super::versions::{next_version, skip_wildcard};
use super::{Done, Mode, Op, OpResult, QUEUE_MAX, Rejection, Reply, Request, Undo, Write, WriteError};
use crate::limit::ClosedConnections;
use crate::session::{another, backoff, connected, over};
use crate::{Ended, Limit, Link, LinkState, Stat};

/// Upper bound on writes that are awaiting a response.
const IN_FLIGHT_MAX: usize = 32;

/// Size in bytes of the longest request that is sent. Just below ZooKeeper's default limit of 1 MiB, because a server closes the
/// connection instead of responding to a longer request.
const REQUEST_BYTES_MAX: usize = 1_000_000;

/// Upper bound on the bytes that an op adds to a request, apart from its path and data.
const OP_BYTES: usize = 96;

/// Upper bound on waiting for [`LinkState`] to show the loss of a connection that the ZooKeeper client has reported.
const NOTICE: Duration = Duration::from_secs(1);

/// A write in progress. Resolves to the paths that other writes may create again afterward.
type Flight = BoxFuture<'static, Vec<String>>;

/// Executes queued writes until the session terminates. Writes that remain in the queue then fail.
pub(crate) async fn run(link: Link, mut queue: mpsc::Receiver<Request>) {
    let mut state = link.state();
    let mut flights: FuturesUnordered<Flight> = FuturesUnordered::new();
    // Paths that writes in progress create and may have to delete again. A later create of such a path waits: otherwise
    // the undo of the earlier write could delete the later one's node.
    let mut busy: Vec<String> = Vec::new();
    let mut held: Option<Request> = None;
    let (unwanted, mut returned) = mpsc::channel(QUEUE_MAX);
    let ended = loop {
        let now = *state.borrow_and_update();
        if let LinkState::Ended(ended) = now {
            break ended;
        }
        let connected = now.connection().is_some();
        // Undo first, because a caller that abandoned a write may submit the same create again.
        while let Ok(results) = returned.try_recv() {
            take_back(&link, results, &mut flights, &mut busy);
        }
        if let Some(request) = held.take_if(|held| connected && !conflicts(&busy, &held.write)) {
            launch(&link, request, &unwanted, &mut flights, &mut busy).await;
            continue;
        }
        let room = connected && held.is_none() && flights.len() < IN_FLIGHT_MAX;
        tokio::select! {
            biased;
            changed = state.changed() => if changed.is_err() { break Ended::Closed },
            Some(paths) = flights.next(), if !flights.is_empty() => release(&mut busy, &paths),
            Some(results) = returned.recv() => take_back(&link, results, &mut flights, &mut busy),
            request = queue.recv(), if room => match request {
                Some(request) if conflicts(&busy, &request.write) => held = Some(request),
                Some(request) => launch(&link, request, &unwanted, &mut flights, &mut busy).await,
                None => break over(state.clone()).await,
            },
        }
    };
    queue.close();
    for request in held.into_iter().chain(std::iter::from_fn(|| queue.try_recv().ok())) {
        // A closed reply channel means that the caller no longer waits.
        let _ = request.reply.send(Err(WriteError::Ended(ended)));
    }
    // This finishes promptly, because every write is raced against the termination of the session.
    while flights.next().await.is_some() {}
}

/// Returns the paths of the nodes that are deleted again if `write` has to be undone.
fn undoable(write: &Write) -> Vec<String> {
    let ephemeral = |op: &Op| match op {
        Op::Create { path, mode: Mode::Ephemeral, .. } => Some(path.clone()),
        _ => None,
    };
    match write.undo {
        Undo::Keep => Vec::new(),
        Undo::DeleteOwn => write.ops.iter().filter_map(ephemeral).collect(),
    }
}

/// Removes each of `paths` from `busy` once. A path is listed several times if several writes need it.
fn release(busy: &mut Vec<String>, paths: &[String]) {
    for path in paths {
        if let Some(at) = busy.iter().position(|busy| busy == path) {
            busy.swap_remove(at);
        }
    }
}

fn conflicts(busy: &[String], write: &Write) -> bool {
    write.ops.iter().any(|op| matches!(op, Op::Create { path, .. } if busy.contains(path)))
}

async fn launch(
    link: &Link,
    request: Request,
    unwanted: &mpsc::Sender<Vec<OpResult>>,
    flights: &mut FuturesUnordered<Flight>,
    busy: &mut Vec<String>,
) {
    if request.reply.is_closed() {
        tracing::debug!(on = request.write.read_back.path(), "dropping a write abandoned by its caller");
        return;
    }
    link.failpoints().polled("coord.write");
    let paths = undoable(&request.write);
    busy.extend_from_slice(&paths);
    // The first poll hands the request to the client. `unconstrained` makes that happen now, regardless of tokio's task budget,
    // so that requests are sent in the order of the queue.
    let mut flight: Flight = Box::pin(unconstrained(fly(link.clone(), request, unwanted.clone(), paths)));
    match poll!(&mut flight) {
        Poll::Ready(paths) => release(busy, &paths),
        Poll::Pending => flights.push(flight),
    }
}

async fn fly(
    link: Link,
    request: Request,
    unwanted: mpsc::Sender<Vec<OpResult>>,
    paths: Vec<String>,
) -> Vec<String> {
    let Request { write, reply } = request;
    let result = drive(&link, &write, &reply).await;
    let undoes = write.undo == Undo::DeleteOwn && !link.failpoints().injects(Bug::UndoForgotten);
    let unwanted = undoes.then_some(unwanted);
    if let Err(Ok(done)) = reply.send(result.map(|results| Done { results, unwanted }))
        && undoes
    {
        // Undone here and not through the queue, so that the paths stay busy until it is done.
        undo(&link, done.accept()).await;
    }
    paths
}

/// Undoes a write that was applied after its caller abandoned it. Until that is finished, no other write may create the same
/// nodes, because they could be deleted by mistake.
fn take_back(
    link: &Link,
    results: Vec<OpResult>,
    flights: &mut FuturesUnordered<Flight>,
    busy: &mut Vec<String>,
) {
    let created = |result: &OpResult| match result {
        OpResult::Created { path, .. } => Some(path.clone()),
        _ => None,
    };
    let paths: Vec<String> = results.iter().filter_map(created).collect();
    busy.extend_from_slice(&paths);
    let link = link.clone();
    flights.push(Box::pin(async move {
        undo(&link, results).await;
        paths
    }));
}

/// Executes `write` until its outcome is known or the session terminates.
async fn drive(link: &Link, write: &Write, reply: &Reply) -> Result<Vec<OpResult>, WriteError> {
    let mut state = link.state();
    let mut closed = ClosedConnections::default();
    loop {
        let connection = connected(&mut state).await.map_err(WriteError::Ended)?;
        let client = link.client().map_err(WriteError::Ended)?;
        let result = tokio::select! {
            biased;
            ended = over(state.clone()) => return Err(WriteError::Ended(ended)),
            result = commit(&client, &write.ops, link.acls()) => result,
        };
        // A client handle that is kept would keep the session from closing.
        drop(client);
        match result {
            Ok(results) => return Ok(results),
            Err(SubmitError::Rejected { op, reason }) => return Err(WriteError::Rejected { op, reason }),
            Err(SubmitError::Lost) => {}
            Err(SubmitError::Unanswered) => closed = ClosedConnections::default(),
            Err(SubmitError::Ended) => return Err(WriteError::Ended(over(state).await)),
        }
        // A timeout is not an error: a response can be lost while the connection survives.
        let _ = tokio::time::timeout(NOTICE, another(&mut state, connection)).await;
        let mut backoff = backoff(link.session_id());
        loop {
            connected(&mut state).await.map_err(WriteError::Ended)?;
            match read_back(&link.accepting_late_responses(), write).await {
                Ok(WriteOutcome::Done(results)) => {
                    tracing::info!(
                        on = write.read_back.path(),
                        "the response to a write was lost, but the write was applied"
                    );
                    return Ok(results);
                }
                Ok(WriteOutcome::NotDone) => break,
                Err(error) => {
                    tracing::warn!(%error, "failed to determine whether a write was applied; retrying");
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
        if reply.is_closed() {
            return Err(WriteError::Unknown);
        }
        let (op, bytes) = largest(&write.ops);
        if let Some(limit) = closed.count(bytes) {
            return Err(WriteError::Rejected { op, reason: Rejection::Other(limit.to_string()) });
        }
        tracing::info!(
            on = write.read_back.path(),
            "the response to a write was lost, and the write was not applied; retrying"
        );
    }
}

/// Returns the index of the largest op, and the total size of all ops in bytes.
fn largest(ops: &[Op]) -> (usize, usize) {
    let bytes = || ops.iter().map(op_bytes);
    let largest = bytes().enumerate().max_by_key(|(_, bytes)| *bytes);
    (largest.map_or(0, |(op, _)| op), bytes().sum())
}

/// Upper bound on the encoded size of `op`, in bytes.
fn op_bytes(op: &Op) -> usize {
    let data = match op {
        Op::Create { data, .. } | Op::Set { data, .. } => data.len(),
        Op::Delete { .. } | Op::Check { .. } => 0,
    };
    OP_BYTES + op.path().len() + data
}

/// Deletes the ephemeral nodes that an abandoned write has created.
async fn undo(link: &Link, results: Vec<OpResult>) {
    for result in results {
        let OpResult::Created { path, .. } = result else { continue };
        let mut backoff = backoff(link.session_id());
        loop {
            match delete_own(&link.accepting_late_responses(), &path).await {
                Ok(deleted) => {
                    tracing::warn!(%path, deleted, "undid a write that was applied after its caller abandoned it");
                    break;
                }
                Err(SubmitError::Ended) => return,
                Err(_) => tokio::time::sleep(backoff.next_delay()).await,
            }
        }
    }
}

/// Deletes the node at `path` if this session owns it. Returns whether it did.
async fn delete_own(link: &Link, path: &str) -> Result<bool, SubmitError> {
    let mut state = link.state();
    connected(&mut state).await.map_err(|_| SubmitError::Ended)?;
    let stat = link.exists(path).await.map_err(|_| SubmitError::Lost)?;
    let Some(stat) = stat.filter(|stat| stat.ephemeral_owner == Some(link.session_id())) else {
        return Ok(false);
    };
    let client = link.client().map_err(|_| SubmitError::Ended)?;
    let delete = [Op::Delete { path: path.to_owned(), version: Some(stat.version) }];
    tokio::select! {
        deleted = commit(&client, &delete, link.acls()) => deleted.map(|_| true),
        _ = over(state) => Err(SubmitError::Ended),
    }
}

/// Reason why a transaction failed, or may have failed.
#[derive(Debug)]
pub(crate) enum SubmitError {
    Rejected {
        op: usize,
        reason: Rejection,
    },
    /// The response was lost, so the transaction may have been committed.
    Lost,
    /// Like `Lost`, but the client dropped the connection because it received no data.
    Unanswered,
    Ended,
}

/// Commits `ops` in one transaction, which is sent when the future is first polled. Has no time limit, but fails when
/// the connection is lost.
pub(crate) async fn commit(
    client: &zk::Client,
    ops: &[Op],
    acls: zk::Acls<'static>,
) -> Result<Vec<OpResult>, SubmitError> {
    if let [create @ Op::Create { path, data, mode }] = ops
        && op_bytes(create) <= REQUEST_BYTES_MAX
    {
        // A single create reports the new node's metadata. A `multi` of ZooKeeper 3.8 does not (ZOOKEEPER-4026).
        let created = client.create(path, data, &create_mode(*mode).with_acls(acls)).await;
        let (stat, sequence) = created.map_err(|error| submit_error(0, error))?;
        let sequential = matches!(mode, Mode::EphemeralSequential | Mode::PersistentSequential);
        let path = if sequential { format!("{path}{sequence}") } else { path.clone() };
        return Ok(vec![OpResult::Created { path, stat: stat.into() }]);
    }
    let mut bytes = 0;
    let mut writer = client.new_multi_writer();
    let skips: Vec<_> =
        ops.iter().enumerate().filter_map(|(op, step)| Some((op, skip_wildcard(step)?))).collect();
    let steps = || ops.iter().enumerate().chain(skips.iter().map(|(op, step)| (*op, step)));
    for (op, step) in steps() {
        bytes += op_bytes(step);
        if bytes > REQUEST_BYTES_MAX {
            return Err(SubmitError::Rejected { op, reason: Rejection::TooLarge });
        }
        add(&mut writer, step, acls).map_err(|error| submit_error(op, error))?;
    }
    let results = writer.commit().await.map_err(|error| match error {
        zk::MultiWriteError::RequestFailed { source } => submit_error(0, source),
        zk::MultiWriteError::OperationFailed { index, source } => {
            submit_error(steps().nth(index).map_or(index, |(op, _)| op), source)
        }
    })?;
    let mut done = Vec::with_capacity(results.len());
    for (op, result) in ops.iter().zip(results) {
        let ephemeral = matches!(op, Op::Create { mode: Mode::Ephemeral | Mode::EphemeralSequential, .. });
        done.push(match result {
            zk::MultiWriteResult::Create { path, stat: invalid } if invalid.is_invalid() && !ephemeral => {
                OpResult::Created { path, stat: Stat::default() }
            }
            zk::MultiWriteResult::Create { path, stat: invalid } if invalid.is_invalid() => {
                // The write is applied, whether or not this read succeeds.
                let stat = client.check_stat(&path).await.ok().flatten();
                OpResult::Created { path, stat: stat.map(Into::into).unwrap_or_default() }
            }
            zk::MultiWriteResult::Create { path, stat } => OpResult::Created { path, stat: stat.into() },
            zk::MultiWriteResult::SetData { stat } => match op {
                Op::Set { version: Some(version), .. } => OpResult::Set { version: next_version(*version) },
                _ => OpResult::Set { version: stat.version },
            },
            zk::MultiWriteResult::Delete => OpResult::Deleted,
            // `add` sends no ops with other results, and a check has no result to report.
            _ => OpResult::Checked,
        });
    }
    Ok(done)
}

fn add(writer: &mut zk::MultiWriter<'_>, op: &Op, acls: zk::Acls<'static>) -> Result<(), zk::Error> {
    match op {
        Op::Create { path, data, mode } => writer.add_create(path, data, &create_mode(*mode).with_acls(acls)),
        Op::Set { path, data, version } => writer.add_set_data(path, data, *version),
        Op::Delete { path, version } => writer.add_delete(path, *version),
        Op::Check { path, version } => writer.add_check_version(path, *version),
    }
}

fn create_mode(mode: Mode) -> zk::CreateMode {
    match mode {
        Mode::Persistent => zk::CreateMode::Persistent,
        Mode::Ephemeral => zk::CreateMode::Ephemeral,
        Mode::EphemeralSequential => zk::CreateMode::EphemeralSequential,
        Mode::PersistentSequential => zk::CreateMode::PersistentSequential,
    }
}

fn submit_error(op: usize, error: zk::Error) -> SubmitError {
    let reason = match error {
        _ if crate::limit::is_silence(&error) => return SubmitError::Unanswered,
        zk::Error::NodeExists => Rejection::NodeExists,
        zk::Error::NoNode => Rejection::NoNode,
        zk::Error::BadVersion => Rejection::BadVersion,
        zk::Error::NotEmpty => Rejection::NotEmpty,
        zk::Error::NoAuth => Rejection::NoAuth,
        zk::Error::SessionExpired | zk::Error::AuthFailed | zk::Error::ClientClosed => {
            return SubmitError::Ended;
        }
        // The request may or may not have reached the server.
        zk::Error::ConnectionLoss
        | zk::Error::SessionMoved
        | zk::Error::Timeout
        | zk::Error::UnexpectedError(_)
        | zk::Error::UnmarshalError { .. }
        | zk::Error::Custom(_) => return SubmitError::Lost,
        other => Rejection::Other(Limit::explain(&other)),
    };
    SubmitError::Rejected { op, reason }
}
