//! Publishes this node's TLS state, and keeps the node out of the election while it is [excluded](crate::exclusion).

use std::sync::Arc;
use std::time::Duration;

use coord::{CallError, CallFailure};
use election::Generation;
use failpoints::Bug;
use tokio::task::JoinSet;
use tokio::time::Instant as Timer;

use super::{Driver, TaskResult};
use crate::calls::Calls;
use crate::exclusion::rule::{Peer, Rule, Verdict};
use crate::exclusion::store::{PublishError, Updates};
use crate::exclusion::{Exclusions, TlsState};
use crate::view::Readiness;
use crate::watchers::Observation;

/// Delay before a failed publication is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// The driver's state for exclusions.
#[derive(Debug, Default)]
pub(super) struct Excluding {
    pub(super) exclusions: Exclusions,
    rule: Rule,
    session: InSession,
}

/// The part of [`Excluding`] that is reset with each session.
#[derive(Debug, Default)]
struct InSession {
    updates: Updates,
    is_checked: bool,
    is_writing: bool,
    /// True if the next listing began before this node's last write had finished, so that it may not show that write.
    is_outdated: bool,
    retry_at: Option<Timer>,
    /// The last member znode and state of this node that need no further announcement to other nodes.
    announced: Option<Published>,
    /// Watches on the members and their updates. Empty unless members conflict.
    watchers: JoinSet<()>,
}

/// Path of this node's member znode, and the TLS state that it has published.
pub(crate) type Published = (String, Arc<TlsState>);

impl Excluding {
    pub(super) fn updates(&self) -> Updates {
        self.session.updates.clone()
    }

    /// Returns `reported`, unless this node is excluded or has not yet checked for exclusion in its current session.
    pub(super) fn restrict(&self, reported: Readiness) -> Readiness {
        match &self.exclusions.own {
            Some((own, _)) => Readiness::NotReady { why: format!("it {}", own.problem()) },
            None if !self.session.is_checked && reported == Readiness::Ready => {
                Readiness::NotReady { why: "it has not read the member list yet".into() }
            }
            None => reported,
        }
    }
}

impl Driver {
    /// Starts to wait for announced conflicts in a new session. The last verdict applies until the members are listed.
    pub(super) fn follow_tls(&mut self, calls: &Calls) {
        self.excluding.session = InSession::default();
        let (generation, to) = (self.election.generation(), self.observations.0.clone());
        let mut announcements = calls.link.follow_node(calls.layout.tls());
        let follow = async move {
            while let Ok(node) = announcements.next().await {
                if node.is_some() && to.send(Observation::Members(generation)).await.is_err() {
                    return;
                }
            }
        };
        self.watchers.spawn(self.options.stalls.watch("TLS conflict watch", lifecycle::boxed(follow)));
    }

    /// Handles a reload or a renewed certificate. Members that have left no longer count after that.
    pub(super) fn tls_reloaded(&mut self) {
        self.excluding.rule = Rule::default();
        self.members_due = Timer::now();
    }

    /// Handles a failure to list the members. An error that repeats on every node must not leave the cluster without a
    /// candidate, so the last verdict applies unless ZooKeeper has only failed to respond.
    pub(super) fn tls_unreadable(&mut self, error: &CallError) {
        if !matches!(error.failure, CallFailure::Deadline(_) | CallFailure::Ended(_)) {
            (self.excluding.session.is_checked, self.excluding.exclusions.is_known) = (true, true);
            self.update_readiness();
        }
    }

    /// Applies the rule to the members that were just listed, and publishes this node's state if it is outdated.
    pub(super) fn check_tls(&mut self, updates: Updates) {
        let Some(calls) = self.calls() else { return };
        let state = Arc::clone(&self.options.tls.borrow());
        let (node, address) = (self.options.node.clone(), self.options.address.clone());
        let others = self.members.values().filter(|member| member.incarnation != self.options.incarnation);
        let others = others.map(|member| Peer {
            node: member.node.clone(),
            address: member.address.clone(),
            state: updates.state(member),
        });
        let own = Peer { node, address, state: Some(Arc::clone(&state)) };
        let mut verdict = self.excluding.rule.apply(own, others.collect());
        if self.options.coord.failpoints.injects(Bug::IgnoreTlsState) {
            verdict = Verdict::default();
        }
        self.excluding.session.updates = updates;
        self.watch_conflict(&calls, verdict.has_conflict);
        self.publish_tls(calls, state, verdict.has_conflict);
        self.adopt_verdict(verdict);
    }

