//! Publishes this node's [`Reach`] in ZooKeeper, and watches for the reports of other candidates.
//!
//! A report is an ephemeral sibling of its candidate znode, so a survey finds it without another call. Older releases ignore it.

use std::time::Duration;

use coord::{Mode, Op, ReadBack, Rejection, Undo, Write, WriteError};
use election::{Generation, Reach, Seen};
use tokio::sync::watch;

use crate::calls::Calls;
use crate::handle::ReportedState;
use crate::record::{encode, is_report};
use crate::watchers::{Observation, Observations};

/// Pause before a failed write is repeated.
const RETRY: Duration = Duration::from_millis(500);

/// Keeps the znode of this session equal to the newest report, until the future is dropped.
pub(crate) async fn publish(
    calls: Calls,
    mut reported: watch::Receiver<ReportedState>,
    generation: Generation,
    observations: Observations,
) {
    // `None` after a write whose outcome is unknown.
    let mut stored = Some(None);
    loop {
        let wanted = reported.borrow_and_update().reach;
        if stored == Some(wanted) {
            if reported.changed().await.is_err() {
                return;
            }
            continue;
        }
        match store(&calls, wanted).await {
            Ok(()) => {
                stored = Some(wanted);
                if observations.send(Observation::Seen(generation, Seen::Stir)).await.is_err() {
                    return;
                }
            }
            Err(WriteError::Ended(_)) => return,
            Err(error) => {
                tracing::debug!(%error, "failed to publish the reachability report");
                stored = None;
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

async fn store(calls: &Calls, report: Option<Reach>) -> Result<(), WriteError> {
    let path = calls.report_path();
    let write = |op, read_back| {
        let write = Write { ops: vec![op], read_back, undo: Undo::Keep };
        calls.link.write(write, calls.options.coord.call_deadline)
    };
    let is_missing =
        |error: &WriteError| matches!(error, WriteError::Rejected { reason: Rejection::NoNode, .. });
    let Some(data) = report.as_ref().map(encode) else {
        let deleted = write(Op::Delete { path: path.clone(), version: None }, ReadBack::Gone { path }).await;
        return deleted.map(drop).or_else(|error| if is_missing(&error) { Ok(()) } else { Err(error) });
    };
    let read_back = ReadBack::Data { path: path.clone(), data: data.clone() };
    match write(Op::Set { path: path.clone(), data: data.clone(), version: None }, read_back.clone()).await {
        Err(error) if is_missing(&error) => {
            write(Op::Create { path, data, mode: Mode::Ephemeral }, read_back).await.map(drop)
        }
        written => written.map(drop),
    }
}

/// Signals each report that appears or disappears, until the session ends.
pub(crate) async fn follow(calls: Calls, generation: Generation, observations: Observations) {
    let mut children = calls.link.follow_children(calls.layout.candidates());
    let mut known = Vec::new();
    while let Ok(mut names) = children.next().await {
        names.retain(|name| is_report(name));
        names.sort_unstable();
        if names != known && observations.send(Observation::Reports(generation)).await.is_err() {
            return;
        }
        known = names;
    }
}
