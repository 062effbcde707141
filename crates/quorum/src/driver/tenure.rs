//! Resources that the driver acquires and releases: its session and, as the leader, its lease.

use std::sync::Arc;

use coord::{Layout, Lease, LeaseTiming, Term};
use election::{Generation, Seen};
use proto::{Epoch, FencingToken};
use tokio::task::JoinSet;
use tokio::time::Instant as Timer;

use super::{Driver, Held, Leading, TaskResult};
use crate::calls::Calls;
use crate::join::{self, JoinInputs, Membership};
use crate::{reports, watchers};

impl Driver {
    /// Replaces the membership and its ZooKeeper session after this node has joined or rejoined.
    pub(super) fn hold(&mut self, membership: Membership) {
        let Membership { session, member } = membership;
        let clocks = member.clocks;
        let calls = Calls {
            options: self.options.clone(),
            layout: Layout::of(&self.options.coord),
            link: session.link(),
            member,
            limit: Arc::default(),
        };
        self.watchers = JoinSet::new();
        watchers::follow(&mut self.watchers, &calls, self.election.generation(), &self.observations.0);
        if self.options.eligible {
            let (generation, to) = (self.election.generation(), &self.observations.0);
            let publish =
                reports::publish(calls.clone(), self.inbox.reported.clone(), generation, to.clone());
            self.watchers.spawn(self.options.stalls.watch("reachability report", lifecycle::boxed(publish)));
            let follow = reports::follow(calls.clone(), generation, to.clone());
            self.watchers
                .spawn(self.options.stalls.watch("reachability report watch", lifecycle::boxed(follow)));
        }
        self.follow_tls(&calls);
        self.held = Some(Held { session, calls });
        self.members_pending = false;
        self.members_due = Timer::now();
        self.audit_due = None;
        self.restore.ended();
        // Done before the node registers as a candidate.
        if let Some(clocks) = clocks {
            self.compare_clocks(clocks);
        }
    }

    pub(super) fn join_again(&mut self, generation: Generation) {
        self.watchers = JoinSet::new();
        let old = self.held.take();
        let effects = self.election.effects_may_live();
        let fenced = old.as_ref().filter(|_| effects).map(|held| held.calls.link.session_id());
        let inputs = JoinInputs { uuid: self.uuids.draw(), cluster: self.uuids.draw_cluster(), fenced };
        let (options, cancel) = (self.options.clone(), self.cancel.clone());
        self.spawn("rejoin", async move {
            let deadline = Timer::now() + options.rejoin_deadline();
            match old {
                Some(held) if held.calls.link.state().borrow().ended().is_some() => {
                    let closed = held.session.close(options.coord.call_deadline).await;
                    tracing::debug!(?closed, "closed the previous session");
                }
                // The leases of virtual IPs may still be valid, so their znodes must not disappear yet.
                Some(held) => held.session.expire(),
                None => {}
            }
            let joined = join::attempt(&options, None, inputs, deadline, &cancel).await;
            TaskResult::Joined(generation, joined.map(Box::new))
        });
    }

    pub(super) fn joined(
        &mut self,
        generation: Generation,
        joined: Result<Box<Membership>, crate::error::JoinError>,
    ) {
        match joined {
            Ok(membership) if generation == self.election.generation() && self.held.is_none() => {
                let sequence = membership.member.sequence;
                (self.last_error, self.barrier, self.is_replaced) = (None, None, false);
                self.hold(*membership);
                self.update_readiness();
                self.feed_seen(generation, Seen::Joined { sequence });
            }
            // This attempt has been superseded, so close its session.
            Ok(membership) => {
                let within = self.options.coord.call_deadline;
                self.spawn("session close", async move {
                    let closed = membership.session.close(within).await;
                    tracing::debug!(?closed, "closed a session that is no longer needed");
                    TaskResult::Nothing
                });
            }
            Err(error) => {
                self.last_error = Some(format!("{}{error}", proto::message::REJOINING));
                self.barrier = error.barrier();
                self.is_replaced |= error.is_replaced();
                self.feed_seen(generation, Seen::JoinFailed);
            }
        }
    }

    pub(super) fn start_lease(&mut self, epoch: Epoch) {
        let Some(held) = &self.held else { return };
        let calls = &held.calls;
        let version = i32::try_from(epoch.0).unwrap_or(i32::MAX);
        let fence = coord::Fence { epoch_path: calls.layout.epoch(), version };
        let authority = vec![coord::Op::Check { path: calls.layout.leader(), version: 0 }, fence.check()];
        let coord = &self.options.coord;
        let granted = calls.link.session_timeout();
        let timing = LeaseTiming::granted(granted, coord.session_timeout, coord.margin, coord.tick);
        let first_proof = self.claim_sent.unwrap_or_default();
        let probe = calls.layout.probe(&self.options.node);
        let lease = Lease::start(
            calls.link.clone(),
            authority,
            probe,
            epoch,
            first_proof,
            timing,
            self.options.clock.clone(),
        );
        let (sent, until) = (first_proof.as_nanos(), (first_proof + timing.term()).as_nanos());
        let claimed = || format!("claimed epoch={} sent={sent} valid_until={until}", epoch.0);
        coord.failpoints.record(self.options.clock.now(), claimed);
        let token = FencingToken { cluster: calls.member.cluster.uuid, epoch };
        self.term = Some(Term { token, fence, lease: lease.flag() });
        self.seen_epoch = self.seen_epoch.max(Some(epoch));
        let generation = self.election.generation();
        let mut watchers = JoinSet::new();
        watchers::follow_lease(
            &mut watchers,
            &self.options.stalls,
            &lease,
            (epoch, generation),
            &self.observations.0,
        );
        watchers::follow_as_leader(&mut watchers, calls, generation, &self.observations.0);
        let calls = calls.clone();
        let opening = async move { calls.verifier().open_term(epoch).await };
        watchers.spawn(self.options.stalls.watch("term recording", lifecycle::boxed(opening)));
        self.leading = Some(Leading { epoch, lease, watchers, protects: false });
    }

    pub(super) fn drop_lease(&mut self, epoch: Epoch) {
        let Some(leading) = self.leading.take_if(|leading| leading.epoch == epoch) else { return };
        leading.lease.flag().drop_now();
        self.spawn("lease shutdown", async move {
            let Leading { lease, mut watchers, .. } = leading;
            watchers.shutdown().await;
            lease.stop().await;
            TaskResult::Nothing
        });
    }
}
