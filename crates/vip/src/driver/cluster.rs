//! Reactions to changes in the coordination service: session, configuration, documents and reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coord::{Generation, GroupLease};
use futures::FutureExt;
use ordered::CollectMap as _;
use proto::NodeId;
use proto::vip::{ConfigText, Drained, NodeReport, ServiceName};

use super::jobs::Job;
use super::local::Local;
use super::{Connected, Driver, Mode};
use crate::announce::Announcements;
use crate::config::{self, Config};
use crate::holder::timing::{check_timing, overdue_after};
use crate::holder::{Assigned, Core, Event, ServiceLedger, Settings};
use crate::store::{Assignment, Change, Document, FOLLOWED_MAX, Followers, Found, Holder, Store, Term};

/// The documents of one service, as last read from the coordination service. In each field, the outer `None` means that the
/// document has not been read in this session, and the inner `None` that it does not exist.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    pub(super) assignment: Option<Option<Found<Assignment>>>,
    pub(super) holder: Option<Option<Found<Holder>>>,
    pub(super) term: Option<Option<Found<Term>>>,
}

/// This node's copy of the virtual IP documents in the coordination service.
#[derive(Debug)]
pub(super) struct Cluster {
    /// True if the cluster's configuration was read on the current session with the coordination service.
    pub(super) config_seen: bool,
    /// True if the cluster's configuration was read since the node started, on any session.
    pub(super) config_known: bool,
    pub(super) text: Arc<ConfigText>,
    pub(super) config: Arc<Config>,
    /// The revision of `config`. It is older than that of `text` if the text cannot be parsed.
    config_revision: u64,
    pub(super) config_error: Option<String>,
    pub(super) drained: Option<BTreeMap<NodeId, Drained>>,
    /// Nodes that have written a report about themselves, or `None` until the list was read.
    pub(super) nodes: Option<BTreeSet<NodeId>>,
    pub(super) reports: BTreeMap<NodeId, NodeReport>,
    /// Nodes whose report has arrived, even if it could not be decoded.
    received_reports: BTreeSet<NodeId>,
    pub(super) services: Option<BTreeSet<ServiceName>>,
    pub(super) documents: BTreeMap<ServiceName, Seen>,
}

impl Cluster {
    pub(super) fn new() -> Self {
        let text = ConfigText { revision: 0, applied_ms: 0, by: None, text: String::new() };
        Self {
            config_seen: false,
            config_known: false,
            text: Arc::new(text),
            config: Arc::new(Config::default()),
            config_revision: 0,
            config_error: None,
            drained: None,
            nodes: None,
            reports: BTreeMap::new(),
            received_reports: BTreeSet::new(),
            services: None,
            documents: BTreeMap::new(),
        }
    }

    /// Marks everything as not read yet, because it may change before the next session begins.
    fn invalidate(&mut self) {
        self.config_seen = false;
        self.drained = None;
        self.nodes = None;
        self.received_reports.clear();
        self.services = None;
        self.documents.clear();
    }

    fn set_report(&mut self, node: NodeId, document: Document<NodeReport>) {
        self.received_reports.insert(node.clone());
        match readable(document) {
            Some(found) => drop(self.reports.insert(node, found.value)),
            None => drop(self.reports.remove(&node)),
        }
    }

    pub(super) fn has_all_reports(&self) -> bool {
        self.nodes.as_ref().is_some_and(|nodes| nodes.iter().all(|node| self.received_reports.contains(node)))
    }

    /// Returns whether every document was read at least once on this session.
    pub(super) fn is_complete(&self) -> bool {
        let seen = |service: &ServiceName| {
            let seen = self.documents.get(service);
            seen.is_some_and(|seen| seen.assignment.is_some() && seen.holder.is_some() && seen.term.is_some())
        };
        self.config_seen
            && self.drained.is_some()
            && self.has_all_reports()
            && self.services.as_ref().is_some_and(|services| services.iter().all(seen))
    }
}

fn readable<T>(document: Document<T>) -> Option<Found<T>> {
    // The follower has logged an unreadable document.
    document.unwrap_or_default()
}

