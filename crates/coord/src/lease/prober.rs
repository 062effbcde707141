//! The probing task of a [`GroupLease`](super::GroupLease).

use std::sync::Arc;

use clock::Instant;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::MissedTickBehavior;

use super::group::{Checks, Group};
use crate::session::over;
use crate::{Link, Op, Rejection, WriteError};

/// Upper bound on pending renewals. A response that takes longer than 16 intervals is too late to extend the lease.
const IN_FLIGHT_MAX: usize = 16;

pub(super) struct Prober {
    group: Arc<Group>,
    link: Link,
    probe_path: String,
}

/// Result of one probe, the write to ZooKeeper that renews the leases of a group.
enum ProbeOutcome {
    /// The write was committed, so the leases are extended. Carries the time at which it was sent.
    Proved(Instant),
    /// The write failed or timed out, so no lease is extended.
    Unproved,
    /// The node to write to was missing and has been created. The probe has to be repeated.
    Prepared,
    /// The lease with this ID has lost its authority, for the given reason.
    Gone(u64, String),
    /// The session has terminated for the given reason, so all leases are lost.
    Over(String),
}

impl Prober {
    pub(super) fn new(group: Arc<Group>, link: Link, probe_path: String) -> Self {
        Self { group, link, probe_path }
    }

    pub(super) async fn run(self) {
        if let Some(reason) = self.probe().await {
            self.group.members().end(&reason);
        }
    }

    /// Renews the leases until the group terminates. Returns the reason, unless the group's owner stopped it.
    async fn probe(&self) -> Option<String> {
        let timing = self.group.timing;
        let mut ticks = tokio::time::interval(timing.period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut probes = FuturesUnordered::new();
        // Version of the member set that the newest probe covers.
        let mut probed = 0;
        let over = over(self.link.state());
        tokio::pin!(over);
        let mut link_state = self.link.state();
        loop {
            let (idle, lapse) = {
                let mut members = self.group.members();
                members.sweep();
                members.show();
                if members.is_over() {
                    return None;
                }
                let holding = members.iter().map(|member| member.flag.remaining());
                (members.is_empty(), holding.filter(|left| !left.is_zero()).min())
            };
            tokio::select! {
                biased;
                ended = &mut over => return Some(ended.to_string()),
                Ok(()) = link_state.changed() => {
                    // The probes of the lost connection proved nothing, so the lease may be about to lapse.
                    if link_state.borrow_and_update().connection().is_some() {
                        ticks.reset_immediately();
                    }
                }
                () = self.group.wake.notified() => {
                    // A new member is probed immediately; a dropped one needs no probe.
                    if self.group.members().has_additions_since(probed) {
                        ticks.reset_immediately();
                    }
                }
                Some((checks, outcome)) = probes.next(), if !probes.is_empty() => {
                    let checks: Checks = checks;
                    match outcome {
                        ProbeOutcome::Proved(sent) => {
                            if self.group.members().proved(&checks.members, sent, &timing) {
                                self.group.commits.send_if_modified(|last| {
                                    let later = sent > *last;
                                    *last = sent.max(*last);
                                    later
                                });
                            }
                        }
                        ProbeOutcome::Unproved => {}
                        ProbeOutcome::Prepared => ticks.reset_immediately(),
                        ProbeOutcome::Gone(owner, reason) => {
                            let mut members = self.group.members();
                            members.lose(owner, &reason);
                            // The rejected probe did not renew the other members either. Send another, unless one without the
                            // lost member is already in flight.
                            if members.change != probed {
                                ticks.reset_immediately();
                            }
                        }
                        ProbeOutcome::Over(reason) => return Some(reason),
                    }
                }
                _ = ticks.tick(), if !idle => {
                    let checks = {
                        let mut members = self.group.members();
                        members.sweep();
                        members.beat(self.group.clock.now());
                        members.checks()
                    };
                    if probes.len() < IN_FLIGHT_MAX && !checks.members.is_empty() {
                        probed = checks.change;
                        probes.push(self.once(checks));
                    }
                }
                () = tokio::time::sleep(lapse.unwrap_or_default()), if lapse.is_some() => {}
            }
        }
    }

    /// Makes one write to ZooKeeper that renews all leases in `checks`.
    async fn once(&self, mut checks: Checks) -> (Checks, ProbeOutcome) {
        let set = Op::Set { path: self.probe_path.clone(), data: Vec::new(), version: None };
        checks.ops.push(set);
        let Checks { ops, owners, .. } = &checks;
        // A later response could not extend the lease.
        let response = tokio::time::timeout(self.group.timing.term(), self.link.probe(ops)).await;
        let outcome = match response {
            Err(_) | Ok(Ok(None) | Err(WriteError::Unknown)) => ProbeOutcome::Unproved,
            Ok(Ok(Some(sent))) => {
                self.link.metrics().lease_probe.observe(self.group.clock.now().since(sent));
                ProbeOutcome::Proved(sent)
            }
            Ok(Err(WriteError::Rejected { op, reason: Rejection::NoNode })) if op + 1 == ops.len() => {
                match self.link.ensure(&self.probe_path).await {
                    Ok(()) => {
                        tracing::info!(path = %self.probe_path, "created the lease probe znode");
                        ProbeOutcome::Prepared
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot renew the lease");
                        ProbeOutcome::Unproved
                    }
                }
            }
            Ok(Err(WriteError::Rejected { op, reason })) => {
                let path = ops.get(op).map_or("?", Op::path);
                match (reason, owners.get(op)) {
                    (Rejection::NoNode | Rejection::BadVersion, Some(owner)) => {
                        ProbeOutcome::Gone(*owner, format!("{path} is no longer owned by this node"))
                    }
                    (reason, _) => {
                        tracing::warn!(path, %reason, "lease probe rejected");
                        ProbeOutcome::Unproved
                    }
                }
            }
            Ok(Err(WriteError::Ended(ended))) => ProbeOutcome::Over(ended.to_string()),
        };
        (checks, outcome)
    }
}
