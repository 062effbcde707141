//! Trends, and the administration of the archive.

use std::time::Duration;

use proto::api::call;
use proto::archive::{TrendQuery, Trends};
use proto::value::{MissingValues, Reference};
use proto::{ClusterId, TaskId};

use super::{CallError, Client, Repeat, TimeLimits};

/// The time that the leader may need to list all large values.
const LISTING_TIMEOUT: Duration = Duration::from_secs(120);

/// The calls for the archive. They are not methods of [`Client`], which would make their types public API.
///
/// Each call fails if the leader has no archive, or if the cluster is below feature level 3. See [`CallError`] for other errors.
pub trait ArchiveCalls {
    /// Returns the success rates and durations of archived tasks.
    fn trends(&self, query: TrendQuery) -> impl Future<Output = Result<Trends, CallError>>;

    /// Adopts the archived files of an earlier cluster, so that this cluster reads them and deletes them under its own limits.
    fn adopt_archive(&self, cluster: ClusterId) -> impl Future<Output = Result<(), CallError>>;

    /// Returns a page of the retained tasks whose large values are missing. The first page lists the storage.
    fn missing_values(&self, after: Option<TaskId>)
    -> impl Future<Output = Result<MissingValues, CallError>>;

    /// Returns the beginning of a large value, without verifying its digest.
    fn first_part(&self, reference: &Reference) -> impl Future<Output = Result<Vec<u8>, CallError>>;
}

impl ArchiveCalls for Client {
    async fn trends(&self, query: TrendQuery) -> Result<Trends, CallError> {
        let mut trends: Trends = self.call(TimeLimits::short(), Repeat::Yes, call::trends(query)).await?;
        proto::archive::note_earlier_release(&mut trends);
        Ok(trends)
    }

    async fn adopt_archive(&self, cluster: ClusterId) -> Result<(), CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::adopt_archive(cluster)).await
    }

    async fn missing_values(&self, after: Option<TaskId>) -> Result<MissingValues, CallError> {
        self.call(TimeLimits::poll(LISTING_TIMEOUT), Repeat::Yes, call::missing_values(after)).await
    }

    async fn first_part(&self, reference: &Reference) -> Result<Vec<u8>, CallError> {
        let read = call::read_value(Box::new(reference.clone()), 0);
        Ok(self.call(TimeLimits::short(), Repeat::Yes, read).await?.0)
    }
}
