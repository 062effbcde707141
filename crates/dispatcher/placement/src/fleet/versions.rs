//! The versions of workflows, which keep older workers from running the tasks of newer workflows.

use std::collections::BTreeMap;

use proto::NodeId;

use super::{Fleet, Runner};
use crate::queue::Need;

impl Runner {
    /// Returns the kind and the required version of a workflow of which the worker has an older version.
    pub(super) fn missing_version<'n>(&self, need: &'n Need) -> Option<(&'n str, u32)> {
        let mut required = need.versions.iter().map(|(kind, version)| (kind.as_str(), *version));
        required.find(|(kind, version)| self.versions.get(*kind).is_some_and(|own| own < version))
    }
}

impl Fleet {
    /// Updates the versions that a worker advertises.
    pub fn set_versions(&mut self, worker: &NodeId, versions: BTreeMap<String, u32>) {
        if let Some(runner) = self.list.get_mut(worker).filter(|runner| runner.versions != versions) {
            runner.versions = versions;
            self.renewed.insert(worker.clone());
            self.opened.insert(worker.clone());
        }
    }

    /// Sets whether all running workers have had time to connect to this leader.
    pub const fn set_knows_workers(&mut self, knows_workers: bool) {
        self.knows_workers = knows_workers;
    }

    /// Returns the kind and the required version of a workflow if the task has workers, but all are too old.
    pub fn missing_version<'n>(&self, need: &'n Need) -> Option<(&'n str, u32)> {
        let workers = self.workers_for(need).filter(|runner| !runner.drained);
        workers.map(|runner| runner.missing_version(need)).reduce(Option::and)?
    }

    /// Returns true if a runner suits a task, and need not leave it to a newer worker. Each request of a worker
    /// makes the queue ask again, so no event has to announce that the newer ones have left.
    pub(super) fn may_run(&self, runner: &Runner, need: &Need) -> bool {
        let is_current = |runner: &Runner| runner.missing_version(need).is_none();
        // A worker offers no slots while it replaces its process, which a cancellation can cause.
        let is_preferred =
            |other: &Runner| is_current(other) && !other.drained && other.size() > 0 && other.suits(need);
        runner.suits(need)
            && (is_current(runner) || self.knows_workers && !self.workers_for(need).any(is_preferred))
    }
}
