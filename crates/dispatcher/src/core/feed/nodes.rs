//! Node events, which are detected by periodically comparing the states of the nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::Instant;
use proto::NodeId;
use proto::operate::NodeState;
use task_engine::{Now, by_clause};

use crate::changes::FeedEvent;
use crate::core::Core;

/// Time between two comparisons.
const PERIOD: Duration = Duration::from_millis(500);

/// States of the nodes at the last comparison.
#[derive(Debug)]
pub(in crate::core) struct NodesSeen {
    states: BTreeMap<NodeId, NodeState>,
    next: Instant,
    /// True until the first comparison, which finds the nodes that joined before this term.
    first: bool,
}

impl NodesSeen {
    /// Creates the state. Comparisons begin at `from`, when the nodes have had time to report to a new leader.
    pub(in crate::core) const fn new(from: Instant) -> Self {
        Self { states: BTreeMap::new(), next: from, first: true }
    }
}

impl Core {
    /// Returns the node events since the last comparison, or none if the next comparison is not due yet.
    pub(crate) fn node_events(&mut self, now: Now) -> Vec<FeedEvent> {
        if now.at < self.nodes_seen.next {
            return Vec::new();
        }
        self.nodes_seen.next = now.at + PERIOD;
        let first = std::mem::replace(&mut self.nodes_seen.first, false);
        let before = std::mem::take(&mut self.nodes_seen.states);
        let (mut states, mut events) = (BTreeMap::new(), Vec::new());
        for (node, runner) in self.engine.fleet().iter() {
            let was = before.get(node).copied();
            let is = self.node_state(now, node, Some(runner));
            let joins = !first && is == NodeState::Silent && matches!(was, None | Some(NodeState::Gone));
            // The first heartbeat of a node that has just joined is still in flight.
            let is = if joins { was } else { Some(is) };
            let Some(is) = is else { continue };
            states.insert(node.clone(), is);
            if was != Some(is)
                && let Some(message) = self.node_message(node, was, is, first)
            {
                events.push(FeedEvent::Node(node.clone(), is.as_str(), message));
            }
        }
        let left =
            before.iter().filter(|(node, state)| **state != NodeState::Gone && !states.contains_key(*node));
        events.extend(left.map(|(node, _)| {
            FeedEvent::Node(node.clone(), NodeState::Gone.as_str(), "left the cluster".to_owned())
        }));
        self.nodes_seen.states = states;
        events
    }

    /// Describes a node's new state, as the end of a sentence that begins with its name. `None` if it is not worth reporting.
    fn node_message(
        &self,
        node: &NodeId,
        was: Option<NodeState>,
        is: NodeState,
        first: bool,
    ) -> Option<String> {
        let message = match (was, is) {
            // Nodes that were already running before this term are not reported.
            (None, NodeState::Ready | NodeState::Draining | NodeState::Drained | NodeState::Stopping)
                if first =>
            {
                return None;
            }
            (Some(NodeState::Draining), NodeState::Drained) => "is drained and has no running tasks",
            (_, NodeState::Draining | NodeState::Drained) => {
                let annotation = self.db().settings().drain(node).map(|drain| &drain.said);
                return Some(format!("is drained{}", annotation.map(by_clause).unwrap_or_default()));
            }
            (None | Some(NodeState::Gone), NodeState::Ready) => "joined the cluster",
            (Some(NodeState::Silent), NodeState::Ready) => "is sending heartbeats again",
            (Some(_), NodeState::Ready) => "is accepting tasks again",
            (_, NodeState::Stopping) => {
                let runner = self.engine.fleet().get(node);
                match runner.and_then(|runner| runner.fault()) {
                    Some(_) => "cannot run tasks; see taskd cluster status",
                    None => "is shutting down",
                }
            }
            (_, NodeState::Silent) => "is not sending heartbeats",
            (_, NodeState::Gone) => "left the cluster",
        };
        Some(message.to_owned())
    }
}
