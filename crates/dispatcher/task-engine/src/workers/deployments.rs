//! The versions of applications that the workers run.
//!
//! Workers with the same caller, kinds and declaration share one [`Deployment`], so that the cost of a query
//! does not depend on their number. A worker counts until it announces its shutdown or its lease expires.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use proto::NodeId;
use proto::schedule::ScheduleName;
use proto::worker::AppDeclaration;

/// The properties that a group of workers has in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deployment {
    /// The authenticated caller. `None` in a cluster without access rules.
    pub principal: Option<Box<str>>,
    /// The kinds that the workers run.
    pub kinds: Vec<String>,
    /// The declaration. `None` for SDKs that do not send one.
    pub app: Option<AppDeclaration>,
}

impl Deployment {
    /// Returns true if both have loaded the same module of an application, but with different schedules.
    fn is_other_version_of(&self, other: &Self) -> bool {
        let (Some(app), Some(other_app)) = (&self.app, &other.app) else { return false };
        self.principal == other.principal
            && app.name == other_app.name
            && app.entry_point == other_app.entry_point
            && app.schedules_digest != other_app.schedules_digest
    }

    fn keys(&self) -> BTreeSet<Key> {
        let Some(app) = &self.app else {
            return self.kinds.iter().map(|kind| Key::no_declaration(kind)).collect();
        };
        app.schedules.iter().cloned().map(Key::Schedule).chain([Key::App(app.name.clone())]).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    App(String),
    Schedule(ScheduleName),
    /// The part of a kind before its first dot.
    NoDeclaration(String),
}

impl Key {
    fn no_declaration(name: &str) -> Self {
        Self::NoDeclaration(name.split_once('.').map_or(name, |(first, _)| first).to_owned())
    }
}

#[derive(Debug)]
struct Group {
    deployment: Arc<Deployment>,
    workers: usize,
    /// The time of the latest request from any of the workers.
    seen: Instant,
    /// The time of the newest worker's first request.
    joined: Instant,
    /// The number of groups that run another version.
    other_versions: usize,
    /// The time of the latest request from such a group that has been removed.
    other_version_seen: Option<Instant>,
}

/// The deployments that have workers.
#[derive(Debug, Default)]
pub struct Deployments {
    groups: BTreeMap<u64, Group>,
    ids: BTreeMap<Arc<Deployment>, u64>,
    of_worker: BTreeMap<NodeId, u64>,
    index: BTreeMap<Key, Vec<u64>>,
    next_id: u64,
}

impl Deployments {
    /// Records a worker's request.
    pub(super) fn record(
        &mut self,
        now: Instant,
        worker: &NodeId,
        principal: Option<&str>,
        kinds: &[String],
        app: Option<AppDeclaration>,
    ) {
        if let Some(group) = self.of_worker.get(worker).and_then(|id| self.groups.get_mut(id))
            && group.deployment.kinds == kinds
            && group.deployment.app == app
        {
            group.seen = now;
            return;
        }
        self.remove(worker);
        let deployment =
            Arc::new(Deployment { principal: principal.map(Box::from), kinds: kinds.to_vec(), app });
        let id = *self.ids.entry(Arc::clone(&deployment)).or_insert_with(|| {
            self.next_id += 1;
            for key in deployment.keys() {
                self.index.entry(key).or_default().push(self.next_id);
            }
            self.next_id
        });
        let mut other_versions = 0;
        if !self.groups.contains_key(&id) {
            self.change_other_versions(&deployment, |other| {
                other.other_versions += 1;
                other_versions += 1;
            });
        }
        let new = Group {
            deployment,
            workers: 0,
            seen: now,
            joined: now,
            other_versions,
            other_version_seen: None,
        };
        let group = self.groups.entry(id).or_insert(new);
        group.workers += 1;
        group.seen = now;
        group.joined = now;
        self.of_worker.insert(worker.clone(), id);
    }