impl Connected {
    /// Returns the events that describe this session to a service's state machine.
    fn events(&self) -> [Event; 3] {
        let timing = self.control.timing;
        [
            Event::OverdueAfter(overdue_after(timing.term(), timing.period)),
            Event::Session(Some(self.generation.0)),
            Event::Connected(self.state.borrow().connection().is_some()),
        ]
    }
}

impl Driver {
    /// Applies a change of the node's session or leadership: a new session, the loss of the session, or another term of
    /// leadership.
    pub(super) fn take_control(&mut self) {
        let control = self.control.borrow_and_update().clone();
        let Some(control) = control else {
            if self.connected.is_some() {
                self.disconnect();
            }
            return;
        };
        let generation = control.link.generation();
        if self.connected.as_ref().is_some_and(|connected| connected.generation == generation) {
            if let Some(connected) = &mut self.connected {
                connected.control = control;
            }
            if self.ended.is_none() {
                self.take_term();
            }
            return;
        }
        self.disconnect();
        let (clock, stalls) = (self.options.clock.clone(), &self.options.pulse);
        let store = Store::new(control.link.clone(), control.layout.clone(), clock.clone());
        let followers = Followers::start(&store, stalls);
        let probe = control.layout.probe(&self.options.node);
        let lease = GroupLease::start(control.link.clone(), probe, control.timing, clock);
        let (commits, state) = (lease.commits(), control.link.state());
        // A new session owns no documents yet.
        let audited = state.borrow().connection();
        let connected = Connected { generation, control, store, followers, lease, commits, state, audited };
        for event in self.connected.insert(connected).events() {
            self.feed_all(&event);
        }
        self.check_timings();
        self.refresh_health();
        self.take_term();
    }

    /// Handles the loss of the session: immediately removes all virtual IPs that no promise covers.
    fn disconnect(&mut self) {
        self.stop_placer();
        self.feed_all(&Event::Session(None));
        self.connected = None;
        self.ended = None;
        self.cluster.invalidate();
        self.written = None;
        self.dirty = true;
    }

    /// Reacts to a lost or restored connection.
    pub(super) fn connection_changed(&mut self) {
        let Some(connected) = &mut self.connected else { return };
        let connection = connected.state.borrow_and_update().connection();
        self.feed_all(&Event::Connected(connection.is_some()));
        self.audit(connection);
    }

    /// After each reconnect, lists the services that this session holds according to the coordination service. The response to
    /// this node's last request may have been lost with the connection, so that the node holds a service without knowing it.
    fn audit(&mut self, connection: Option<u64>) {
        let Some(connected) = &mut self.connected else { return };
        if connection.is_none() || connection == connected.audited {
            return;
        }
        connected.audited = connection;
        let (store, generation) = (connected.store.clone(), connected.generation);
        self.spawn("session audit", Job::Audited(generation, None), async move {
            let own = store.own_holders().await;
            if let Err(error) = &own {
                tracing::debug!(%error, "cannot list the znodes owned by this session; retrying after the next reconnect");
            }
            Job::Audited(generation, own.ok())
        });
    }

    /// Releases the services in `own`, which this session holds, if this node does not manage them, for example because they are
    /// no longer configured.
    pub(super) fn audited(&mut self, generation: Generation, own: Option<BTreeSet<ServiceName>>) {
        let Some(connected) = self.connected.as_ref().filter(|now| now.generation == generation) else {
            return;
        };
        let store = connected.store.clone();
        let unknown = |service: &ServiceName| !self.services.contains_key(service);
        let unknown: Vec<_> = own.into_iter().flatten().filter(unknown).collect();
        for service in unknown {
            self.note(Some(&service), "releasing an orphaned holder record".to_owned());
            let store = store.clone();
            self.spawn("orphan release", Job::Disowned, async move {
                if let Err(error) = store.disown(&service).await {
                    tracing::warn!(%service, %error, "cannot release an orphaned holder record");
                }
                Job::Disowned
            });
        }
    }

    /// Handles the closing of the stream of document changes. Either the session has expired or was closed, or the task that
    /// reads the documents has panicked and is restarted.
    pub(super) fn session_over(&mut self) {
        if let Some(connected) = &mut self.connected
            && connected.control.link.state().borrow().ended().is_none()
        {
            tracing::error!("the virtual IP watcher crashed; restarting it");
            connected.followers = Followers::start(&connected.store, &self.options.pulse);
            return;
        }
        self.ended = self.connected.as_ref().map(|connected| connected.generation);
        self.stop_placer();
        self.feed_all(&Event::Session(None));
    }

