//! The outcome of a process task: read from its shim's record, or derived if there is no record.

use std::fs;
use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, SystemTime};

use clock::SharedClock;
use proto::AttemptId;
use proto::runner::Outcome;
use proto::task::AttemptEnd;
use tokio::time;

use super::Shims;
use super::supervision::{ShimEnd, kill_all};
use crate::attempt::{EndRequest, Ended, NodeProblem, plain_outcome};
use crate::blocking::blocking;
use crate::fault::{Fault, Owner};
use crate::loss::Loss;
use crate::shim::wire::{FinalMessage, OUTPUT_LOST};
use crate::shim::{capture, tail};
use crate::store::{self, Store};

/// Number of tries to read the file with an attempt's outcome before it counts as unreadable.
const READ_TRIES: usize = 20;
/// Interval between two attempts to read an outcome.
const READ_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the outcome that the shim recorded. If there is none, kills the remaining processes and records an outcome.
pub(crate) async fn conclude(
    shims: &Shims,
    attempt: AttemptId,
    shim_end: ShimEnd,
    clock: &SharedClock,
) -> Ended {
    let store = &shims.store;
    let outcome = match recorded_outcome(store, attempt).await {
        Some(outcome) => outcome,
        None => {
            kill_all(store, attempt).await;
            record_replacement(store, attempt, shim_end.clone(), clock.wall().0).await
        }
    };
    if let Some(leftovers) = &outcome.leftovers {
        tracing::warn!(%attempt, "{leftovers} after the main process had exited");
    }
    // Prefer the cause that the shim reported, if there is one.
    let fault = shim_end
        .final_message
        .and_then(|final_message| final_message.fault)
        .filter(|fault| fault.owner == Owner::Node);
    let fault = fault.filter(|_| outcome.node_failed).or_else(|| Fault::recorded(&outcome));
    let output_lost = shim_end.status.and_then(|status| status.code()) == Some(i32::from(OUTPUT_LOST));
    let problem = match fault {
        Some(fault) => Some(NodeProblem::Fault(fault)),
        None if output_lost => {
            tracing::warn!(%attempt, "some of the attempt's output could not be stored");
            Some(NodeProblem::Suspicion)
        }
        None => None,
    };
    if outcome.node_failed && outcome.started_ms.is_none() {
        // The attempt has no output, and the disk may be full.
        let store = store.clone();
        let _ = blocking(move || store.purge(attempt)).await;
        return Ended { outcome, on_disk: None, problem };
    }
    let on_disk = outcome.output_bytes.min(shims.output_bytes_max) + 4096;
    Ended { outcome, on_disk: Some(on_disk), problem }
}

async fn recorded_outcome(store: &Store, attempt: AttemptId) -> Option<Outcome> {
    let path = store.attempt(attempt).join(store::EXIT);
    // If the record exists but cannot be read now, for example without a free file descriptor, wait: any replacement would be
    // less accurate.
    for _ in 0..READ_TRIES {
        let (store, path) = (store.clone(), path.clone());
        let read = blocking(move || {
            let _held = store;
            store::read::<Outcome>(&path)
        });
        match read.await {
            Ok(outcome) => return Some(outcome),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
            Err(error) => tracing::warn!(%attempt, %error, "cannot read the attempt's outcome; retrying"),
        }
        time::sleep(READ_INTERVAL).await;
    }
    None
}

/// Records the outcome of an attempt if its shim has recorded none. Uses the outcome that the shim sent to the daemon instead, or
/// derives an outcome from the shim's exit status.
async fn record_replacement(store: &Store, attempt: AttemptId, shim_end: ShimEnd, now_ms: u64) -> Outcome {
    let (dir, held) = (store.attempt(attempt), store.clone());
    let made = blocking(move || {
        let _held = held;
        let outcome = shim_end.outcome(attempt, &dir, now_ms);
        let written = store::write_durably(&dir.join(store::EXIT), &outcome);
        Ok((outcome, written))
    });
    match made.await {
        Ok((outcome, Ok(()))) => outcome,
        Ok((outcome, Err(error))) => {
            tracing::error!(%attempt, %error, "cannot record the attempt's outcome; it will be lost if the daemon crashes");
            outcome
        }
        // Only a panic leads here.
        Err(error) => {
            let reason = Loss::NodeFault(&format!("could not record the outcome: {error}")).to_string();
            let end = AttemptEnd::Lost { reason };
            Outcome { node_failed: true, ..plain_outcome(attempt, end, Some(now_ms), now_ms) }
        }
    }
}

impl ShimEnd {
    /// Returns the outcome of an attempt whose shim left no record in `dir`. Blocking.
    fn outcome(self, attempt: AttemptId, dir: &Path, now_ms: u64) -> Outcome {
        let state = fs::metadata(dir.join(store::SHIM_STATE)).and_then(|state| state.modified());
        let since_1970 = |at: SystemTime| at.duration_since(SystemTime::UNIX_EPOCH).ok();
        let state_ms = state.ok().and_then(since_1970).map(|since| since.as_millis() as u64);
        // Without the directory, it is unknown whether the task's program has started.
        let started_ms = state_ms.or_else(|| (!dir.exists()).then_some(now_ms));
        let (end, started_ms, node_failed) = match self.final_message {
            Some(FinalMessage { outcome: Some(outcome), .. }) if outcome.attempt == attempt => {
                return outcome;
            }
            Some(FinalMessage { fault: Some(fault), .. }) => (fault.end(), None, fault.owner == Owner::Node),
            _ => {
                let (end, node_failed) =
                    derived_end(self.request.as_ref(), self.status, started_ms.is_some());
                (end, started_ms, node_failed)
            }
        };
        Outcome {
            output_bytes: capture::end(dir).unwrap_or(0),
            node_failed,
            tail: tail::recover(dir),
            ..plain_outcome(attempt, end, started_ms, now_ms)
        }
    }
}

/// Returns an attempt's result, and whether the node is responsible, if its shim reported nothing. `began` is true if the shim
/// had written its state, so that the task's program may have started.
fn derived_end(request: Option<&EndRequest>, status: Option<ExitStatus>, began: bool) -> (AttemptEnd, bool) {
    let of_node = |what: &str, status: String| {
        let reason = Loss::NodeFault(&format!("{what} ({status})")).to_string();
        (AttemptEnd::Lost { reason }, true)
    };
    match (request, status) {
        (Some(request), _) => (request.end.clone(), false),
        // The executed binary is not a working shim.
        (None, Some(status)) if !began => {
            of_node("cannot start shims: a shim exited immediately", status.to_string())
        }
        (None, None) if !began => of_node("cannot start shims", "a shim did not initialize".to_owned()),
        (None, Some(status)) if status.code().is_some_and(|code| code != 0) => {
            of_node("could not supervise the attempt to completion", status.to_string())
        }
        // Any process can have killed the shim, including one of the task's.
        (None, _) => (AttemptEnd::Lost { reason: "the shim was killed".to_owned() }, false),
    }
}
