//! Failsafe mode in the node's life cycle: it starts before the node joins, follows the node's session and role, and stops before
//! the session is closed.

use std::time::Duration;

use coord::LinkState;
use failsafe::{Observation, Session};
use quorum::{JoinFailure, Role, View};

use super::slot::Slot;
use super::transitions::QuorumFailure;
use super::{Part, Returned, Supervisor, VIPS_BY};

/// Part of the stop deadline, in percent, that failsafe mode may use. It needs one write to the disk and one to ZooKeeper.
const STOP_SHARE: u32 = 15;

/// The interval at which the list of pending nodes is read.
const PENDING_INTERVAL: Duration = Duration::from_secs(1);

/// The time within which a node that has abandoned its session reads the cluster's record, if it can reach ZooKeeper.
const REJOIN_MAX: Duration = Duration::from_secs(4);

impl Supervisor {
    /// Starts failsafe mode. The previous daemon's addresses must already be removed, because a promise assures a holder that
    /// this machine does not have them.
    pub(super) fn start_failsafe(&mut self) {
        if let Some(ready) = self.unstarted_failsafe.take() {
            self.failsafe = Slot::Running(ready.start());
        }
    }

    /// Passes the node's state to failsafe mode. Must be called before any other component receives the session or term of `view`.
    pub(super) fn feed_failsafe(&self, view: &View) {
        // A node in maintenance must not join the roster before it has read that.
        let control = view.control.clone().filter(|_| view.maintenance.is_some());
        let session = control.zip(view.member.clone()).zip(view.cluster);
        // Running attempts need promises, and a leader has to abandon the attempts of failed nodes.
        let is_idle =
            || matches!(&self.runner, Slot::Running(it) if it.handle().status().borrow().running == 0);
        let is_out_of_service = view.is_in_maintenance(&view.node) && view.role.term().is_none();
        let holds_lease = matches!(
            &view.role,
            Role::Elected(term) if Some(term.token.epoch) == self.term && term.lease.holds()
        );
        // A replaced cluster with an embedded keeper had this node on its roster, and so has no promises.
        let may_have_rivals = view.is_restored && !matches!(self.keeper, Slot::Running(_));
        let restore_delay = may_have_rivals.then(|| view.session_timeout + REJOIN_MAX);
        self.options.failsafe.observe(Observation {
            session: session.map(|((link, member), cluster)| Session {
                link,
                member,
                cluster,
                level: view.level,
                restore_delay,
                is_out_of_service,
                should_leave: is_out_of_service && is_idle(),
            }),
            is_replaced: view.is_replaced,
            is_rolled_back: view.rollback.is_some(),
            is_serving: holds_lease && matches!(self.dispatcher, Slot::Running(_)),
        });
    }

    /// Makes failsafe mode delete its copy of the roster if the node has found a different cluster at its start.
    pub(super) fn report_failed_join(&self, failure: &QuorumFailure) {
        if matches!(failure, QuorumFailure::Join(JoinFailure::Failed { source, .. }) if source.is_replaced())
        {
            self.options.failsafe.observe(Observation { is_replaced: true, ..Observation::default() });
        }
    }

    /// Publishes the leader that has responded to a request for promises, while ZooKeeper cannot name one.
    pub(super) fn publish_leader_hint(&self) {
        let is_connected = self.published.borrow().view.as_ref().is_some_and(|view| {
            view.sessionless.is_none() && matches!(view.link, LinkState::Connected { .. })
        });
        let hint = self.options.failsafe.leader_address();
        let hint = hint.filter(|address| !is_connected && *address != self.options.quorum.address);
        self.published.send_if_modified(|published| {
            let is_changed = published.leader_hint != hint;
            published.leader_hint = hint;
            is_changed
        });
    }

    /// Publishes since when each pending node has been waiting for its admission.
    pub(super) fn publish_pending(&mut self) {
        let now = self.clock.now();
        if now < self.pending_due {
            return;
        }
        self.pending_due = now + PENDING_INTERVAL;
        let pending = self.options.failsafe.status().pending;
        self.published.send_if_modified(|published| {
            published.pending_since.retain(|node, _| pending.contains(node));
            for node in pending {
                published.pending_since.entry(node).or_insert(now);
            }
            // Only the status reads this, so no task has to wake up.
            false
        });
    }

    /// Stops failsafe mode. A stop that times out is as safe as a crash, so it is never reported as unclean.
    pub(super) fn stop_failsafe(&mut self) {
        let Some(running) = self.failsafe.take_running() else { return };
        let within = self.share(STOP_SHARE).min(self.stop_timeout(VIPS_BY));
        let abort = self.begin(Part::Failsafe, "shutdown", async move {
            let _stopped = running.stop(within).await;
            Returned::FailsafeStopped
        });
        self.failsafe = Slot::Stopping { abort };
    }
}