    /// Applies a change, together with the reports that are queued behind it. Evaluating the reports is linear in the number of
    /// nodes, so doing that after each one would be quadratic.
    pub(super) fn changes(&mut self, first: Change) {
        let (mut next, mut reports) = (Some(first), 0);
        while let Some(Change::Report(node, document)) = next.take_if(|it| matches!(it, Change::Report(..))) {
            self.cluster.set_report(node, document);
            reports += 1;
            let connected = self.connected.as_mut().filter(|_| reports < FOLLOWED_MAX);
            next = connected.and_then(|connected| connected.followers.next().now_or_never().flatten());
        }
        if reports > 0 {
            self.refresh_peers();
        }
        if let Some(change) = next {
            self.change(change);
        }
    }

    fn change(&mut self, change: Change) {
        match change {
            Change::Config(document) => {
                (self.cluster.config_seen, self.cluster.config_known) = (true, true);
                match document {
                    Ok(found) => {
                        self.cluster.text = found.map_or_else(|| Cluster::new().text, |found| found.value);
                        if let Some(access) = &self.options.failsafe {
                            access.ledger.lock().set_revision(self.cluster.text.revision);
                        }
                        match config::parse(&self.cluster.text.text) {
                            Ok(config) => {
                                self.cluster.config = Arc::new(config);
                                self.cluster.config_revision = self.cluster.text.revision;
                                self.cluster.config_error = None;
                            }
                            // The text comes from a newer taskd, or was edited manually.
                            Err(errors) => self.cluster.config_error = Some(errors.to_string()),
                        }
                    }
                    Err(garbage) => self.cluster.config_error = Some(garbage.to_string()),
                }
                if let Some(error) = self.cluster.config_error.clone() {
                    self.note(None, format!("ignoring the applied configuration: {error}"));
                }
                self.take_config();
            }
            Change::Drained(document) => {
                match document {
                    Ok(found) => {
                        self.cluster.drained = Some(found.map(|found| found.value).unwrap_or_default());
                    }
                    // The last readable list stays in force, so that a node under maintenance gets no service.
                    Err(garbage) => self.note(None, garbage.to_string()),
                }
                self.refresh_peers();
            }
            Change::Services(services) => {
                let gone: Vec<_> = self
                    .cluster
                    .documents
                    .keys()
                    .filter(|service| !services.contains(*service))
                    .cloned()
                    .collect();
                for service in gone {
                    self.cluster.documents.remove(&service);
                    self.feed(&service, Event::Assigned(None));
                    self.feed(&service, Event::Holder(None));
                }
                self.cluster.services = Some(services);
                self.retire();
            }
            Change::Assignment(service, document) => {
                if let Ok(found) = &document {
                    let assigned = found.as_ref().map(|found| Assigned {
                        version: found.version,
                        mark: found.mark,
                        order: found.value.order.clone(),
                    });
                    self.feed(&service, Event::Assigned(assigned));
                }
                self.cluster.documents.entry(service).or_default().assignment = Some(readable(document));
            }
            Change::Holder(service, document) => {
                let session = self.connected.as_ref().map(|connected| connected.control.link.session_id());
                if let Ok(found) = &document {
                    let holder =
                        found.as_ref().map(|found| (found.value.node.clone(), found.owner == session));
                    self.feed(&service, Event::Holder(holder));
                }
                self.cluster.documents.entry(service).or_default().holder = Some(readable(document));
                self.retire();
            }
            Change::Term(service, document) => {
                if let Ok(found) = &document {
                    let term = found.as_ref().map(|found| (found.version, found.value.clone()));
                    self.feed(&service, Event::Term(term));
                }
                self.cluster.documents.entry(service).or_default().term = Some(readable(document));
            }
            Change::Nodes(nodes) => {
                self.cluster.reports.retain(|node, _| nodes.contains(node));
                self.cluster.received_reports.retain(|node| nodes.contains(node));
                if !nodes.contains(&self.options.node) {
                    // Another client has deleted this node's report.
                    self.written = None;
                }
                self.cluster.nodes = Some(nodes);
                self.refresh_peers();
            }
            Change::Report(node, document) => {
                self.cluster.set_report(node, document);
                self.refresh_peers();
            }
            Change::Ended(_) => self.session_over(),
        }
    }

