//! The results of all checks, and the node's resulting health for each service.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use lifecycle::Mutex;
use proto::vip::ServiceName;
use tokio::sync::watch;

use super::count::State;
use super::{Fitnesses, Links, ServiceHealth, probe};

/// ID of a health check's task, by which late results of an aborted task are recognized and ignored.
pub(super) type CheckId = u64;

/// The maximum length of the reason for a weighted check's failure, which keeps a node's report within its size limit.
const REASON_BYTES_MAX: usize = 120;

/// Latest results of all health checks, shared by the tasks that run them. The lock is never held over an await.
#[derive(Debug)]
pub(super) struct CheckResults {
    known: Mutex<Known>,
    health: watch::Sender<Arc<Fitnesses>>,
}

#[derive(Debug)]
struct Known {
    links: Arc<Links>,
    /// This node's interface for each role that the configuration names.
    roles: BTreeMap<String, String>,
    services: BTreeMap<ServiceName, Row>,
}

/// The parts of a service's configuration that decide whether this node may hold it.
#[derive(Debug)]
pub(super) struct Configured {
    /// Addresses of the service, each with its interface or role.
    pub(super) places: Vec<(String, IpAddr)>,
    /// Health checks of the service, each with the name that operators see.
    pub(super) checks: Vec<(CheckId, String)>,
    /// The checks that change the node's priority instead of its health, each with its name in the node's report.
    pub(super) weighted: BTreeMap<CheckId, String>,
}

/// Addresses of one service, and the latest results of its health checks.
#[derive(Debug)]
struct Row {
    /// Addresses of the service, each with its interface or role.
    places: Vec<(String, IpAddr)>,
    /// Health checks in the order of the configuration, each with its title and state. The first one that fails gives the reason
    /// why the node is unhealthy.
    checks: Vec<(CheckId, String, State)>,
    weighted: BTreeMap<CheckId, String>,
}

impl CheckResults {
    pub(super) fn new(links: Arc<Links>) -> Self {
        let known = Known { links, roles: BTreeMap::new(), services: BTreeMap::new() };
        Self { known: Mutex::new(known), health: watch::channel(Arc::default()).0 }
    }

    pub(super) fn health(&self) -> watch::Receiver<Arc<Fitnesses>> {
        self.health.subscribe()
    }

    pub(super) fn links(&self, links: Arc<Links>) {
        let mut known = self.known.lock();
        known.links = links;
        self.publish(&known);
    }

    /// Stores the new state of a health check, and publishes whether the node may hold the service.
    pub(super) fn state(&self, service: &ServiceName, check: CheckId, state: State) {
        let mut known = self.known.lock();
        let row = known.services.get_mut(service);
        let found = row.and_then(|row| row.checks.iter_mut().find(|(id, ..)| *id == check));
        if let Some((.., old)) = found {
            let is_first = std::mem::replace(old, state) == State::Unknown;
            self.publish(&known);
            if is_first || known.services.get(service).is_some_and(|row| row.weighted.contains_key(&check)) {
                // The result of `failed_checks` can change while the health does not.
                self.health.send_modify(|_| {});
            }
        }
    }

    pub(super) fn state_of(&self, service: &ServiceName, check: CheckId) -> Option<State> {
        let known = self.known.lock();
        known
            .services
            .get(service)?
            .checks
            .iter()
            .find(|(id, ..)| *id == check)
            .map(|(.., state)| state.clone())
    }

    /// Returns the failing weighted checks of a service with their reasons, or `None` until all checks have a result.
    pub(super) fn failed_checks(&self, service: &ServiceName) -> Option<BTreeMap<String, String>> {
        let known = self.known.lock();
        let row = known.services.get(service)?;
        let mut failed = BTreeMap::new();
        for (id, _, state) in &row.checks {
            match (state, row.weighted.get(id)) {
                (State::Unknown, _) => return None,
                (State::Fails(why), Some(key)) => {
                    failed.insert(key.clone(), text::excerpt(why, REASON_BYTES_MAX));
                }
                _ => {}
            }
        }
        Some(failed)
    }

    /// Replaces the services; health checks that did not change keep their state.
    pub(super) fn configure(
        &self,
        roles: &BTreeMap<String, String>,
        services: BTreeMap<ServiceName, Configured>,
    ) {
        let mut known = self.known.lock();
        known.roles = roles.clone();
        let mut old = std::mem::take(&mut known.services);
        for (name, Configured { places, checks, weighted }) in services {
            let previous = old.remove(&name).map(|row| row.checks).unwrap_or_default();
            let checks = checks.into_iter().map(|(id, title)| {
                let state = previous.iter().find(|(known, ..)| *known == id).map(|(.., state)| state.clone());
                (id, title, state.unwrap_or(State::Unknown))
            });
            known.services.insert(name, Row { places, checks: checks.collect(), weighted });
        }
        self.publish(&known);
    }

    /// Returns the interface for `name`, which is a role or an interface's own name.
    pub(super) fn interface(&self, name: &str) -> String {
        self.known.lock().interface(name).to_owned()
    }

    /// Publishes for all services whether this node may hold them. Has to be called while the lock is held, so that no older
    /// value replaces a newer one.
    fn publish(&self, known: &Known) {
        self.health.send_if_modified(|health| {
            let verdict =
                |(name, row): (&ServiceName, &Row)| (name.clone(), known.verdict(row, health.get(name)));
            let new: Fitnesses = known.services.iter().map(verdict).collect();
            let changed = new != **health;
            *health = Arc::new(new);
            changed
        });
    }
}

