//! Access control settings.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Access control settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// Path of the access rules file, which should be identical on every node. Reloaded on SIGHUP.
    pub file: Option<PathBuf>,
    /// Applies when `file` is not set. `true` grants full access to every client that can reach the node. `false` grants full
    /// access to root and the node's user, and read-only access to other local users. `None` means `true`, unless the data
    /// directory was created with `false`.
    pub open: Option<bool>,
}
