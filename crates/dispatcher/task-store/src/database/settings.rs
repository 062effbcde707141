//! Operator settings in the log: one record for each drained node, for the pause, for each quota, and for the revision of the
//! cluster's configuration.

use std::collections::BTreeMap;

use coord::log::Change;
use proto::config::ConfigRevision;
use proto::operate::{Annotation, Drain, Quota};
use proto::{Epoch, NodeId};

use crate::record::{self, Configured, DrainedNode, KindPause, KindQuota, Pause};

/// The operator settings: drains, the pause and quotas. Includes the changes that have yet to be written to the log.
#[derive(Debug, Default)]
pub struct Settings {
    nodes: BTreeMap<NodeId, DrainedNode>,
    /// Drained nodes by the key of their record in the log.
    node_keys: BTreeMap<u128, NodeId>,
    pause: Option<Pause>,
    quotas: BTreeMap<String, KindQuota>,
    quota_keys: BTreeMap<u128, String>,
    configured: Option<Configured>,
    /// Revision number of the next change. Each change gets a new one, so that a setting that is removed and set again is newer
    /// than its removal.
    revision_next: u64,
    unwritten: BTreeMap<u128, Change>,
    /// The change that must be written last, because it marks all earlier ones as complete.
    unwritten_last: Option<Change>,
}

impl Settings {
    /// Prepares the settings for a new term of leadership, whose records have to be newer than all earlier ones.
    pub(super) fn begin(&mut self, term: Epoch) {
        self.revision_next = self.revision_next.max(term.0 << 32);
    }

    pub(super) fn replay_node(&mut self, key: u128, node: DrainedNode) {
        self.revision_next = self.revision_next.max(node.revision + 1);
        self.node_keys.insert(key, node.node.clone());
        self.nodes.insert(node.node.clone(), node);
    }

    pub(super) fn replay_pause(&mut self, pause: Pause) {
        self.revision_next = self.revision_next.max(pause.revision + 1);
        self.pause = Some(pause);
    }

    pub(super) fn replay_quota(&mut self, key: u128, quota: KindQuota) {
        self.revision_next = self.revision_next.max(quota.revision + 1);
        self.quota_keys.insert(key, quota.kind.clone());
        self.quotas.insert(quota.kind.clone(), quota);
    }

    pub(super) fn replay_configured(&mut self, configured: Configured) {
        self.revision_next = self.revision_next.max(configured.revision + 1);
        self.configured = Some(configured);
    }

    /// Removes the setting whose record was deleted from the log. Does nothing if the key belongs to something else.
    pub(super) fn unlearn(&mut self, key: u128) {
        if let Some(node) = self.node_keys.remove(&key) {
            self.nodes.remove(&node);
        }
        if let Some(kind) = self.quota_keys.remove(&key) {
            self.quotas.remove(&kind);
        }
        if key == record::pause_key() {
            self.pause = None;
        }
        if key == record::configured_key() {
            self.configured = None;
        }
    }

    /// Returns the author, reason and deadline of a node's drain, or `None` if the node is not drained.
    pub fn drain(&self, node: &NodeId) -> Option<&Drain> {
        self.nodes.get(node).map(|kept| &kept.drain)
    }

    /// Returns all drained nodes, in the order of their names.
    pub fn drains(&self) -> impl ExactSizeIterator<Item = (&NodeId, &Drain)> {
        self.nodes.iter().map(|(node, kept)| (node, &kept.drain))
    }

    /// Returns the drained node whose record has this key in the log.
    pub fn node_at(&self, key: u128) -> Option<&NodeId> {
        self.node_keys.get(&key)
    }

    /// Returns the author and reason of the cluster's pause, or `None` if it is not paused.
    pub fn paused(&self) -> Option<&Annotation> {
        self.pause.as_ref().map(|pause| &pause.said)
    }

    /// Returns the quota of a kind of task.
    pub fn quota(&self, kind: &str) -> Option<Quota> {
        self.quotas.get(kind).map(|kept| kept.quota)
    }

    /// Returns the quota that a kind has when it is not paused.
    pub fn unpaused_quota(&self, kind: &str) -> Option<Quota> {
        let kept = self.quotas.get(kind)?;
        if kept.quota.running != Some(0) {
            return Some(kept.quota);
        }
        let running = kept.pause.as_ref().and_then(|pause| pause.running);
        Some(Quota { running, ..kept.quota }).filter(|quota| *quota != Quota::default())
    }

    /// Returns the author, reason and time of a kind's pause, or `None` if the kind is not paused. The details are empty if an
    /// older leader has rewritten the quota.
    pub fn kind_pause(&self, kind: &str) -> Option<Annotation> {
        let kept = self.quotas.get(kind).filter(|kept| kept.quota.running == Some(0))?;
        Some(kept.pause.as_ref().map(|pause| pause.said.clone()).unwrap_or_default())
    }

    /// Returns all quotas, in the order of their kinds.
    pub fn quotas(&self) -> impl ExactSizeIterator<Item = (&str, Quota)> {
        self.quotas.iter().map(|(kind, kept)| (kind.as_str(), kept.quota))
    }

