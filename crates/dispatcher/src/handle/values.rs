//! The calls that concern large values.

use proto::TaskId;
use proto::api::ApiError;
use proto::value::{Inventory, MissingValues, Sweep, Upload, UploadStep, ValuesStatus, no_storage};

use super::Handle;

impl Handle {
    /// Executes a step of an upload.
    pub async fn upload_value(&self, _step: UploadStep) -> Result<Upload, ApiError> {
        self.query(|_, _| Err(no_storage())).await
    }

    /// Returns the serial of a listing that is about to begin.
    pub async fn begin_inventory(&self) -> Result<u64, ApiError> {
        self.query(|_, _| Err(no_storage())).await
    }

    /// Records a complete listing.
    pub async fn finish_inventory(&self, _inventory: Inventory) -> Result<(), ApiError> {
        self.query(|_, _| Err(no_storage())).await
    }

    /// Returns the next changes to the storage.
    pub async fn next_sweep(&self) -> Result<Sweep, ApiError> {
        self.query(|_, _| Err(no_storage())).await
    }

    /// Records the part of a sweep that has succeeded.
    pub async fn swept(&self, _done: Sweep) -> Result<(), ApiError> {
        self.query(|_, _| Err(no_storage())).await
    }

    /// Returns the space that values occupy.
    pub async fn values_status(&self) -> Result<Option<ValuesStatus>, ApiError> {
        self.query(|_, _| Ok(None)).await
    }

    /// Returns a page of the tasks whose values are missing.
    pub async fn missing_values(&self, _after: Option<TaskId>) -> Result<MissingValues, ApiError> {
        self.query(|_, _| Err(no_storage())).await
    }
}
