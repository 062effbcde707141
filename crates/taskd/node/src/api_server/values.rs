//! The transfers of [large values](proto::value). Any node writes and reads parts in its own storage, and the
//! leader admits and finishes uploads.

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, Via, call};
use proto::level::Feature;
use proto::value::{
    MissingValues, Part, Reference, Upload, UploadStep, ValueId, check_size, no_storage, part_count,
};
use tarpc::context::Context;

use super::ApiServer;

impl ApiServer {
    pub(super) async fn write_value(
        &self,
        context: Context,
        via: Via,
        id: ValueId,
        index: u32,
        part: Part,
    ) -> Result<(), ApiError> {
        let upload = call::upload_value(Box::new(UploadStep::Continue(id)));
        let upload = self.call_leader(context, via, upload).await?;
        self.values().ok_or_else(|| self.lacks_storage())?.write(upload, index, part).await
    }

    pub(super) async fn read_value(
        &self,
        via: Via,
        reference: &Reference,
        index: u32,
    ) -> Result<Part, ApiError> {
        match self.values() {
            Some(values) => values.read(reference, index).await,
            // The peer is checking whether the storage is shared.
            None if via == Via::Peer => Err(no_storage()),
            None => Err(self.lacks_storage()),
        }
    }

    /// Executes a step of an upload on the leader, whose dispatcher is `live`.
    pub(super) async fn upload_here(
        &self,
        live: &dispatcher::Handle,
        step: UploadStep,
    ) -> Result<Upload, ApiError> {
        upload(live, self.values().ok_or_else(no_storage)?, step).await
    }

    /// Returns a page of the tasks whose values are missing in the leader's storage.
    pub(super) async fn missing_here(
        &self,
        live: &dispatcher::Handle,
        after: Option<TaskId>,
    ) -> Result<MissingValues, ApiError> {
        if self.node_state.view().is_some_and(|view| !Feature::LargeValues.is_available_at(view.level)) {
            return Ok(MissingValues::default());
        }
        if let Some(values) = self.values().filter(|_| after.is_none()) {
            values.take_inventory().await?;
        }
        live.missing_values(after).await
    }

    fn values(&self) -> Option<&archive::Values> {
        self.options.archive.as_ref().map(archive::Handle::values)
    }

    /// Returns the error of a node without an archive. It is temporary, because other nodes may have one.
    fn lacks_storage(&self) -> ApiError {
        let message = format!(
            "node {} has no storage for large values: set archive.url on every node",
            self.options.node
        );
        ApiError::new(ApiErrorKind::Unknown, message)
    }
}

/// Executes a step of an upload, after checking the leader's storage.
async fn upload(
    live: &dispatcher::Handle,
    values: &archive::Values,
    step: UploadStep,
) -> Result<Upload, ApiError> {
    match &step {
        UploadStep::Begin { bytes, .. } => {
            check_size(*bytes)?;
            values.check_writable().await?;
        }
        UploadStep::Finish(reference) => {
            if let Some(index) = values.first_missing_part(reference).await? {
                let upload = live.upload_value(UploadStep::Continue(reference.id)).await?;
                return Err(incomplete(upload, reference, index));
            }
        }
        UploadStep::Continue(_) | UploadStep::Abort(_) => {}
    }
    live.upload_value(step).await
}

fn incomplete(upload: Upload, reference: &Reference, index: u32) -> ApiError {
    if upload.bytes != reference.bytes {
        let message = format!("the upload has {} bytes, not {}", upload.bytes, reference.bytes);
        return ApiError::new(ApiErrorKind::Invalid, message);
    }
    let message = format!(
        "the leader's storage lacks part {index} of the upload: it was not written, or the node that wrote \
         it does not share that storage (see archive.url)"
    );
    ApiError::new(ApiErrorKind::Unknown, message)
}

/// Copies a value into a new upload on the leader, and returns its reference. `begin` admits that upload.
pub(super) async fn copy(
    live: &dispatcher::Handle,
    values: &archive::Values,
    original: &Reference,
    begin: UploadStep,
) -> Result<Reference, ApiError> {
    // A value that has expired is found before any space is reserved or freed for it.
    let first = values.read(original, 0).await?;
    let admitted = upload(live, values, begin).await?;
    let mut reference = original.clone();
    reference.id = admitted.id;
    let copied = async {
        values.write(admitted, 0, first).await?;
        for index in 1..part_count(original.bytes) {
            live.upload_value(UploadStep::Continue(admitted.id)).await?;
            values.write(admitted, index, values.read(original, index).await?).await?;
        }
        upload(live, values, UploadStep::Finish(reference.clone())).await
    };
    if let Err(error) = copied.await {
        // The upload expires if this fails too.
        let _ = live.upload_value(UploadStep::Abort(admitted.id)).await;
        return Err(error);
    }
    Ok(reference)
}
