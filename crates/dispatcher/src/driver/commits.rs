//! Appends changes to the log, and defers their consequences until they have committed.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use clock::Instant;
use coord::log::Change;
use failpoints::Bug;
use proto::job::WorkspaceId;
use proto::leader::{HeartbeatReply, NotLeading};
use proto::level::Feature;
use proto::{Incarnation, NodeId};
use task_engine::Effect;

use super::{Done, Driver};
use crate::event::Reply;
use crate::metrics::Counted;
use crate::storage::{Commit, Failure, Rejected};
use crate::watch::Watchers;

/// Number of bytes that a record occupies in the log in addition to its content.
const CHANGE_OVERHEAD: usize = 64;

/// Number of obsolete workspaces that wait for the next heartbeats of their nodes.
const OBSOLETE_MAX: usize = 65_536;

/// An action that is deferred until a commit, such as sending a response.
pub(super) enum Release {
    Reply(Box<dyn FnOnce() + Send>),
    Heartbeat(Reply<Result<HeartbeatReply, NotLeading>>, HeartbeatReply, NodeId, Incarnation),
    Effect(Effect),
    /// A failed task to report in the log output.
    Failure(Box<notices::Failure>),
    Count(Counted),
    /// Allows the feed's events up to this turn to be published.
    FeedEvent(u64),
    /// Allows the next heartbeat response to instruct a node to remove these workspaces.
    Obsolete(Vec<WorkspaceId>),
    /// Passes committed facts to the buffers and readers of live output.
    Output(crate::output::Job),
}

pub(super) struct Group {
    pub(super) commit: Commit,
    /// Wall-clock time of the newest change in this commit, in milliseconds since 1970.
    decided_ms: u64,
    /// Time at which the changes were handed to the log.
    pub(super) since: Instant,
    releases: Vec<Release>,
}

impl Driver {
    /// Appends all changes to the log. Responses and other consequences of the changes are deferred until these have committed.
    pub(super) fn write(&mut self) {
        if self.write_limit.is_some() {
            // The next commit may take hours. Runners repeat their reports, and clients will have timed out by then.
            self.held.retain(|release| {
                matches!(
                    release,
                    Release::Effect(_) | Release::Failure(_) | Release::Count(_) | Release::Output(_)
                )
            });
        }
        self.journal.add(self.core.take_feed());
        let effects = self.core.take_effects();
        self.held.extend(effects.into_iter().map(Release::Effect));
        self.held.extend(self.core.take_failures().into_iter().map(Box::new).map(Release::Failure));
        self.held.extend(self.core.take_counted().map(Release::Count));
        loop {
            // While the log accepts no appends, repeated changes of a record coalesce into one.
            if self.unwritten.is_empty() && self.core.db().is_dirty() {
                for (tasks, watching) in self.watchers.wake(self.core.db(), self.core.db().changed()) {
                    self.respond_to_watcher(&tasks, watching);
                }
                if self.core.engine.has_feature(Feature::CompressedSegments) {
                    self.parts.log.enable_compression();
                }
                self.decided_ms = self.core.db().wall_ms();
                self.observe_output();
                split(self.core.take_changes(), self.parts.append_bytes_max, &mut self.unwritten);
            }
            let Some(changes) = self.unwritten.front() else { break };
            // A rejected append drops its changes, so it gets a copy. The records' bytes are shared.
            match self.parts.log.append(changes.clone()) {
                Ok(commit) => {
                    self.unwritten.pop_front();
                    self.groups.push_back(Group {
                        commit,
                        decided_ms: self.decided_ms,
                        since: self.parts.clock.now(),
                        releases: Vec::new(),
                    });
                }
                Err(Rejected::Busy) => return,
                Err(error) => return self.fail(error.to_string()),
            }
        }
        self.room = None;
        self.defer_output_updates();
        let mut held = std::mem::take(&mut self.held);
        held.extend(self.journal.uncommitted().map(Release::FeedEvent));
        let waits = !self.parts.failpoints.injects(Bug::AckUncommitted);
        if let Some(last) = self.groups.back_mut().filter(|_| waits) {
            last.releases.extend(held);
        } else {
            for release in held {
                self.release(release);
            }
        }
    }

