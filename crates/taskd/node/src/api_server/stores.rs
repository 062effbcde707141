//! Opens the stores in ZooKeeper on this node's session, and converts their errors into API errors.

use std::sync::Arc;

use config_store::ConfigStore;
use config_store::error::{ReadError, StoreError};
use coord::{Layout, Link, WriteError};
use proto::api::{ApiError, ApiErrorKind};

use super::ApiServer;

impl ApiServer {
    pub(super) fn config_store(&self) -> Result<ConfigStore, ApiError> {
        Ok(ConfigStore::new(self.control_link()?, self.layout()))
    }

    pub(super) fn vip_store(&self) -> Result<vip::store::Store, ApiError> {
        Ok(vip::store::Store::new(self.control_link()?, self.layout(), Arc::clone(&self.options.clock)))
    }

    fn control_link(&self) -> Result<Link, ApiError> {
        self.node_state.view().and_then(|view| view.control.clone()).ok_or_else(|| {
            ApiError::new(
                ApiErrorKind::NoLeader,
                format!(
                    "{} has no session with the coordination service, so nothing was read or changed; \
                     see taskd cluster status",
                    self.options.node
                ),
            )
        })
    }

    fn layout(&self) -> Layout {
        Layout::new(self.options.coordination.root.clone())
    }
}

pub(super) fn store_failed(error: &StoreError) -> ApiError {
    let kind = match error {
        StoreError::Read(error) => return read_failed(error),
        StoreError::Write { source: WriteError::Unknown | WriteError::Ended(_), .. } => ApiErrorKind::Unknown,
        StoreError::Write { .. } | StoreError::Contended { .. } | StoreError::NotOurs { .. } => {
            ApiErrorKind::Conflict
        }
        StoreError::TooLarge { .. } | StoreError::TooMany { .. } => ApiErrorKind::Full,
    };
    ApiError::new(kind, error.to_string())
}

pub(super) fn read_failed(error: &ReadError) -> ApiError {
    let kind = match error {
        ReadError::Call(_) => ApiErrorKind::NoLeader,
        ReadError::Garbage(_) => ApiErrorKind::Conflict,
    };
    ApiError::new(kind, format!("nothing was changed: {error}"))
}
