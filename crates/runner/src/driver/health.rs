//! Node health: reacts to problems that attempts reveal, and checks when the node can run tasks again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use proto::runner::NodeFault;
use tokio::time;

use super::{Driver, Job, Mode};
use crate::attempt::{Ended, NodeProblem};
use crate::blocking::{blocking, try_blocking};
use crate::check;
use crate::fault::Fault;
use crate::node_health::CHECK_TIMEOUT;
use crate::{secrets, users};

/// Interval between two quick inspections of an idle node's disk and shim binary.
const INSPECT_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which an inspection that has not finished is followed by a check.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(1);

impl Driver {
    /// Updates the node's health from a finished attempt, which may have revealed a problem or shown that the node works.
    pub(super) fn update_health(&mut self, ended: &Ended) {
        let now = self.options.clock.now();
        match &ended.problem {
            Some(NodeProblem::Fault(fault)) => self.mark_unhealthy(fault),
            Some(NodeProblem::Suspicion) => self.node_health.suspect(now),
            Some(NodeProblem::NoUser(user)) => {
                tracing::warn!(user, "exec.users lists a user that does not exist on this machine");
                self.users.mark_unknown(now, user.clone());
                self.heartbeat_now();
            }
            None if ended.outcome.started_ms.is_some() => self.node_health.began(),
            None => {}
        }
    }

    /// Stops accepting tasks because of a fault that prevented an attempt from running.
    fn mark_unhealthy(&mut self, fault: &Fault) {
        let (now, wall_ms) = (self.options.clock.now(), self.options.clock.wall().0);
        if self.node_health.failed(now, wall_ms, fault.clone()) {
            tracing::error!("this node is unhealthy and accepts no tasks until it recovers: {}", fault.words);
            // Notify the leader immediately, so that it sends no more attempts.
            self.heartbeat_now();
        }
    }

    /// Starts the inspections and checks of the node that are due.
    pub(super) fn check(&mut self, now: Instant) {
        let runs = self.mode == Mode::Running;
        if self.node_health.overdue_at().is_some_and(|at| now >= at) {
            self.mark_unhealthy(&self.check_stalled());
        }
        if self.node_health.is_checking() {
            // On a hung disk, each further inspection would block another thread.
            self.inspect_at = self.inspect_at.map(|_| now + INSPECT_INTERVAL);
        }
        if self.inspect_at.take_if(|at| now >= *at).is_some() && runs {
            let (shims, slots, processes) = (Arc::clone(&self.shims), self.attempts_max(), self.processes);
            self.spawn_job("capacity check", async move {
                let is_unhealthy = try_blocking(move || Ok(check::seems_unhealthy(&shims, slots, processes)));
                Job::Inspected(!matches!(time::timeout(INSPECT_TIMEOUT, is_unhealthy).await, Ok(Ok(false))))
            });
        }
        if self.node_health.check_is_due(now) && runs {
            let (shims, slots, processes) = (Arc::clone(&self.shims), self.attempts_max(), self.processes);
            self.spawn_job("node health check", async move {
                Job::Checked(check::check(shims, slots, processes).await)
            });
        }
        if let Some(named) = self.users.take_due(now).filter(|_| runs) {
            self.spawn_job("user lookup", async move {
                let unknown = blocking(move || Ok(users::unknown(named))).await;
                Job::UsersLookedUp(unknown.unwrap_or_default())
            });
        }
        if let Some(dir) = self.secrets.take_due(now).filter(|_| runs) {
            self.spawn_job("secrets scan", async move {
                Job::SecretsLookedUp(blocking(move || Ok(secrets::list(&dir))).await.unwrap_or_default())
            });
        }
    }

    /// Processes the result of a quick inspection. If something seems wrong, a thorough check follows, so that an idle node
    /// notices a fault before a task fails on it.
    pub(super) fn inspected(&mut self, is_unhealthy: bool) {
        let now = self.options.clock.now();
        self.inspect_at = Some(now + INSPECT_INTERVAL);
        if is_unhealthy && self.node_health.fault().is_none() {
            self.node_health.suspect(now);
        }
    }

    fn check_stalled(&self) -> Fault {
        Fault::stalled(self.shims.store.root(), CHECK_TIMEOUT)
    }

    pub(super) fn checked(&mut self, mut result: Result<(), Fault>) {
        if result.is_ok() && self.node_health.is_overdue(self.options.clock.now()) {
            result = Err(self.check_stalled());
        }
        let message = result.as_ref().err().map(|fault| fault.words.clone());
        if !self.node_health.checked(self.options.clock.now(), self.options.clock.wall().0, result) {
            return;
        }
        match message {
            None => tracing::info!("this node can run tasks again"),
            Some(message) => {
                tracing::error!("this node is unhealthy and accepts no tasks until it recovers: {message}")
            }
        }
        self.heartbeat_now();
    }

    pub(super) fn users_looked_up(&mut self, unknown: BTreeSet<String>) {
        if !unknown.is_empty() {
            tracing::debug!(?unknown, "exec.users lists users that do not exist on this machine");
        }
        if self.users.looked_up(self.options.clock.now(), unknown) {
            self.heartbeat_now();
        }
    }

    /// Describes the fault that prevents the node from running tasks, for users.
    pub(super) fn fault(&self) -> Option<NodeFault> {
        let (fault, since_ms) = self.node_health.fault()?;
        let hint = fault.hint(self.shims.store.root(), &self.shims.launcher.program().program);
        Some(NodeFault { words: fault.words.clone(), remedy: hint, since_ms: *since_ms })
    }
}