    /// Applies a new configuration or new node settings to the services that they change.
    pub(super) fn take_config(&mut self) {
        let config = Arc::clone(&self.cluster.config);
        let facts = self.options.facts.clone();
        let mut changed = Vec::new();
        let on_this_node = |(name, service): (&ServiceName, &config::Service)| {
            (name.clone(), service.on_node(&self.options.node))
        };
        let services = config.services.iter().map(on_this_node).collect_map();
        // New services must not replace the series of existing ones.
        self.services.keys().for_each(|service| self.options.metrics.know(service));
        for (service, definition) in &services {
            match self.services.get_mut(service) {
                Some(local) => {
                    local.revision = self.cluster.config_revision;
                    self.define(service, definition.clone());
                    changed.push((service.clone(), Event::Grace(definition.takeover_grace)));
                }
                None => {
                    let mut local = self.new_local(service, definition.clone());
                    local.revision = self.cluster.config_revision;
                    self.options.metrics.know(service);
                    self.services.insert(service.clone(), local);
                    changed.extend(self.all_known(service));
                }
            }
        }
        for (service, event) in changed {
            self.feed(&service, event);
        }
        self.checks.configure(&services, &facts.interfaces, facts.scripts);
        self.check_timings();
        self.refresh_health();
        self.refresh_peers();
        self.retire();
    }

    fn new_local(&self, service: &ServiceName, definition: config::Service) -> Local {
        let ledger = self.options.failsafe.as_ref().map(|access| access.ledger.clone());
        let settings = Settings {
            me: self.options.node.clone(),
            probe_takes: self.options.probe.takes(),
            tickets: self.tickets.clone(),
            failpoints: self.options.drill.clone(),
            ledger: ledger.map(|ledger| ServiceLedger::new(ledger, service.clone())),
        };
        let core = Core::new(settings, definition.takeover_grace);
        let announcements = Announcements::new(self.options.announce.clone());
        Local::new(core, definition, &self.options.facts, announcements, self.options.clock.wall().0)
    }

    /// Returns everything that is known about the service as events, for a state machine that was just created.
    fn all_known(&self, service: &ServiceName) -> Vec<(ServiceName, Event)> {
        let mut events = Vec::new();
        if let Some(connected) = &self.connected
            && self.ended.is_none()
        {
            events.extend(connected.events());
            let session = Some(connected.control.link.session_id());
            let seen = self.cluster.documents.get(service).cloned().unwrap_or_default();
            if let Some(assignment) = seen.assignment {
                events.push(Event::Assigned(assignment.map(|found| Assigned {
                    version: found.version,
                    mark: found.mark,
                    order: found.value.order,
                })));
            }
            if let Some(holder) = seen.holder {
                events.push(Event::Holder(holder.map(|found| (found.value.node, found.owner == session))));
            }
            if let Some(term) = seen.term {
                events.push(Event::Term(term.map(|found| (found.version, found.value))));
            }
        }
        if let Mode::Stopping { .. } = self.mode {
            events.push(Event::Stop);
        }
        // The node is unhealthy until its checks have results.
        events.insert(0, Event::Health(Some("health checks have no results yet".to_owned())));
        events.into_iter().map(|event| (service.clone(), event)).collect()
    }

    /// Marks the services that this node cannot hold because of their timeouts, with the explanation.
    fn check_timings(&mut self) {
        let Some(timing) = self.connected.as_ref().map(|connected| connected.control.timing) else { return };
        for local in self.services.values_mut() {
            let checked = check_timing(timing.timeout, timing.margin, local.definition.takeover_grace);
            local.timing_error = checked.err().map(|error| error.to_string());
        }
    }

    /// Discards services that are no longer configured, once they are released and their addresses are gone.
    pub(super) fn retire(&mut self) {
        let Cluster { config, documents, .. } = &self.cluster;
        self.services.retain(|service, local| {
            let held = documents
                .get(service)
                .is_some_and(|seen| seen.assignment.as_ref().is_some_and(Option::is_some));
            config.services.contains_key(service) || held || !local.core.is_finished()
        });
        self.hooks.retain(|service| self.services.contains_key(service));
    }
}
