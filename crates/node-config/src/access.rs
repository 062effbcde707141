//! Settings of who may use the node.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Settings of who may use the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// File with the access rules, the same on every node. Read again on SIGHUP.
    pub file: Option<PathBuf>,
    /// Without `file`: `true` lets everybody who reaches the node do everything; `false` lets root and the node's own user do
    /// everything, and other users of the machine look. `None` is `true`, unless the data directory was created by a node that had
    /// `false`.
    pub open: Option<bool>,
}