    pub(super) fn committed(&mut self, result: Result<(), Failure>) {
        let Some(group) = self.groups.pop_front() else { return };
        match result {
            Ok(()) => {
                self.committed_ms = group.decided_ms;
                let now = self.parts.clock.now();
                self.parts.progressed.send_replace(now);
                self.parts.metrics.log_commit.observe(now.since(group.since));
                for release in group.releases {
                    self.release(release);
                }
            }
            Err(failure) => self.fail(failure.to_string()),
        }
    }

    /// Performs an action that was deferred until a commit.
    pub(super) fn release(&mut self, release: Release) {
        match release {
            Release::Reply(reply) => reply(),
            Release::Heartbeat(reply, response, node, incarnation) => {
                // The time of the response is recorded before it is sent, never after. The lease is checked last.
                let now = self.now();
                self.core.engine.acknowledged(now, &node, incarnation);
                let response = if self.parts.lease.permits("answer") {
                    Ok(response)
                } else {
                    Err(NotLeading { node: self.parts.node.clone(), leader: None })
                };
                let _ = reply.send(response);
            }
            Release::Obsolete(ids) => {
                // Nodes list their workspaces again, so only those of departed nodes are lost.
                if self.obsolete.len() >= OBSOLETE_MAX {
                    self.obsolete.clear();
                }
                self.obsolete.extend(ids);
            }
            Release::Output(job) => self.parts.output.0.enqueue(job),
            Release::Count(counted) => self.parts.metrics.count(counted),
            Release::FeedEvent(turn) => self.journal.committed(turn),
            Release::Effect(Effect::Start(attempt)) => self.core.engine.may_send(attempt),
            Release::Effect(Effect::Cancel(attempt)) => {
                if self.parts.failpoints.injects(Bug::EarlyUnlock) {
                    self.core.engine.unlock_early(attempt);
                }
                let now = self.now();
                self.core.engine.request_cancel(now, attempt);
            }
            Release::Failure(failure) => {
                let now = self.now();
                self.failures.name(now.at, &failure);
            }
            Release::Effect(Effect::Withdrawn(node)) => self.core.engine.withdrawal_committed(&node),
            Release::Effect(Effect::DeleteOutputs(outputs)) => self.core.engine.delete_outputs(outputs),
            Release::Effect(Effect::DeleteBody(body)) => {
                let log = Arc::clone(&self.parts.log);
                self.spawn("payload removal", async move { Done::BodyDeleted(log.delete_body(body).await) });
            }
        }
    }

    /// Stops the dispatcher permanently after a failure. Requests whose changes have not committed fail with an error that
    /// reports an unknown result.
    pub(super) fn fail(&mut self, why: String) {
        if !std::mem::replace(&mut self.broken, true) {
            tracing::error!(why, "dispatcher failed and cannot continue in this term");
            self.parts.failed.send_replace(Some(why));
        }
        self.groups.clear();
        self.held.clear();
        self.unwritten.clear();
        self.watchers = Watchers::default();
        self.parts.output.0.end();
        self.dismiss_followers();
        self.dismiss_workers();
        self.abort_requests("the leader has failed");
    }
}

/// Waits for the oldest pending commit. If there is none, this never completes. Dropping the future loses nothing.
pub(super) async fn first(groups: &mut VecDeque<Group>) -> Result<(), Failure> {
    match groups.front_mut() {
        Some(group) => (&mut group.commit).await,
        None => std::future::pending().await,
    }
}

/// Splits changes into parts of at most `bytes_max` bytes, because each part has to fit into a segment of the log.
fn split(changes: Vec<Change>, bytes_max: usize, into: &mut VecDeque<Vec<Change>>) {
    let size = |change: &Change| CHANGE_OVERHEAD + change.body.as_ref().map_or(0, Bytes::len);
    if changes.iter().map(size).sum::<usize>() <= bytes_max && !changes.is_empty() {
        return into.push_back(changes);
    }
    let mut part = Vec::new();
    let mut bytes = 0;
    for change in changes {
        let size = size(&change);
        if bytes + size > bytes_max && !part.is_empty() {
            into.push_back(std::mem::take(&mut part));
            bytes = 0;
        }
        bytes += size;
        part.push(change);
    }
    if !part.is_empty() {
        into.push_back(part);
    }
}
