//! Tasks that watch the session and znodes, and report changes with the generation of their session.

use std::collections::BTreeSet;

use coord::{Lease, LeaseState, Link, LinkState};
use election::{Generation, Seen};
use lifecycle::StallDetector;
use proto::{Epoch, NodeId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::calls::{Calls, leader_seen};
use crate::offset;
use crate::priority::PriorityRecord;
use crate::record::decode_or_default;

/// A change that was observed in ZooKeeper or in this node's clock.
#[derive(Debug)]
pub(crate) enum Observation {
    Seen(Generation, Seen),
    /// Nodes may have joined or left the cluster.
    Members(Generation),
    /// A candidate has published or withdrawn a report about its connections.
    Reports(Generation),
    /// The record that identifies the cluster has changed, or was read for the first time.
    Cluster(Generation, Option<coord::Node>),
    /// The nodes in maintenance may have changed, or were read for the first time.
    Maintenance(Generation, BTreeSet<NodeId>),
    /// This node's clock was compared with the ZooKeeper servers'.
    Clock(Generation, offset::Compared),
}

/// Channel for observations. If it is full, the tasks that watch ZooKeeper wait, and then report only the newest state.
pub(crate) type Observations = mpsc::Sender<Observation>;

/// Starts the watches that every node needs: its connection, the leader, the cluster's record and history, the nodes in
/// maintenance, and the clock offset.
pub(crate) fn follow(
    tasks: &mut JoinSet<()>,
    calls: &Calls,
    generation: Generation,
    observations: &Observations,
) {
    let link = follow_link(calls.link.clone(), generation, observations.clone());
    tasks.spawn(calls.options.stalls.watch("connection watch", lifecycle::boxed(link)));
    let clock = offset::follow(calls.clone(), generation, observations.clone(), calls.member.clocks);
    tasks.spawn(calls.options.stalls.watch("clock watch", lifecycle::boxed(clock)));
    let history = calls.clone();
    let history = async move { history.verifier().follow().await };
    tasks.spawn(calls.options.stalls.watch("cluster history watch", lifecycle::boxed(history)));
    let maintenance = follow_maintenance(calls.clone(), generation, observations.clone());
    tasks.spawn(calls.options.stalls.watch("maintenance watch", lifecycle::boxed(maintenance)));
    let (link, path, to) = (calls.link.clone(), calls.layout.cluster(), observations.clone());
    let (stalls, calls, observations) = (&calls.options.stalls, calls.clone(), observations.clone());
    let leader = async move {
        let ours = calls.link.session_id();
        let mut leader = calls.link.follow_node(calls.layout.leader());
        while let Ok(node) = leader.next().await {
            // If the znode is not a valid leader record, the following survey reports the reason.
            let seen = Seen::Leader(node.and_then(|node| leader_seen(&node, ours).ok()));
            if observations.send(Observation::Seen(generation, seen)).await.is_err() {
                return;
            }
        }
    };
    tasks.spawn(stalls.watch("leader watch", lifecycle::boxed(leader)));
    let mut cluster = link.follow_node(path);
    let cluster = async move {
        while let Ok(node) = cluster.next().await {
            // The record is written whenever its ACL changes. If the ACL cannot be read now, the next session reads it.
            if let Err(error) = link.learn_access().await {
                tracing::warn!(%error, "cannot read the ACL of the cluster's data");
            }
            if to.send(Observation::Cluster(generation, node)).await.is_err() {
                return;
            }
        }
    };
    tasks.spawn(stalls.watch("cluster record watch", lifecycle::boxed(cluster)));
}

async fn follow_maintenance(calls: Calls, generation: Generation, observations: Observations) {
    let path = calls.layout.priority();
    let mut follower = calls.link.follow_node(path.clone());
    while let Ok(node) = follower.next().await {
        let record: PriorityRecord =
            node.map(|node| decode_or_default(&path, &node.data)).unwrap_or_default();
        if observations.send(Observation::Maintenance(generation, record.maintenance())).await.is_err() {
            return;
        }
    }
}

/// Starts the watches that only the leader needs: candidates, priorities and members.
pub(crate) fn follow_as_leader(
    tasks: &mut JoinSet<()>,
    calls: &Calls,
    generation: Generation,
    observations: &Observations,
) {
    let (layout, link, stalls) = (&calls.layout, &calls.link, &calls.options.stalls);
    let hint = move || Observation::Seen(generation, Seen::Stir);
    let mut candidates = link.follow_children(layout.candidates());
    let to = observations.clone();
    let candidates = async move { while candidates.next().await.is_ok() && to.send(hint()).await.is_ok() {} };
    tasks.spawn(stalls.watch("candidate watch", lifecycle::boxed(candidates)));
    tracing::info!("watching leader priorities at {}", layout.priority());
    let mut priority = link.follow_node(layout.priority());
    let to = observations.clone();
    let priority = async move { while priority.next().await.is_ok() && to.send(hint()).await.is_ok() {} };
    tasks.spawn(stalls.watch("priority watch", lifecycle::boxed(priority)));
    let mut members = link.follow_children(layout.members());
    let to = observations.clone();
    let members = async move {
        while members.next().await.is_ok() && to.send(Observation::Members(generation)).await.is_ok() {}
    };
    tasks.spawn(stalls.watch("member watch", lifecycle::boxed(members)));
}

pub(crate) fn follow_lease(
    tasks: &mut JoinSet<()>,
    stalls: &StallDetector,
    lease: &Lease,
    (epoch, generation): (Epoch, Generation),
    observations: &Observations,
) {
    let (mut states, observations) = (lease.states(), observations.clone());
    let states = async move {
        loop {
            let state = states.borrow_and_update().clone();
            let last = matches!(state, LeaseState::Lost { .. });
            let seen = match state {
                LeaseState::Held => Seen::LeaseHeld { epoch },
                LeaseState::Lapsed => Seen::LeaseLapsed { epoch },
                LeaseState::Lost { reason } => Seen::LeaseLost { epoch, reason },
            };
            if observations.send(Observation::Seen(generation, seen)).await.is_err() || last {
                return;
            }
            if states.changed().await.is_err() {
                return;
            }
        }
    };
    tasks.spawn(stalls.watch("lease watch", lifecycle::boxed(states)));
}

async fn follow_link(link: Link, generation: Generation, observations: Observations) {
    let mut states = link.state();
    let mut known = Some(1);
    loop {
        let state = *states.borrow_and_update();
        let seen = match state {
            LinkState::Connected { connection, .. } if known == Some(connection) => vec![],
            // The channel shows only the newest state. A new connection number therefore means that a disconnection was
            // missed.
            LinkState::Connected { connection, .. } => {
                let gap = known.replace(connection).is_some();
                let gap = gap.then_some(Seen::Disconnected);
                gap.into_iter().chain([Seen::Connected]).collect()
            }
            LinkState::Disconnected { .. } => {
                known = None;
                vec![Seen::Disconnected]
            }
            LinkState::Ended(_) => vec![Seen::Ended],
        };
        for seen in seen {
            if observations.send(Observation::Seen(generation, seen)).await.is_err() {
                return;
            }
        }
        if state.ended().is_some() || states.changed().await.is_err() {
            return;
        }
    }
}
