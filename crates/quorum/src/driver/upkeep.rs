//! Periodic work of the driver: listing the members, and auditing the ephemeral znodes of its session.

use std::sync::Arc;
use std::time::Duration;

use election::Generation;
use tokio::time::Instant as Timer;

use super::{Driver, Listed, TaskResult};
use crate::calls::Calls;
use crate::join;
use crate::probes::PRUNE_PERIOD;

/// Minimum interval at which the members are read in the absence of events. Up to a third of it is added as jitter.
const MEMBERS_PERIOD: Duration = Duration::from_secs(60);

/// Tracks attempts to recreate this node's member znode after it was deleted externally. Only one attempt runs at a time.
///
/// A list of znodes that was requested before an attempt finished may lack the new znode. It must not be used, because the znode
/// would be created twice.
#[derive(Debug, Default)]
pub(super) struct Restore {
    pending: bool,
    ended: u64,
}

impl Restore {
    pub(super) fn ended(&mut self) {
        self.pending = false;
        self.ended += 1;
    }

    /// Returns whether a list of znodes is up to date. `restores_at_request` is the number of attempts that had finished when the list was
    /// requested. The list is stale if an attempt is running or has since finished.
    fn settled(&self, restores_at_request: u64) -> bool {
        !self.pending && self.ended == restores_at_request
    }
}

impl Driver {
    /// Returns a random time of up to a third of `span`. Used to keep many nodes from acting at the same moment.
    pub(super) fn spread(&mut self, span: Duration) -> Duration {
        let ms = proto::millis(span);
        Duration::from_millis(self.uuids.below(ms / 3))
    }

    /// Retries a failed audit of this session's ephemeral znodes if the retry is due.
    pub(super) fn audit_if_due(&mut self) {
        if self.audit_due.is_some_and(|due| due <= Timer::now()) {
            self.audit_due = None;
            self.audit();
        }
    }

    pub(super) fn list_members_if_due(&mut self) {
        if self.members_pending || self.members_due > Timer::now() {
            return;
        }
        let Some(calls) = self.calls() else { return };
        self.members_pending = true;
        // Randomized, so that many nodes do not list the members at the same moment.
        self.members_due = Timer::now() + MEMBERS_PERIOD + self.spread(MEMBERS_PERIOD);
        let (known, generation) = (self.members.clone(), self.election.generation());
        let leads = self.leading.as_ref().map(|leading| leading.epoch);
        let tls_updates = self.excluding.updates();
        self.spawn("member listing", async move {
            let tls_updates = match calls.tls_updates(tls_updates).await {
                Ok(updates) => updates,
                Err(error) => return TaskResult::Members(generation, Err(error)),
            };
            let members = match calls.members(known).await {
                Ok(members) => members,
                Err(error) => return TaskResult::Members(generation, Err(error)),
            };
            let absent = match leads {
                Some(epoch) => calls.keep_nodes(&members, epoch).await,
                None if members.values().any(|member| member.credentials.is_some()) => calls.absent().await,
                None => Some(Vec::new()),
            };
            TaskResult::Members(generation, Ok(Listed { members, tls_updates, leads, absent }))
        });
    }

    pub(super) fn take_members(&mut self, generation: Generation, listed: Result<Listed, coord::CallError>) {
        if generation != self.election.generation() {
            return;
        }
        self.members_pending = false;
        match listed {
            Ok(Listed { members, tls_updates, leads, absent }) => {
                let complete = absent.is_some();
                match absent {
                    Some(absent) => self.absent = absent,
                    None => self.members_due = self.members_due.min(Timer::now() + Duration::from_secs(1)),
                }
                let mine = self.held.as_ref().map(|held| held.calls.member.path.clone());
                self.outdated.see(members.values(), self.options.clock.now());
                let listed = members.values().any(|member| Some(&member.path) == mine.as_ref());
                self.members = Arc::new(members);
                self.check_tls(tls_updates);
                self.protect_data(leads.filter(|_| complete));
                if leads.is_some() && complete {
                    self.prune_probes_if_due();
                }
                if !listed {
                    self.audit();
                }
            }
            Err(error) => {
                tracing::debug!(%error, "cannot list the members");
                self.tls_unreadable(&error);
                self.members_due = self.members_due.min(Timer::now() + Duration::from_secs(1));
            }
        }
    }