    /// Returns true if the cluster's configuration defines the quota of this kind.
    pub fn is_configured(&self, kind: &str) -> bool {
        self.quotas.get(kind).is_some_and(|kept| kept.configured)
    }

    /// Returns the configuration revision with which schedules and quotas were last reconciled, or `None` if no configuration has
    /// ever defined any.
    pub fn configured(&self) -> Option<ConfigRevision> {
        self.configured.as_ref().map(|kept| kept.config)
    }

    /// Returns true if the record of a setting has this key in the log, so that no task may have it as its ID.
    pub(super) fn has_key(&self, key: u128) -> bool {
        self.node_keys.contains_key(&key)
            || self.quota_keys.contains_key(&key)
            || [record::pause_key(), record::configured_key()].contains(&key)
    }

    /// Sets the drain of a node, or removes it if `drain` is `None`.
    pub fn set_drain(&mut self, node: &NodeId, drain: Option<Drain>) {
        let key = record::node_key(node);
        let revision = self.revision();
        let body = match drain {
            Some(drain) => {
                let kept = DrainedNode { node: node.clone(), revision, drain };
                let body = record::encode_kind(record::NODE, &kept);
                self.nodes.insert(node.clone(), kept);
                self.node_keys.insert(key, node.clone());
                Some(body)
            }
            None => {
                self.nodes.remove(node);
                self.node_keys.remove(&key);
                None
            }
        };
        self.unwritten.insert(key, Change { key, revision, body, urgent: true });
    }

    /// Pauses the start of all waiting tasks, or resumes it if `annotation` is `None`.
    pub fn set_pause(&mut self, annotation: Option<Annotation>) {
        let (key, revision) = (record::pause_key(), self.revision());
        self.pause = annotation.map(|annotation| Pause { revision, said: annotation });
        let body = self.pause.as_ref().map(|pause| record::encode_kind(record::PAUSE, pause));
        self.unwritten.insert(key, Change { key, revision, body, urgent: true });
    }

    /// Sets the quota of a kind, or removes it if `quota` is `None`. A quota from the cluster's configuration remains marked as
    /// configured, and a paused kind stays paused.
    pub fn set_quota(&mut self, kind: &str, quota: Option<Quota>) {
        self.put_quota(kind, quota, self.is_configured(kind), self.kind_pause(kind));
    }

    /// Pauses a kind, or resumes it if `pause` is `None`.
    pub fn set_kind_pause(&mut self, kind: &str, pause: Option<Annotation>) {
        self.put_quota(kind, self.unpaused_quota(kind), self.is_configured(kind), pause);
    }

    /// Sets the quota of a kind of task to that of the cluster's configuration.
    pub fn configure_quota(&mut self, kind: &str, quota: Quota) {
        self.put_quota(kind, Some(quota), true, self.kind_pause(kind));
    }

    fn put_quota(&mut self, kind: &str, quota: Option<Quota>, configured: bool, pause: Option<Annotation>) {
        let configured = configured && quota.is_some();
        let pause = pause
            .map(|annotation| KindPause { said: annotation, running: quota.and_then(|quota| quota.running) });
        let quota = pause.as_ref().map(|_| Quota { running: Some(0), ..quota.unwrap_or_default() }).or(quota);
        let (key, revision) = (record::quota_key(kind), self.revision());
        let body = match quota {
            Some(quota) => {
                let kept = KindQuota { kind: kind.to_owned(), revision, quota, configured, pause };
                let body = record::encode_kind(record::QUOTA, &kept);
                self.quotas.insert(kind.to_owned(), kept);
                self.quota_keys.insert(key, kind.to_owned());
                Some(body)
            }
            None => {
                self.quotas.remove(kind);
                self.quota_keys.remove(&key);
                None
            }
        };
        self.unwritten.insert(key, Change { key, revision, body, urgent: true });
    }

    /// Records that schedules and quotas have been reconciled with this revision of the cluster's configuration.
    pub fn set_configured(&mut self, config: ConfigRevision) {
        let (key, revision) = (record::configured_key(), self.revision());
        let configured = Configured { revision, config };
        let body = Some(record::encode_kind(record::CONFIGURED, &configured));
        self.configured = Some(configured);
        self.unwritten_last = Some(Change { key, revision, body, urgent: true });
    }

    fn revision(&mut self) -> u64 {
        self.revision_next += 1;
        self.revision_next
    }

    pub(super) fn is_dirty(&self) -> bool {
        !self.unwritten.is_empty() || self.unwritten_last.is_some()
    }

    /// Returns the changes that have yet to be written to the log, and treats them as written.
    pub(super) fn take_changes(&mut self) -> impl Iterator<Item = Change> + use<> {
        std::mem::take(&mut self.unwritten).into_values()
    }

    /// Returns the change that has to be written after all others of the database, and treats it as written.
    pub(super) fn take_last_change(&mut self) -> Option<Change> {
        self.unwritten_last.take()
    }
}
