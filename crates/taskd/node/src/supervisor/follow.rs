//! Reacts to the quorum's views, and detects components that have exited.

use std::sync::Arc;

use client::net::Identity as NetIdentity;
use proto::level::Levels;
use proto::status::AbsentNode;
use quorum::Standing;
use tokio::sync::watch;

use super::decide::{self, Next, SlotNow};
use super::slot::Slot;
use super::{EXTENDED_BY, Part, Returned, StopCause, Supervisor, failure_of};
use crate::links;

/// Distributes cluster changes within this node: the member list to the dispatcher, and the cluster ID to the connections.
#[derive(Debug)]
pub(crate) struct MembershipFeed {
    identity: NetIdentity,
    members: watch::Sender<Arc<Vec<dispatcher::MemberInfo>>>,
    levels: watch::Sender<Arc<Levels>>,
    absent: watch::Sender<Arc<Vec<AbsentNode>>>,
}

impl MembershipFeed {
    pub(crate) fn new(identity: NetIdentity) -> Self {
        Self {
            identity,
            members: watch::Sender::default(),
            levels: watch::Sender::default(),
            absent: watch::Sender::default(),
        }
    }

    pub(crate) fn members(&self) -> watch::Receiver<Arc<Vec<dispatcher::MemberInfo>>> {
        self.members.subscribe()
    }

    /// Subscribes to the feature levels of the cluster and its members. A level identifies the features that a release supports.
    pub(crate) fn levels(&self) -> watch::Receiver<Arc<Levels>> {
        self.levels.subscribe()
    }

    /// Returns the nodes that have left the cluster. The list is empty on a follower, and can be empty at the start of a term.
    pub(crate) fn absent(&self) -> watch::Receiver<Arc<Vec<AbsentNode>>> {
        self.absent.subscribe()
    }

    fn follow(&self, view: &quorum::View) {
        if let Some(cluster) = view.cluster
            && let Err(conflict) = self.identity.set_cluster(cluster)
        {
            tracing::error!(%conflict, "cluster ID changed while the node was running");
        }
        send_if_new(&self.levels, view.levels());
        let members = view.members.iter().map(|member| dispatcher::MemberInfo {
            node: member.node.clone(),
            address: member.address.clone(),
            incarnation: member.incarnation,
            labels: member.labels.clone(),
        });
        // In this order, the dispatcher finds a node that has rejoined in at least one of the lists.
        send_if_new(&self.members, members.collect());
        send_if_new(&self.absent, view.absent.clone());
    }
}

fn send_if_new<T: PartialEq>(sender: &watch::Sender<Arc<T>>, value: T) {
    sender.send_if_modified(|known| {
        let changed = **known != value;
        if changed {
            *known = Arc::new(value);
        }
        changed
    });
}