    fn prune_probes_if_due(&mut self) {
        let Some(calls) = self.calls().filter(|_| self.prune_due <= Timer::now()) else { return };
        self.prune_due = Timer::now() + PRUNE_PERIOD;
        let members = self.members.values().map(|member| member.node.clone());
        let known = members.chain(self.absent.iter().map(|absent| absent.node.clone())).collect();
        self.spawn("probe znode removal", async move {
            if let Ok(Err(error)) = tokio::time::timeout(PRUNE_PERIOD, calls.prune_probes(&known)).await {
                tracing::debug!(%error, "cannot read the probe znodes");
            }
            TaskResult::Nothing
        });
    }

    /// Starts an audit, which checks that this session owns exactly the expected ephemeral znodes.
    pub(super) fn audit(&mut self) {
        let Some(calls) = self.calls() else { return };
        let (generation, restores_at_request) = (self.election.generation(), self.restore.ended);
        self.spawn("session audit", async move {
            match calls.own().await {
                Ok(own) => TaskResult::Own(generation, restores_at_request, own),
                Err(error) => {
                    tracing::debug!(%error, "session audit failed");
                    TaskResult::AuditFailed(generation)
                }
            }
        });
    }

    /// Recreates this node's member znode if it is missing from `own`, and deletes unexpected ephemeral znodes. `own` lists the
    /// znodes of this session.
    pub(super) fn audited(&mut self, generation: Generation, restores_at_request: u64, own: &[String]) {
        let Some(calls) = self.calls().filter(|_| generation == self.election.generation()) else { return };
        let (member, candidate) = (calls.member.path.clone(), calls.candidate_path());
        let (leader, members) = (calls.layout.leader(), calls.layout.members());
        let settled = self.restore.settled(restores_at_request);
        // Do not create a znode in an ensemble that does not contain this node's cluster.
        let barred = self.election.survey().is_some_and(|survey| survey.obstacle.is_some());
        if !own.contains(&member) && settled && !self.left && self.stop.is_none() && !barred {
            self.restore.pending = true;
            tracing::warn!(path = %member, "this node's member znode is missing; recreating it");
            let calls = calls.clone();
            self.spawn("member znode recreation", async move {
                match join::create_member(&calls.options, &calls.link, calls.member.uuid).await {
                    Ok(created) => TaskResult::Restored(generation, created.path, created.sequence),
                    Err(error) => {
                        tracing::warn!(%error, "cannot recreate the member znode");
                        TaskResult::RestoreFailed(generation)
                    }
                }
            });
        }
        for path in own {
            // The znodes of virtual IPs and of TLS states are audited by the code that owns them.
            let known = *path == member
                || *path == calls.report_path()
                || calls.layout.is_vip(path)
                || path.starts_with(&calls.layout.tls())
                || (!settled && path.starts_with(&members))
                || (*path == candidate && self.election.may_be_candidate())
                || (*path == leader && self.election.may_own_leader());
            if known {
                continue;
            }
            tracing::warn!(%path, "this session owns an unexpected ephemeral znode; removing it");
            let (calls, path, is_leader) = (calls.clone(), path.clone(), *path == leader);
            self.spawn("ephemeral znode removal", async move {
                let Calls { options, link, layout, .. } = &calls;
                let removed = if is_leader {
                    join::delete_leader_of(options, link, layout, link.session_id(), None).await.map(|_| ())
                } else {
                    join::delete(options, link, &path, Vec::new()).await
                };
                if let Err(error) = removed {
                    tracing::warn!(%error, "cannot remove the unexpected ephemeral znode");
                }
                TaskResult::Nothing
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_audit_that_looked_after_the_last_restore_counts() {
        let mut restore = Restore::default();
        let before = restore.ended;
        assert!(restore.settled(before));
        restore.pending = true;
        assert!(!restore.settled(before), "one is under way");
        restore.ended();
        assert!(!restore.settled(before), "it looked before the last one had ended");
        assert!(restore.settled(restore.ended));
    }
}
