//! The nodes that a run has finished or skipped, and the order of the nodes if it proceeds node by node.
//!
//! Each outcome is an entry of the run, so the cost of a node does not depend on the number of nodes.

use std::collections::BTreeMap;

use ordered::CollectMap as _;
use proto::{NodeId, TaskId};
use serde::{Deserialize, Serialize};
use task_engine::{Control, Engine};
use task_store::{Owner, RunRecord};

/// The name prefix of the entries with outcomes. The name of the node follows.
const VISIT_PREFIX: &str = "visit/";

/// Number of nodes that a message names with their reasons.
const NODES_NAMED: usize = 5;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Visit {
    round: u32,
    /// The reason why the node was skipped, such as "is drained". Not set if all steps have succeeded on it.
    skipped: Option<String>,
}

/// The outcomes of a run's nodes since it last started over.
#[derive(Debug, Default)]
pub(crate) struct Visits {
    /// The nodes of a run that proceeds node by node, in their order. Empty until they are selected.
    nodes: Vec<NodeId>,
    outcomes: BTreeMap<NodeId, Visit>,
    succeeded: usize,
    /// No node before this position remains in the current round.
    next: usize,
}

impl Visits {
    pub(crate) fn load(engine: &Engine, run: TaskId, record: &RunRecord) -> Self {
        let (db, owner) = (engine.db(), Owner::Task(run));
        let outcomes = db.entry_names(owner).filter_map(|name| {
            let node = name.strip_prefix(VISIT_PREFIX)?.parse().ok()?;
            Some((node, db.entry::<Visit>(owner, name).filter(|it| it.round >= record.start_round)?))
        });
        let outcomes = outcomes.collect_map();
        let succeeded = outcomes.values().filter(|it| it.skipped.is_none()).count();
        Self {
            nodes: db.entry(owner, &order_entry(record)).unwrap_or_default(),
            outcomes,
            succeeded,
            next: 0,
        }
    }

    pub(crate) fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    pub(crate) fn set_nodes(
        &mut self,
        engine: &mut Control<'_>,
        run: TaskId,
        record: &RunRecord,
        nodes: Vec<NodeId>,
    ) {
        engine.put_entry(Owner::Task(run), &order_entry(record), &nodes);
        self.nodes = nodes;
    }

    /// Records that all steps have succeeded on a node, or the reason why it is `skipped`.
    pub(crate) fn record(
        &mut self,
        engine: &mut Control<'_>,
        run: TaskId,
        round: u32,
        node: &NodeId,
        skipped: Option<&str>,
    ) {
        let visit = Visit { round, skipped: skipped.map(str::to_owned) };
        engine.put_entry(Owner::Task(run), &format!("{VISIT_PREFIX}{node}"), &visit);
        self.succeeded += usize::from(skipped.is_none());
        self.succeeded -= usize::from(self.has_succeeded(node));
        self.outcomes.insert(node.clone(), visit);
    }

    pub(crate) fn has_succeeded(&self, node: &NodeId) -> bool {
        self.outcomes.get(node).is_some_and(|it| it.skipped.is_none())
    }

    pub(crate) fn is_skipped(&self, node: &NodeId) -> bool {
        self.outcomes.get(node).is_some_and(|it| it.skipped.is_some())
    }

    /// Returns true if the node has received its outcome in this round.
    pub(crate) fn is_settled(&self, node: &NodeId, round: u32) -> bool {
        self.outcomes.get(node).is_some_and(|it| it.round == round)
    }

    /// Returns true if the run still has to process the node. Each round tries the skipped nodes again.
    fn remains(&self, node: &NodeId, round: u32) -> bool {
        !self.has_succeeded(node) && !self.is_settled(node, round)
    }

    /// Returns the nodes that follow the current ones.
    pub(crate) fn remaining<'a>(&'a self, record: &'a RunRecord) -> impl Iterator<Item = &'a NodeId> {
        let is_current = |node: &NodeId| record.node_ids().any(|it| it == node);
        self.nodes
            .iter()
            .skip(self.next)
            .filter(move |node| self.remains(node, record.round) && !is_current(node))
    }

    /// Returns the first of the [`remaining`](Self::remaining) nodes.
    pub(crate) fn next(&mut self, record: &RunRecord) -> Option<NodeId> {
        while !self.remains(self.nodes.get(self.next)?, record.round) {
            self.next += 1;
        }
        self.remaining(record).next().cloned()
    }

    /// Returns the numbers of the successful nodes, of the skipped ones, and of all nodes.
    pub(crate) fn counts(&self) -> (usize, usize, usize) {
        (self.succeeded, self.outcomes.len() - self.succeeded, self.nodes.len())
    }

    /// Returns the skipped nodes with their reasons, except for those that the run is currently retrying.
    pub(crate) fn skipped(&self, record: &RunRecord) -> Vec<(&NodeId, &str)> {
        let others = self
            .outcomes
            .iter()
            .filter(|(node, _)| self.nodes.is_empty() || record.node_ids().all(|it| it != *node));
        others.filter_map(|(node, visit)| Some((node, visit.skipped.as_deref()?))).collect()
    }

    /// Describes the skipped nodes. Returns `None` if there are none.
    pub(crate) fn skip_note(&self, record: &RunRecord) -> Option<String> {
        let skipped = self.skipped(record);
        (!skipped.is_empty())
            .then(|| format!("skipped {}: {}", text::plural(skipped.len(), "node"), describe(&skipped)))
    }
}

/// Lists nodes with their problems: "n1 is absent and n2 is drained".
pub(crate) fn describe(nodes: &[(&NodeId, &str)]) -> String {
    let mut parts: Vec<_> =
        nodes.iter().take(NODES_NAMED).map(|(node, why)| format!("{node} {why}")).collect();
    parts.extend(
        (nodes.len() > NODES_NAMED).then(|| format!("{} more are unavailable", nodes.len() - NODES_NAMED)),
    );
    text::and(&parts)
}

fn order_entry(record: &RunRecord) -> String {
    format!("order/{}", record.start_round)
}