impl Supervisor {
    pub(super) fn follow_view(&mut self) {
        let Some(receiver) = &mut self.view else { return };
        let view = Arc::clone(&receiver.borrow_and_update());
        self.feed_failsafe(&view);
        if let coord::LinkState::Connected { since, .. } = view.link
            && self.stopping.is_none()
        {
            self.query_coordination(since);
        }
        if self.published.borrow().view.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &view)) {
            self.options.membership.follow(&view);
            let members = view.members.iter().map(|member| (&member.node, member.sequence));
            self.published.borrow().peer_history.members(members, view.as_of);
            self.published.send_modify(|published| published.view = Some(Arc::clone(&view)));
            // The first token starts the heartbeats, which have to report an exclusion from the published view.
            let token = view.seen_token.filter(|_| view.exclusions.is_known);
            if let (Some(token), Some(runner)) = (token, self.published.borrow().runner.as_ref()) {
                runner.observe(token);
            }
        }
        self.feed_vips(&view);
        self.prepare_successor(&view);
        if let (Some(epoch), Slot::Running(dispatching)) = (self.term, &self.dispatcher)
            && let Some(failure) = failure_of(&dispatching.handle())
        {
            tracing::warn!(%epoch, %failure, "dispatcher cannot continue; resigning as leader");
            self.resign(epoch, &failure);
            self.stop_dispatcher();
        }
        let (role, term) = match &view.role {
            quorum::Role::Follower => (Standing::Follower, None),
            quorum::Role::Elected(term) => (Standing::Elected(term.token.epoch), Some(term)),
            quorum::Role::Suspended(term) => (Standing::Suspended(term.token.epoch), Some(term)),
            quorum::Role::Resigning(term) => (Standing::Resigning(term.token.epoch), Some(term)),
        };
        let slot = match (&self.dispatcher, self.term) {
            (Slot::Booting { .. } | Slot::Running(_), Some(epoch)) => SlotNow::Active(epoch),
            (Slot::Stopping { .. }, _) => SlotNow::Stopping,
            _ => self.gave_up.map_or(SlotNow::Idle, SlotNow::Spent),
        };
        match decide::next(role, slot, self.stopping.is_some()) {
            Next::Nothing => {}
            Next::Boot(_) => {
                if let Some(term) = term.filter(|_| view.term_recorded).cloned() {
                    self.boot_dispatcher(term);
                }
            }
            Next::Stop => self.stop_dispatcher(),
            Next::ReportEnded(epoch) => {
                // After an abort, work of the term may still be running, so the term must expire instead.
                let known_ended = self.stopping.as_ref().is_none_or(|stopping| stopping.abandoned.is_empty());
                // Report this even while the quorum is leaving. A claim that was in flight when the shutdown began is also a
                // term, and the quorum waits for the report of its end.
                if known_ended
                    && self.reported_ended != Some(epoch)
                    && matches!(self.quorum, Slot::Running(_) | Slot::Stopping { .. })
                    && let Some(quorum) = self.published.borrow().quorum.as_ref()
                {
                    quorum.effects_ended(epoch);
                    self.reported_ended = Some(epoch);
                }
            }
        }
    }

    /// Has the node that is about to take over the leadership preload the task log. Otherwise, the cluster would have no leader
    /// while that node reads the log.
    fn prepare_successor(&mut self, view: &quorum::View) {
        let wanted = self.options.settings.warm_standby && self.stopping.is_none();
        let successor = view.successor.as_ref().filter(|_| wanted);
        if self.successor.as_ref() == successor {
            return;
        }
        self.successor = successor.cloned();
        let Some((node, address)) = successor.and_then(|to| links::next_leader(view, Some(to))) else {
            return;
        };
        tracing::info!(%node, "preparing to transfer leadership to a preferred candidate, which is preloading the task log");
        let (peers, within) = (self.options.peers.clone(), self.share(EXTENDED_BY));
        self.begin(Part::Background, "the preferred leader's standby", async move {
            let preparing = links::prepare(&peers, &address, within);
            // The other node continues reading after the timeout. A longer request would delay a shutdown.
            if let Ok(Err(why)) = tokio::time::timeout(within, preparing).await {
                tracing::info!(%node, why, "{}", links::NO_STANDBY);
            }
            Returned::BackgroundDone
        });
    }

    /// Stops the node if a component has exited unexpectedly, or if a dispatcher does not stop in time.
    pub(super) fn check_components(&mut self) {
        if self.stopping.is_some() {
            return;
        }
        if let Slot::Running(quorum) = &self.quorum
            && quorum.handle().has_ended()
        {
            // Its session may stay alive without an owner and block the cluster, so the process must exit.
            self.begin_stop(StopCause::Failed("the quorum component exited unexpectedly".to_owned()));
        } else if let Slot::Running(runner) = &self.runner
            && runner.handle().has_ended()
        {
            self.begin_stop(StopCause::Failed("the runner exited unexpectedly".to_owned()));
        } else if let Slot::Running(vips) = &self.vips
            && vips.handle().has_ended()
        {
            self.begin_stop(StopCause::Failed("the VIP driver exited unexpectedly".to_owned()));
        } else if let Slot::Running(failsafe) = &mut self.failsafe
            && failsafe.has_ended()
        {
            self.begin_stop(StopCause::Failed("failsafe mode exited unexpectedly".to_owned()));
        } else if self.ending.is_some_and(|since| self.watchdog.awake(since) >= self.stop_within) {
            let why =
                format!("the dispatcher did not stop within {:?} of losing leadership", self.stop_within);
            self.begin_stop(StopCause::Failed(why));
        }
    }
}
