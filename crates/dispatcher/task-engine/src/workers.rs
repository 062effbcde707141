//! The sessions of external workers. A worker is never called: it sends a request, and the response carries
//! its assignments.
//!
//! ```text
//!  request ─▶ check_request ─▶ accept ─▶ open ─(wake or deadline)─▶ due ─▶ close ─▶ responded
//! ```
//!
//! [`Workers`] records what each session has declared and what it has been sent. It decides whether a request
//! is admitted, when its response is due, and what the response does with each attempt. It changes no attempt
//! and no task.
//!
//! Attempts, locks, quotas and the fence work as for nodes, with the session in place of a node's
//! incarnation. ADR 22 has the rationale.
//!
//! **Invariant:** the absence of an attempt from a request proves nothing unless the worker is leaving,
//! because the request may be an old one that was delayed.

pub(crate) mod admission;
mod affinity;
mod declarations;
pub(crate) mod deployments;
pub(crate) mod outcomes;
pub(crate) mod requests;
pub(crate) mod responses;
#[cfg(test)]
mod tests;
mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use attempts::{Attempts, Sessions, Worker, WorkerId};
use coord::log::BodyRef;
use placement::{Fleet, Now};
use proto::worker::{SYNC_WAIT_MS_MAX, SyncRequest, hosted_session};
use proto::{AttemptId, NodeId, TaskId};

use self::deployments::Deployments;

/// Divisor of the lease for the longest wait, so that a worker can retry several times before its lease
/// expires.
const WAITS_PER_LEASE: u32 = 4;

/// Number of problems that are retained for each worker, and that the status shows.
const PROBLEMS_MAX: usize = 8;

/// A worker's request that has passed validation.
#[derive(Debug)]
pub struct WorkerSync {
    /// The session.
    pub id: WorkerId,
    /// The authenticated caller.
    pub principal: Option<Box<str>>,
    /// The request as the worker sent it.
    pub request: SyncRequest,
    /// The large results that have been stored separately.
    pub bodies: BTreeMap<AttemptId, BodyRef>,
    /// The attempts whose large results the log has rejected.
    pub rejected: BTreeSet<AttemptId>,
    /// The attempts whose outcomes are accepted only after the worker has uploaded their values.
    pub uploads: BTreeSet<AttemptId>,
}

/// The sessions of one term, and their open requests.
#[derive(Debug)]
pub struct Workers {
    sessions: Sessions,
    deployments: Deployments,
    /// The preferred worker of each queued task that has one.
    affinities: BTreeMap<TaskId, NodeId>,
    /// The time after a request for which the worker may run attempts.
    lease: Duration,
    /// The time that a worker may take between a response and its next request.
    fresh: Duration,
}

impl Workers {
    pub(crate) fn new(lease: Duration, fresh: Duration) -> Self {
        Self {
            sessions: Sessions::default(),
            deployments: Deployments::default(),
            affinities: BTreeMap::new(),
            lease,
            fresh,
        }
    }

    /// Applies the lease that a test has changed during a term.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn reconfigure(&mut self, lease: Duration) {
        self.lease = lease;
    }

    /// Returns a session.
    #[inline]
    pub fn get(&self, name: &NodeId) -> Option<&Worker> {
        self.sessions.get(name)
    }

    /// Returns all sessions.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &Worker)> {
        self.sessions.iter()
    }

    /// Returns the versions of applications that the workers run.
    pub const fn deployments(&self) -> &Deployments {
        &self.deployments
    }

    /// Returns the time after a request for which the worker may run attempts.
    pub const fn lease(&self) -> Duration {
        self.lease
    }

    fn wait_max(&self) -> Duration {
        Duration::from_millis(SYNC_WAIT_MS_MAX).min(self.lease / WAITS_PER_LEASE)
    }

    /// Returns the time after its latest request for which a worker counts as connected.
    pub fn silence_max(&self) -> Duration {
        self.wait_max() + self.fresh
    }

    /// Returns true if every worker has had the time to reach a leader that has been serving for `serving`.
    pub(crate) fn are_all_known(&self, serving: Duration) -> bool {
        serving > self.silence_max()
    }

    /// Returns the workers that no longer count as connected, each with the duration of its silence.
    pub(crate) fn silent(&self, now: Now) -> Vec<(NodeId, Duration)> {
        self.sessions.silent(now.at, self.silence_max())
    }

    /// Removes a silent worker's session if its lease has expired and it has no attempts. Returns true if so.
    #[must_use]
    pub(crate) fn expire(&mut self, name: &NodeId, silence: Duration, attempts: &Attempts) -> bool {
        if silence > self.lease {
            self.deployments.remove(name);
        }
        let is_expired = silence > self.lease && attempts.on_node(name).next().is_none();
        if is_expired {
            self.sessions.remove(name);
        }
        is_expired
    }
}

/// Returns the name that a worker inside this node has.
pub(crate) fn hosted_worker(fleet: &Fleet, node: &NodeId) -> Option<NodeId> {
    let runner = fleet.get(node)?;
    let incarnation = runner.member.or(runner.incarnation)?;
    attempts::worker_name(&hosted_session(node, incarnation), node.as_str())
}

/// Shortens a worker's text and removes its control characters, because it reaches terminals and logs.
fn one_line(text: &str) -> String {
    text::excerpt(text, 512).replace(char::is_control, " ")
}