impl Known {
    fn interface<'a>(&'a self, name: &'a str) -> &'a str {
        self.roles.get(name).map_or(name, String::as_str)
    }

    fn verdict(&self, row: &Row, before: Option<&ServiceHealth>) -> ServiceHealth {
        if let Some(why) = row
            .places
            .iter()
            .find_map(|(on, address)| probe::takes_address(&self.links, self.interface(on), *address).err())
        {
            return ServiceHealth::Unfit(why);
        }
        let fails = |(id, title, state): &(CheckId, String, State)| match state {
            State::Fails(why) if !row.weighted.contains_key(id) => Some(format!("check \"{title}\": {why}")),
            _ => None,
        };
        if let Some(why) = row.checks.iter().find_map(fails) {
            return ServiceHealth::Unfit(why);
        }
        match row.checks.iter().find(|(.., state)| *state == State::Unknown) {
            // A check that was just added does not release a held service.
            Some((_, title, _)) if before != Some(&ServiceHealth::Fit) => {
                ServiceHealth::Unknown(format!("check \"{title}\" has no result yet"))
            }
            _ => ServiceHealth::Fit,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::Interface;

    const WEIGHTED: CheckId = 9;

    fn links(up: bool) -> Arc<Links> {
        let interface =
            Interface { link: 1, name: "eth1".to_owned(), mac: None, up, carrier: up, port_of: None };
        Arc::new(Links::from([("eth1".to_owned(), interface)]))
    }

    fn configure(results: &CheckResults, checks: &[(CheckId, &str)]) {
        let checks = checks.iter().map(|(id, title)| (*id, (*title).to_owned())).collect();
        let roles = BTreeMap::from([("storage".to_owned(), "eth1".to_owned())]);
        let weighted = BTreeMap::from([(WEIGHTED, "load".to_owned())]);
        let service =
            Configured { places: vec![("storage".to_owned(), [10, 0, 0, 1].into())], checks, weighted };
        results.configure(&roles, BTreeMap::from([(iscsi(), service)]));
    }

    fn iscsi() -> ServiceName {
        "iscsi".parse().unwrap()
    }

    #[track_caller]
    fn says(results: &CheckResults, expected: &str) {
        let fitness = results.health().borrow()[&iscsi()].clone();
        let said = match fitness {
            ServiceHealth::Unknown(why) => format!("? {why}"),
            ServiceHealth::Unfit(why) => format!("- {why}"),
            ServiceHealth::Fit => "+".to_owned(),
        };
        assert_eq!(said, expected);
    }

    #[test]
    fn a_node_is_fit_when_everything_has_answered_and_passes() {
        let results = CheckResults::new(links(true));
        configure(&results, &[]);
        says(&results, "+");
        results.links(links(false));
        says(&results, "- eth1 is down");
        configure(&results, &[(1, "target"), (2, "disk")]);
        results.links(links(true));
        says(&results, "? check \"target\" has no result yet");
        results.state(&iscsi(), 1, State::Passes);
        says(&results, "? check \"disk\" has no result yet");
        results.state(&iscsi(), 2, State::Fails("full".to_owned()));
        says(&results, "- check \"disk\": full");
        results.state(&iscsi(), 2, State::Passes);
        says(&results, "+");
    }

    #[test]
    fn a_weighted_check_is_reported_and_leaves_the_node_fit() {
        let results = CheckResults::new(links(true));
        configure(&results, &[(WEIGHTED, "load")]);
        assert_eq!(results.failed_checks(&iscsi()), None);
        results.state(&iscsi(), WEIGHTED, State::Passes);
        assert_eq!(results.failed_checks(&iscsi()), Some(BTreeMap::new()));
        let fitness = results.health();
        results.state(&iscsi(), WEIGHTED, State::Fails("high".to_owned()));
        assert!(fitness.has_changed().unwrap());
        says(&results, "+");
        assert_eq!(results.failed_checks(&iscsi()), Some([("load".to_owned(), "high".to_owned())].into()));
    }

    #[test]
    fn a_new_check_takes_nothing_from_a_node_that_serves_until_it_fails() {
        let results = CheckResults::new(links(true));
        configure(&results, &[(1, "target")]);
        results.state(&iscsi(), 1, State::Passes);
        configure(&results, &[(1, "target"), (2, "disk")]);
        says(&results, "+");
        results.state(&iscsi(), 2, State::Fails("full".to_owned()));
        says(&results, "- check \"disk\": full");
        // Editing the check gives it a new ID, and the node was unhealthy before.
        configure(&results, &[(1, "target"), (3, "disk")]);
        says(&results, "? check \"disk\" has no result yet");
        // A late result from the old task is ignored.
        results.state(&iscsi(), 2, State::Passes);
        says(&results, "? check \"disk\" has no result yet");
        results.state(&iscsi(), 3, State::Passes);
        says(&results, "+");
        let mut fitness = results.health();
        fitness.mark_unchanged();
        results.state(&iscsi(), 3, State::Passes);
        assert!(!fitness.has_changed().unwrap(), "only changes are told");
    }
}
