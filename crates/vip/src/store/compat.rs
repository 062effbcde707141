//! The released methods of [`Store`] for the cluster configuration. They only forward to [`ConfigStore`], which taskd itself uses.

use config_store::ConfigStore;
use proto::NodeId;
use proto::vip::{ConfigEntry, ConfigText};

use super::{Apply, ApplyError, OwnedConfig, ReadError, Store};

impl Store {
    /// See [`ConfigStore::config`].
    pub async fn config(&self) -> Result<ConfigText, ReadError> {
        self.config_store().config().await
    }

    /// See [`ConfigStore::owned_config`].
    pub async fn owned_config(&self) -> Result<OwnedConfig, ReadError> {
        self.config_store().owned_config().await
    }

    /// See [`ConfigStore::config_at`].
    pub async fn config_at(&self, revision: u64) -> Result<Option<ConfigText>, ReadError> {
        self.config_store().config_at(revision).await
    }

    /// See [`ConfigStore::config_history`].
    pub async fn config_history(&self) -> Result<Vec<ConfigEntry>, ReadError> {
        self.config_store().config_history().await
    }

    /// Calls [`ConfigStore::apply`] without an owner.
    pub async fn apply(
        &self,
        text: &str,
        expected: Option<u64>,
        by: &NodeId,
        at_ms: u64,
    ) -> Result<Apply, ApplyError> {
        self.apply_for(None, text, expected, by, at_ms).await
    }

    /// See [`ConfigStore::apply`].
    pub async fn apply_for(
        &self,
        owner: Option<&str>,
        text: &str,
        expected: Option<u64>,
        by: &NodeId,
        at_ms: u64,
    ) -> Result<Apply, ApplyError> {
        self.config_store().apply(owner, text, expected, by, at_ms).await
    }

    fn config_store(&self) -> ConfigStore {
        ConfigStore::new(self.link.clone(), self.layout.clone())
    }
}
