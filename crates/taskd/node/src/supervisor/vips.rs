//! Virtual IPs in the node's life cycle. Stale addresses are removed before the node joins, and all addresses before it leaves.
//! In between, the driver receives each session and term.

use proto::Epoch;
use proto::vip::{Backend, LocalPhase, NodeReport};
use tokio_util::sync::CancellationToken;

use super::slot::Slot;
use super::{Part, Returned, ServingVips, Supervisor, VIPS_BY};

/// Values that were last passed to the component for virtual IPs: the ZooKeeper session, the node's entry in the list of members,
/// and the epoch if this node leads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct VipSession(Option<(coord::SessionId, String, Option<Epoch>)>);

/// True if this machine certainly has none of the cluster's virtual IPs. Always false in a dry run, which cannot know what an
/// earlier daemon has left.
fn certainly_has_none(own: &NodeReport) -> bool {
    let none = own.services.values().all(|local| local.phase == LocalPhase::Idle);
    own.backend == Backend::Netlink && none
}

impl Supervisor {
    /// Removes virtual IPs that an earlier daemon left on this machine, then starts the component for virtual IPs.
    pub(super) fn clean_vips(&mut self, vips: Option<vip::Vip<vip::Cleaning>>) {
        let Some(cleaning) = vips else {
            self.vips = Slot::Done;
            self.start_failsafe();
            return;
        };
        let cancel = CancellationToken::new();
        let token = cancel.clone();
        let abort = self.begin(Part::Vips, "address cleanup", async move {
            Returned::VipsCleaned(cleaning.clean(token).await.map(Box::new))
        });
        self.vips = Slot::Booting { cancel, abort };
    }

    pub(super) fn vips_cleaned(&mut self, cleaned: Result<Box<ServingVips>, vip::CleanFailure>) {
        match cleaned {
            Ok(serving) => {
                let handle = serving.handle();
                self.published.send_modify(|published| published.vips = Some(handle));
                self.record("open", "vips");
                self.vips = Slot::Running(serving);
                self.start_failsafe();
                // Apply the settings that were reloaded during the cleanup.
                self.hand_over_facts();
                self.publish_vips_gone();
                self.boot_quorum_if_due();
            }
            // Cancelled on request.
            Err(vip::CleanFailure::Cancelled) => self.vips = Slot::Done,
            // Another node may hold the addresses that are left here, so this node must not join.
            Err(failure) => {
                self.vips = Slot::Done;
                self.fail(Part::Vips, &failure);
            }
        }
    }

    /// Publishes whether this machine has no virtual IP left. Only then may the node delete the records that name it as a holder.
    pub(super) fn publish_vips_gone(&self) {
        let Slot::Running(vips) = &self.vips else { return };
        let view = vips.handle().view();
        let gone = certainly_has_none(&view.borrow().own);
        self.options.vips_gone.send_if_modified(|known| std::mem::replace(known, gone) != gone);
    }

    /// Passes the ZooKeeper session and the term of leadership to the component for virtual IPs, if either has changed.
    pub(super) fn feed_vips(&mut self, view: &quorum::View) {
        let Slot::Running(vips) = &self.vips else { return };
        let term = match &view.role {
            quorum::Role::Elected(term) => view.term_recorded.then_some(term),
            // Assignments under such a term would be rejected.
            quorum::Role::Suspended(_) | quorum::Role::Resigning(_) | quorum::Role::Follower => None,
        };
        let session = view.control.as_ref().zip(view.member.as_ref());
        let fed =
            VipSession(session.map(|(link, member)| {
                (link.session_id(), member.clone(), term.map(|term| term.token.epoch))
            }));
        if self.vips_fed == fed {
            return;
        }
        let coord = &self.options.quorum.coord;
        let (requested, margin, tick) = (coord.session_timeout, coord.margin, coord.tick);
        vips.handle().control(session.map(|(link, member)| vip::Control {
            link: link.clone(),
            layout: coord::Layout::of(coord),
            member: member.clone(),
            timing: coord::LeaseTiming::granted(view.session_timeout, requested, margin, tick),
            term: term.cloned(),
        }));
        self.vips_fed = fed;
    }

    /// Passes the reloaded virtual IP settings to the driver.
    pub(super) fn hand_over_facts(&mut self) {
        let facts = self.options.facts.borrow_and_update().clone();
        if let Slot::Running(vips) = &self.vips {
            vips.handle().facts(facts);
        }
    }

    /// Stops the component for virtual IPs, which removes its addresses from this machine.
    pub(super) fn stop_vips(&mut self) {
        if let Some(serving) = self.vips.take_to_stop() {
            let within = self.stop_timeout(VIPS_BY);
            let failpoints = self.options.failpoints.clone();
            let abort = self.begin(Part::Vips, "shutdown", async move {
                failpoints.hold("vip.stop").await;
                let stopped = serving.release(within).finish().await;
                let report = stopped.report();
                for address in &report.abandoned {
                    tracing::warn!(%address, "cannot remove a virtual IP; the kernel will remove it when its lifetime expires");
                }
                Returned::VipsStopped { clean: report.is_clean() }
            });
            self.vips = Slot::Stopping { abort };
        }
    }

    pub(super) fn vips_gone(&mut self) {
        self.vips = Slot::Done;
        self.published.send_if_modified(|published| published.vips.take().is_some());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proto::Incarnation;
    use proto::vip::LocalService;

    use super::*;

    /// When a new session replaces an old one in the same process, the old `holder` record remains as a fence unless every
    /// service is idle on this machine.
    #[test]
    fn the_fence_falls_only_where_no_service_is_in_any_phase_but_idle() {
        use LocalPhase::{Blocked, Held, Idle, Probing, Releasing, Waiting};
        let says = |backend, phases: &[LocalPhase]| {
            let service = |(number, phase): (usize, &LocalPhase)| {
                let local = LocalService {
                    unfit: None,
                    phase: *phase,
                    since_ms: 0,
                    note: None,
                    conflict: None,
                    failed_checks: None,
                    failed_hook: None,
                    pending_hook: None,
                    runs_hooks: false,
                    is_starting: false,
                };
                (format!("s{number}").parse().unwrap(), local)
            };
            NodeReport {
                node: "n1".parse().unwrap(),
                incarnation: Incarnation::from_u128(1),
                backend,
                why_dry: None,
                unreadable: None,
                stopping: false,
                labels: BTreeMap::new(),
                services: phases.iter().enumerate().map(service).collect(),
            }
        };
        for phases in [&[][..], &[Idle], &[Idle, Idle]] {
            assert!(certainly_has_none(&says(Backend::Netlink, phases)), "{phases:?}");
            assert!(!certainly_has_none(&says(Backend::DryRun, phases)), "{phases:?}: nobody looked");
        }
        for phase in [Blocked, Held, Probing, Releasing, Waiting] {
            assert!(!certainly_has_none(&says(Backend::Netlink, &[Idle, phase])), "{phase:?}");
        }
    }
}
