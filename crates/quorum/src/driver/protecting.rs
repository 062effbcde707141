//! Detects the nodes that prevent protecting the cluster's data in ZooKeeper, and protects the data once there are none.

use std::collections::BTreeSet;

use proto::Epoch;
use proto::finding::Advice;
use proto::level::{Feature, Levels};

use super::Driver;
use crate::protection::{Nodes, obstacle, protect_until_done};

impl Driver {
    /// Evaluates the protection of the cluster's data from the members that were just listed. Protects the data if this node
    /// still leads in the term `leads`, in which it requested the list, and no node would be locked out.
    pub(super) fn protect_data(&mut self, leads: Option<Epoch>) {
        let Some(held) = &self.held else { return };
        let calls = &held.calls;
        let is_open = self.options.coord.auth.is_none() || self.options.coord.protection.is_open();
        let obstacle = obstacle(&self.nodes(is_open));
        let because = match &obstacle {
            None if is_open && calls.member.cluster.opened && self.options.coord.auth.is_some() => {
                Some(("an operator removed the protection", "run taskd db protect"))
            }
            obstacle => obstacle.as_ref().map(Advice::parts),
        };
        self.exposed = because.map(|(because, hint)| {
            let state = match is_open {
                true => "every ZooKeeper client can access the cluster's data because",
                false => "the cluster's data in ZooKeeper is protected, but",
            };
            Advice::new(&format!("{state} {because}"), hint)
        });
        let Some(leading) = &mut self.leading else { return };
        leading.protects &= because.is_none();
        if leading.protects
            || because.is_some()
            || self.options.coord.auth.is_none()
            || leads != Some(leading.epoch)
        {
            return;
        }
        leading.protects = true;
        let (link, layout) = (calls.link.clone(), calls.layout.clone());
        // Aborted when the term ends.
        let protecting = protect_until_done(link, layout);
        leading.watchers.spawn(self.options.stalls.watch("data protection", lifecycle::boxed(protecting)));
    }

    /// Returns the nodes that must be able to read the cluster's data. Absent nodes matter only while the data is unprotected;
    /// afterward, their join is rejected with a hint.
    fn nodes(&self, is_open: bool) -> Nodes<'_> {
        let members: Vec<_> = self.members.values().collect();
        let required = Feature::ZooKeeperCredentials.level();
        let levels = members.iter().copied().map(crate::upgrade::level_of);
        let levels = Levels { cluster: required, members: levels.collect() };
        let mut away = BTreeSet::new();
        if is_open {
            let older = self.outdated.away(&levels, required);
            away.extend(older.into_iter().map(|member| member.node.clone()));
            away.extend(self.absent.iter().map(|absent| absent.node.clone()));
            away.retain(|node| !members.iter().any(|member| member.node == *node));
        }
        Nodes { members, away: away.into_iter().collect() }
    }
}
