//! The life of a request, from its acceptance until its response is due.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use attempts::{OpenSync, Sent, WorkerId};
use clock::Instant;
use placement::Now;
use proto::progress::{AttemptReport, Checkpoint, Progress};
use proto::runner::Capacity;
use proto::worker::{WorkerEnd, WorkerReport};
use proto::{AttemptId, NodeId};

use super::admission::{Admission, counted_kinds};
use super::{PROBLEMS_MAX, WorkerSync, Workers, one_line};

/// The parts of an accepted request that concern the fleet and the attempts.
#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) capacity: Capacity,
    pub(crate) decision_slots: Option<u32>,
    /// The version of each workflow that the worker runs.
    pub(crate) versions: BTreeMap<String, u32>,
    pub(crate) holding: Vec<AttemptId>,
    pub(crate) transferring: Vec<AttemptId>,
    pub(crate) reports: Vec<AttemptReport>,
    pub(crate) ends: Vec<WorkerEnd>,
    /// True if this request or an earlier one has announced the worker's shutdown.
    pub(crate) is_leaving: bool,
    /// The latest time for the response.
    pub(crate) until: Instant,
}

/// A request that no longer awaits its response.
#[derive(Debug)]
pub(crate) struct Closed {
    pub(crate) id: WorkerId,
    pub(crate) request: OpenSync,
    pub(crate) is_leaving: bool,
}

/// The meaning of a request for an attempt that is assigned to its worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The worker runs the attempt.
    Running,
    /// The worker holds an attempt of an earlier task with the same ID.
    IdInUse,
    /// The response must contain the start.
    Missing,
    /// The worker had the attempt, and leaves without its outcome.
    Dropped,
    /// The worker leaves without having started the attempt.
    NeverStarted,
}

impl Presence {
    /// Compares the leader's record of an attempt with whether the request lists it as held.
    pub(crate) fn of(sent: Option<Sent>, is_held: bool, is_leaving: bool) -> Self {
        match sent {
            Some(Sent::Unsent) if is_held => Self::IdInUse,
            _ if is_held => Self::Running,
            _ if !is_leaving => Self::Missing,
            Some(Sent::Accepted) => Self::Dropped,
            _ => Self::NeverStarted,
        }
    }
}

impl Workers {
    /// Takes the request out of `sync`, and records its declarations in the session. Returns the other parts,
    /// or `None` if `admission` is not the result of [`check_request`](Self::check_request) and there is no
    /// such session.
    pub(crate) fn accept(
        &mut self,
        now: Now,
        sync: &mut WorkerSync,
        admission: Admission,
    ) -> Option<Accepted> {
        let name = &sync.id.name;
        if admission != Admission::Known {
            tracing::debug!(target: "dispatcher::workers", worker = %name, "worker connected");
            self.sessions.insert(&sync.id, sync.principal.clone(), now.at);
        }
        self.sessions.set_kinds(name, counted_kinds(&sync.request));
        let request = std::mem::take(&mut sync.request);
        let until = now.at + Duration::from_millis(request.wait_ms).min(self.wait_max());
        let worker = self.sessions.get_mut(name)?;
        worker.seq = request.seq;
        worker.seen = now.at;
        worker.problems = request.problems.iter().take(PROBLEMS_MAX).map(|text| one_line(text)).collect();
        worker.relay = request.relay;
        worker.runs_workflows = request.workflows;
        worker.has_references = request.references;
        worker.is_single_process = request.single_process;
        worker.schedules = request.schedules;
        worker.is_leaving |= request.leaving;
        if worker.is_leaving {
            self.deployments.remove(name);
        } else {
            let app = request.app.map(|app| *app);
            self.deployments.record(now.at, name, sync.principal.as_deref(), &request.kinds, app);
        }
        Some(Accepted {
            capacity: Capacity {
                slots: request.slots,
                kinds: request.kinds,
                labels: request.labels,
                ..Capacity::default()
            },
            decision_slots: request.decision_slots,
            versions: request.versions,
            holding: request.holding,
            transferring: request.transferring,
            reports: request.reports.into_iter().map(attempt_report).collect(),
            ends: request.ends,
            is_leaving: worker.is_leaving,
            until,
        })
    }

    /// Leaves a request open, in place of the worker's earlier one. If there are updates, its response is due
    /// at once.
    pub(crate) fn open(&mut self, name: &NodeId, request: OpenSync, has_updates: bool) {
        self.sessions.open(name, request);
        if has_updates {
            self.sessions.wake(name);
        }
    }

    /// Makes the worker's open request due, because there is an attempt to start or to stop.
    pub(crate) fn wake(&mut self, name: &NodeId) {
        self.sessions.wake(name);
    }

    /// Returns the workers whose open requests need a response now.
    pub fn due(&self, now: Now) -> BTreeSet<NodeId> {
        self.sessions.due(now.at)
    }

    /// Removes and returns a worker's open request.
    pub(crate) fn close(&mut self, name: &NodeId) -> Option<Closed> {
        let request = self.sessions.close(name)?;
        let worker = self.sessions.get(name)?;
        let id = WorkerId { name: name.clone(), incarnation: worker.incarnation };
        Some(Closed { id, request, is_leaving: worker.is_leaving })
    }
}

fn attempt_report(report: WorkerReport) -> AttemptReport {
    AttemptReport {
        attempt: report.attempt,
        progress: Progress { percent: report.percent, message: report.message },
        checkpoint: report.checkpoint.and_then(|text| Checkpoint::new(text).ok()),
        left: None,
    }
}
