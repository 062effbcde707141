//! Texts that nodes parse in each other's status. Clusters with mixed releases depend on them, so they must not change.

use proto::NodeId;
use proto::finding::Finding;
use proto::status::{ClusterStatus, MemberStatus};

/// The values of [`MemberStatus::role`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum MemberRole {
    /// The recorded leader.
    Leader,
    /// A leader that is still recovering.
    Elected,
    /// A leader whose lease has expired.
    #[strum(to_string = "was leader")]
    FormerLeader,
    /// A node that can be elected.
    Candidate,
    /// Any other node.
    Member,
}

/// Returns true if the hint in a member's condition requires no action on its machine. The released type has no field for this.
pub(crate) fn advises_waiting(hint: &str) -> bool {
    hint.starts_with("wait")
}

/// A part of [`MemberStatus::note`].
#[derive(Clone, Copy, Debug)]
pub enum MemberNote {
    /// Another member has the same node ID. This part comes first.
    DuplicateId,
    /// The node runs no tasks because of a problem on its machine.
    Unhealthy,
}

impl MemberNote {
    /// Returns the text of the note.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DuplicateId => "has the same node ID as another member",
            Self::Unhealthy => "not accepting tasks",
        }
    }

    pub(crate) fn is_on(self, member: &MemberStatus) -> bool {
        member.note.as_deref().is_some_and(|note| match self {
            Self::DuplicateId => note.starts_with(self.as_str()),
            // Leaders of earlier releases use the second text.
            Self::Unhealthy => note.contains(self.as_str()) || note.contains("takes no tasks"),
        })
    }
}

/// The hint for the expiring certificate of a ZooKeeper server.
pub(crate) const RENEW_SERVER: &str = "on that server, renew the node's certificate and run `sudo taskd \
    cluster update`; without the package taskd-zookeeper, replace ZooKeeper's key store and restart it";

/// Returns true if a finding is about a ZooKeeper server's certificate. Its problem changes with the time.
pub(crate) fn is_server_expiry(finding: &Finding) -> bool {
    finding.remedy.as_deref() == Some(RENEW_SERVER)
}

/// Describes an absent node whose heartbeats still reach the leader.
pub(crate) fn sessionless(node: &NodeId) -> String {
    format!("{node} is running but has no ZooKeeper session")
}

/// Returns the nodes that the leader describes as [`sessionless`]. The status has no field for the heartbeats of absent nodes.
pub(crate) fn sessionless_nodes(leader: &ClusterStatus) -> Vec<NodeId> {
    let is_sessionless = |node: &&NodeId| leader.findings.iter().any(|it| it.problem == sessionless(node));
    leader.absent.iter().map(|it| &it.node).filter(is_sessionless).cloned().collect()
}

/// Rewrites a failsafe problem that `node` has reported, so that it names the node.
pub(crate) fn reported_by(node: &NodeId, problem: &str) -> String {
    let rest = problem.strip_prefix("this node");
    rest.map_or_else(|| format!("{problem} (reported by {node})"), |rest| format!("{node}{rest}"))
}

/// Replaces "it" or "its" at the start of a clause by the node's name: "its runner boots" becomes "n2's runner boots".
pub(crate) fn about(node: &str, clause: &str) -> String {
    if let Some(rest) = clause.strip_prefix("it ") {
        format!("{node} {rest}")
    } else if let Some(rest) = clause.strip_prefix("its ") {
        format!("{node}'s {rest}")
    } else {
        format!("{node}: {clause}")
    }
}
