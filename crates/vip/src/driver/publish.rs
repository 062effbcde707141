//! Publishing this node's state: its report to the cluster, and its [`View`] to its own handles.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ordered::CollectMap as _;
use proto::vip::{Backend, Conflict, LocalPhase, LocalService, NodeReport, ServiceName};
use tokio::time;

use super::cluster::{Cluster, Seen};
use super::jobs::Job;
use super::local::Local;
use super::{Driver, Mode};
use crate::checks::ServiceHealth;
use crate::hooks::RetriedHooks;
use crate::net::BackendKind;
use crate::options::Options;
use crate::view::{Documents, View};

/// Minimum time between two writes of this node's report. A change that affects which node can hold a service is written
/// immediately.
const REPORT_PAUSE: Duration = Duration::from_millis(250);

/// Pause after this node's report could not be written.
const REPORT_AGAIN: Duration = Duration::from_millis(500);

fn backend(options: &Options) -> Backend {
    match options.backend.kind() {
        BackendKind::Netlink => Backend::Netlink,
        BackendKind::DryRun => Backend::DryRun,
    }
}

fn empty_report(options: &Options) -> NodeReport {
    NodeReport {
        node: options.node.clone(),
        incarnation: options.incarnation,
        backend: backend(options),
        why_dry: options.why_dry.clone(),
        unreadable: None,
        stopping: false,
        labels: options.facts.labels.clone(),
        services: BTreeMap::new(),
    }
}

/// Creates the first [`View`], before anything was read from the coordination service.
pub(super) fn first_view(options: &Options, cluster: &Cluster) -> View {
    View {
        node: options.node.clone(),
        as_of_ms: options.clock.wall().0,
        connected: false,
        known: false,
        leads: false,
        text: Arc::clone(&cluster.text),
        config: Arc::clone(&cluster.config),
        config_trouble: None,
        timing_trouble: BTreeMap::new(),
        drained: BTreeMap::new(),
        reports: BTreeMap::new(),
        own: empty_report(options),
        services: BTreeMap::new(),
        events: VecDeque::new(),
    }
}

fn documents(seen: &Seen) -> Documents {
    fn value<T: Clone>(seen: &Option<Option<crate::store::Found<T>>>) -> Option<T> {
        seen.as_ref()?.as_ref().map(|found| found.value.clone())
    }
    Documents { assignment: value(&seen.assignment), holder: value(&seen.holder), term: value(&seen.term) }
}

impl Driver {
    fn report(&self) -> NodeReport {
        let service = |(service, local): (&ServiceName, &Local)| {
            let conflict = local.core.conflict().map(|foreign| {
                let on = local.places.iter().find(|(_, address)| address.addr() == foreign.address);
                let interface = on.map(|(interface, _)| interface.clone()).unwrap_or_default();
                Conflict { address: foreign.address, mac: foreign.mac.to_string(), interface }
            });
            let is_idle = local.since.0 == LocalPhase::Idle;
            let conflict =
                conflict.or_else(|| self.stale_copy(&local.places, &local.put).filter(|_| is_idle));
            let status = LocalService {
                unfit: local.core.unhealthy().map(str::to_owned),
                phase: local.since.0,
                since_ms: local.since.1,
                note: local.core.note().map(str::to_owned).or_else(|| local.route_error.clone()),
                conflict,
                failed_checks: local.failed_checks.clone(),
                failed_hook: local.failed_hook.as_ref().map(|(failure, _)| failure.clone()),
                pending_hook: local.retried_hooks.as_ref().and_then(RetriedHooks::pending),
                runs_hooks: self.hooks.is_running(service),
                is_starting: local.core.unadmitted().is_some()
                    || self.bound_until.is_some()
                    || matches!(self.health.borrow().get(service), Some(ServiceHealth::Unknown(_))),
            };
            (service.clone(), status)
        };
        NodeReport {
            stopping: self.mode != Mode::Serving,
            services: self.services.iter().map(service).collect(),
            ..empty_report(&self.options)
        }
    }