    fn adopt_verdict(&mut self, Verdict { own, others, .. }: Verdict) {
        let before = std::mem::take(&mut self.excluding.exclusions);
        match (&own, &before.own) {
            (Some(own), known) if known.as_ref().is_none_or(|(known, _)| known != own) => {
                tracing::error!("this node {}: {}", own.problem(), own.hint());
            }
            (None, Some(_)) => tracing::info!("this node is no longer excluded from leadership and tasks"),
            _ => {}
        }
        for other in others.iter().filter(|other| !before.others.contains(other)) {
            tracing::warn!("{} {}: {}", other.node, other.problem(), other.hint());
        }
        let since_ms = before.own.map_or_else(|| self.options.clock.wall().0, |(_, since_ms)| since_ms);
        self.excluding.exclusions =
            Exclusions { is_known: true, own: own.map(|own| (own, since_ms)), others };
        self.excluding.session.is_checked = true;
        self.update_readiness();
    }

    fn watch_conflict(&mut self, calls: &Calls, has_conflict: bool) {
        let watchers = &mut self.excluding.session.watchers;
        if !has_conflict {
            *watchers = JoinSet::new();
        } else if watchers.is_empty() {
            for dir in [calls.layout.members(), calls.layout.tls()] {
                let (generation, to) = (self.election.generation(), self.observations.0.clone());
                let mut children = calls.link.follow_children(dir);
                let follow = async move {
                    while children.next().await.is_ok()
                        && to.send(Observation::Members(generation)).await.is_ok()
                    {}
                };
                watchers
                    .spawn(self.options.stalls.watch("conflicting member watch", lifecycle::boxed(follow)));
            }
        }
    }

    /// Starts the next write that is due: the update of this node's state, and then the announcement of a conflict.
    fn publish_tls(&mut self, calls: Calls, state: Arc<TlsState>, has_conflict: bool) {
        let session = &mut self.excluding.session;
        // Without its member znode, the node may be connected to an ensemble that has lost the cluster.
        let Some(me) = self.members.values().find(|member| member.path == calls.member.path) else { return };
        if std::mem::take(&mut session.is_outdated) {
            self.members_due = Timer::now();
            return;
        }
        if let Some(retry_at) = session.retry_at.filter(|at| *at > Timer::now()) {
            self.members_due = self.members_due.min(retry_at);
            return;
        }
        let is_current = session.updates.state(me).as_ref() == Some(&state);
        let published = (me.path.clone(), state);
        if session.is_writing || is_current && session.announced.as_ref() == Some(&published) {
            return;
        }
        if is_current && !has_conflict {
            // A later conflict is announced by the member that causes it.
            session.announced = Some(published);
            return;
        }
        (session.is_writing, session.announced) = (true, None);
        let (generation, updates) = (self.election.generation(), session.updates.clone());
        self.spawn("TLS state publication", async move {
            // Each call inside has its own deadline.
            let announced = if is_current {
                calls.announce_tls_conflict().await.map(|()| Some(published))
            } else {
                calls.publish_tls(&published.1, &updates).await.map(|()| None)
            };
            TaskResult::TlsWritten(generation, announced)
        });
    }

    pub(super) fn tls_written(
        &mut self,
        generation: Generation,
        announced: Result<Option<Published>, PublishError>,
    ) {
        if generation != self.election.generation() {
            return;
        }
        let session = &mut self.excluding.session;
        (session.is_writing, session.is_outdated) = (false, self.members_pending);
        match announced {
            Ok(announced) => (session.announced, session.retry_at) = (announced, None),
            Err(error) => {
                if session.retry_at.replace(Timer::now() + RETRY).is_none() {
                    tracing::warn!(%error, "failed to publish this node's TLS state; retrying");
                }
            }
        }
        self.members_due = Timer::now();
    }
}
