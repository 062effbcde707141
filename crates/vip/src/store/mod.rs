//! Documents of the virtual IPs in the coordination service.
//!
//! ```text
//! <root>/drained                     drained nodes, which hold no service
//! <root>/vip-nodes/<node>            ephemeral: report of a node (proto::vip::NodeReport)
//! <root>/vips/<service>/assignment   nodes that should hold the service, in order; written by the leader, fenced by its epoch
//! <root>/vips/<service>/holder       ephemeral: node that holds the service
//! <root>/vips/<service>/term         free, or held by a node with a grace; its version counts takes and releases
//! ```
//!
//! [`Store`] reads and writes the documents on one session, [`Followers`] delivers their changes. Everything works without a
//! leader, except assigning and removing services: these are fenced by the leader's term. [`Followers`] also delivers the
//! cluster configuration, which [`config_store`] stores.
//!
//! An unreadable document is reported as [`Garbage`] with its path, and affects nothing else. There are two exceptions. An
//! unreadable term counts as [`Term::Unknown`], which the next take repairs. A node with an unreadable report counts as present,
//! and unable to hold anything.

mod document;
pub use document::{DOCUMENT_BYTES_MAX, Document, Found};

mod compat;
pub use config_store::error::{Garbage, ReadError, StoreError};
pub use config_store::{Apply, ApplyError, HISTORY_MAX, OwnedConfig, TEXT_BYTES_MAX};

mod drained;
pub use drained::DRAINED_MAX;

mod report;

mod tenure;
pub use tenure::{Release, TakeError, TakeRejection, TakeRequest, Taken};

mod resume;

mod assign;
pub use assign::{AssignError, Removal};

mod follow;
pub use follow::{Change, FOLLOWED_MAX, Followers};

use std::time::Duration;

use clock::SharedClock;
use coord::{Layout, Link};

use proto::vip::ServiceName;
use proto::{Epoch, Incarnation, NodeId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Assignment of a service: the nodes that should hold it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// Service for which the nodes were chosen.
    pub service: ServiceName,
    /// Node that should hold the service, then its successors. Empty if no node may hold it.
    pub order: Vec<NodeId>,
    /// Revision of the configuration on which the assignment is based.
    pub revision: u64,
    /// Term of leadership in which the assignment was written.
    pub epoch: Epoch,
    /// Reason for the choice of these nodes, as a sentence for operators.
    pub why: String,
}

/// The node that holds a service, and the request by which it took the service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// Name of the node that holds the service.
    pub node: NodeId,
    /// ID of the run of the node's daemon that took the service.
    pub incarnation: Incarnation,
    /// Random ID of the request by which the node took the service.
    pub take: Uuid,
}

/// Longest takeover grace of a service: the time that a new holder waits if the previous one did not release the service. Also
/// the time to wait if the previous holder's grace is not known.
pub const GRACE_MAX: Duration = Duration::from_secs(60);

/// Whether the last holder of a service has released it, or may still have its addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum Term {
    /// The last holder removed its addresses and released the service, or there never was one.
    Free {
        /// Last node that held the service, or `None` if there never was one.
        node: Option<NodeId>,
        /// Random ID of the release, which shows whether the write succeeded if its response is lost.
        release: Option<Uuid>,
    },
    /// A node took the service and has not released it. Its addresses may exist until the kernel or the guard process has removed
    /// them.
    Held {
        /// Node that took the service.
        node: NodeId,
        /// Random ID of the request by which the node took the service.
        take: Uuid,
        /// Time that the next holder has to wait before it adds the addresses. At least as long as this holder has to wait
        /// itself, until that wait is over.
        #[serde(rename = "grace_ms", with = "millis")]
        grace: Duration,
    },
    /// The document was edited or deleted manually. Some node may still have the addresses, so that the next holder waits for the
    /// longest possible time.
    Unknown,
}

impl Term {
    /// Returns how long the next holder of the service has to wait before it may add the addresses.
    pub fn wait(&self) -> Duration {
        match self {
            Self::Free { .. } => Duration::ZERO,
            // No taskd records a longer grace, so it was edited manually.
            Self::Held { grace, .. } => (*grace).min(GRACE_MAX),
            Self::Unknown => GRACE_MAX,
        }
    }
}

/// Reads and writes everything that the coordination service stores about virtual IPs, on one session. Clones are cheap. After
/// the session has expired or was closed, all calls fail.
///
/// Every call returns within a few times the link's deadline for a call. Dropping a call is safe: the outcome of a write is still
/// determined in the background, and a service that was taken for a dropped call is released again.
#[derive(Clone, Debug)]
pub struct Store {
    link: Link,
    layout: Layout,
    clock: SharedClock,
}

impl Store {
    /// Creates a store for the paths of `layout`, on the session of `link`.
    pub fn new(link: Link, layout: Layout, clock: SharedClock) -> Self {
        Self { link, layout, clock }
    }

    /// Returns the connection to the coordination service.
    pub fn link(&self) -> &Link {
        &self.link
    }

    /// Returns the paths of the documents in the coordination service.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }
}

mod millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(proto::millis(*value))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        u64::deserialize(from).map(Duration::from_millis)
    }
}