    /// Determines whether a planned move to this node would have to wait for promises that it may have made before its start.
    pub(super) fn review_promises(&mut self) {
        let free_at = self.options.failsafe.as_ref().map(|access| access.ledger.lock().addresses_free_at());
        let until = free_at.filter(|at| *at > self.options.clock.now());
        self.dirty |= until.is_some() != self.bound_until.is_some();
        self.bound_until = until;
    }

    /// Returns when this node's changed report has to be written, if that was not possible immediately.
    pub(super) fn report_due(&self) -> Option<time::Instant> {
        let waits = self.connected.is_some() && self.ended.is_none() && !self.writing;
        (waits && self.written.as_ref() != Some(&self.view.borrow().own)).then_some(self.report_at)
    }

    /// Writes this node's report if it changed: immediately if other nodes' decisions depend on the change, otherwise at most
    /// every `REPORT_PAUSE`.
    pub(super) fn write_report(&mut self) {
        if self.writing || self.ended.is_some() || (!self.dirty && self.report_due().is_none()) {
            return;
        }
        let Some(connected) = &self.connected else { return };
        let report = self.report();
        if self.written.as_ref() == Some(&report) {
            return;
        }
        let urgent = self.written.as_ref().is_some_and(|old| {
            old.stopping != report.stopping
                || old.services.len() != report.services.len()
                || report.services.iter().any(|(name, new)| {
                    old.services.get(name).is_none_or(|old| {
                        old.unfit.is_some() != new.unfit.is_some()
                            || old.is_starting != new.is_starting
                            || old.pending_hook.is_some() != new.pending_hook.is_some()
                            || old.failed_checks != new.failed_checks
                    })
                })
        });
        if !urgent && time::Instant::now() < self.report_at {
            return;
        }
        let store = connected.store.clone();
        self.writing = true;
        let crashed = Job::Reported(Err("the operation panicked".to_owned()));
        self.spawn("node report", crashed, async move {
            let put = store.put_report(&report).await;
            Job::Reported(put.map(|()| Box::new(report)).map_err(|error| error.to_string()))
        });
    }

    pub(super) fn reported(&mut self, report: Result<Box<NodeReport>, String>) {
        self.writing = false;
        let now = time::Instant::now();
        let pause = if report.is_ok() { REPORT_PAUSE } else { REPORT_AGAIN };
        self.report_at = now + pause;
        match &report {
            Ok(_) => self.reports_fail.over(),
            Err(error) if self.reports_fail.admits(error, now) => {
                tracing::warn!(%error, "cannot write the node report; retrying");
            }
            Err(_) => {}
        }
        self.written = report.ok().map(|report| *report);
    }

    pub(super) fn publish(&mut self) {
        if !std::mem::take(&mut self.dirty) {
            return;
        }
        let Cluster { text, config, config_error, drained, reports, documents: seen, .. } = &self.cluster;
        let services = self.services.iter();
        let view = View {
            node: self.options.node.clone(),
            as_of_ms: self.options.clock.wall().0,
            connected: self.connected.is_some() && self.ended.is_none(),
            known: self.cluster.config_known,
            leads: self.active_placer.is_some(),
            text: Arc::clone(text),
            config: Arc::clone(config),
            config_trouble: config_error.clone(),
            timing_trouble: services
                .filter_map(|(service, local)| Some((service.clone(), local.timing_error.clone()?)))
                .collect_map(),
            drained: drained.clone().unwrap_or_else(|| self.view.borrow().drained.clone()),
            reports: reports.clone(),
            own: self.report(),
            services: if self.connected.is_some() && self.ended.is_none() {
                seen.iter().map(|(service, seen)| (service.clone(), documents(seen))).collect_map()
            } else {
                self.view.borrow().services.clone()
            },
            events: self.events.clone(),
        };
        self.view.send_replace(Arc::new(view));
    }
}