    /// Removes a worker, and its deployment if it was the last one.
    pub(super) fn remove(&mut self, worker: &NodeId) {
        let Some(id) = self.of_worker.remove(worker) else { return };
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.workers -= 1;
        if group.workers > 0 {
            return;
        }
        self.ids.remove(&group.deployment);
        for key in group.deployment.keys() {
            let Some(ids) = self.index.get_mut(&key) else { continue };
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.index.remove(&key);
            }
        }
        let Some(removed) = self.groups.remove(&id) else { return };
        self.change_other_versions(&removed.deployment, |other| {
            other.other_versions -= 1;
            other.other_version_seen = other.other_version_seen.max(Some(removed.seen));
        });
    }

    fn change_other_versions(&mut self, deployment: &Deployment, mut change: impl FnMut(&mut Group)) {
        let Some(app) = &deployment.app else { return };
        for id in self.index.get(&Key::App(app.name.clone())).into_iter().flatten() {
            if let Some(other) = self.groups.get_mut(id)
                && other.deployment.is_other_version_of(deployment)
            {
                change(other);
            }
        }
    }

    /// Returns whether another version than a worker's has workers, or has sent a request `within` this time.
    /// Returns `None` if the worker has no declaration.
    pub(super) fn has_other_version(&self, worker: &NodeId, now: Instant, within: Duration) -> Option<bool> {
        let group = self.groups.get(self.of_worker.get(worker)?).filter(|it| it.deployment.app.is_some())?;
        let is_recent = group.other_version_seen.is_some_and(|seen| now.since(seen) <= within);
        Some(group.other_versions > 0 || is_recent)
    }

    /// Returns the deployments that declare a schedule.
    pub fn declaring(&self, schedule: &ScheduleName) -> impl Iterator<Item = &Deployment> + use<'_> {
        self.find(&Key::Schedule(schedule.clone())).map(|group| &*group.deployment)
    }

    /// Returns the deployments of an application, each with the time of its latest request.
    pub fn of_app(&self, name: &str) -> impl Iterator<Item = (&Deployment, Instant)> + use<'_> {
        self.find(&Key::App(name.to_owned())).map(|group| (&*group.deployment, group.seen))
    }

    /// Returns the deployments whose schedules are unknown, and that have a kind that equals `name` up to the
    /// first dot. Each comes with the time at which its newest worker connected.
    pub fn without_declaration(&self, name: &str) -> impl Iterator<Item = (&Deployment, Instant)> + use<'_> {
        self.find(&Key::no_declaration(name)).map(|group| (&*group.deployment, group.joined))
    }

    fn find(&self, key: &Key) -> impl Iterator<Item = &Group> + use<'_> {
        self.index.get(key).into_iter().flatten().filter_map(|id| self.groups.get(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_workers_share_a_deployment_until_the_last_one_is_removed() {
        let mut deployments = Deployments::default();
        let schedule: ScheduleName = "shop-digest".parse().unwrap();
        let app = AppDeclaration { schedules: vec![schedule.clone()], ..AppDeclaration::default() };
        let [first, second]: [NodeId; 2] = ["a", "b"].map(|name| name.parse().unwrap());
        for worker in [&first, &second, &first] {
            deployments.record(Instant::default(), worker, None, &[], Some(app.clone()));
        }
        assert_eq!(deployments.declaring(&schedule).count(), 1);
        deployments.remove(&first);
        assert_eq!(deployments.declaring(&schedule).count(), 1);
        deployments.record(
            Instant::default(),
            &second,
            None,
            &["shop.mail".to_owned(), "shop.pay".to_owned()],
            None,
        );
        assert_eq!(deployments.without_declaration("shop").count(), 1);
        assert_eq!(deployments.without_declaration("blog").count(), 0);
        assert_eq!(deployments.declaring(&schedule).count(), 0);
        deployments.remove(&second);
        assert!(deployments.groups.is_empty() && deployments.ids.is_empty() && deployments.index.is_empty());
    }
}
