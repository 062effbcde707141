//! The state of this machine that every command plans with.

use std::path::Path;

use node_config::Config;

use super::action::Action;
use super::host::Service;
use super::plan::{Plan, Progress};
use super::servers::Servers;
use super::settings::{self, Settings};
use super::{migration, node, server};
use crate::node_file::BUNDLE;
use crate::{Error, files};

/// A command with everything that it has observed.
pub(super) trait Observation {
    /// Checks the observation, and computes the command's steps without I/O. Completed steps may be included.
    fn plan(&self, progress: &Progress) -> Result<Plan, Error>;
}

pub(super) struct Facts {
    /// The node's current configuration.
    pub(super) config: Config,
    /// The file that `config` was loaded from.
    pub(super) settings: Settings,
    /// The stored server list.
    pub(super) servers: Option<Servers>,
    /// The installed bundle.
    pub(super) bundle: Option<String>,
    /// Whether the node has run as a single-node cluster.
    pub(super) has_keeper_data: bool,
    /// Whether an unfinished migration prevents the node from starting.
    pub(super) is_node_blocked: bool,
    pub(super) node: Service,
    pub(super) server: server::State,
}

impl Facts {
    pub(super) fn observe() -> Result<Self, Error> {
        let config = settings::current()?;
        Ok(Self {
            settings: Settings::read()?,
            servers: Servers::read()?,
            bundle: files::read(Path::new(BUNDLE))?,
            has_keeper_data: config.coordination.embedded && config.node.data_dir.join("keeper").exists(),
            is_node_blocked: migration::has_begun(),
            node: node::service(),
            server: server::State::observe()?,
            config,
        })
    }

    /// Returns the stored server list, which must exist.
    pub(super) fn require_servers(&self) -> Result<&Servers, Error> {
        self.servers.as_ref().ok_or_else(Servers::missing)
    }

    /// Returns the action that stores `servers`, unless they are stored.
    pub(super) fn store_servers(&self, servers: &Servers) -> Option<Action> {
        (self.servers.as_ref() != Some(servers)).then(|| servers.store())
    }

    /// Returns the action that stores `settings`, unless they are stored.
    pub(super) fn store_settings(&self, settings: &Settings) -> Option<Action> {
        (self.settings.text() != settings.text()).then(|| Action::StoreSettings(settings.clone()))
    }

    /// Returns true if the node must restart to use `settings`.
    pub(super) fn is_node_outdated(&self, settings: &Settings) -> bool {
        self.node.is_outdated(self.store_settings(settings).is_some())
    }
}
