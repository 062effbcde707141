//! Trends, and the administration of the archive.

use proto::ClusterId;
use proto::api::call;
use proto::archive::{TrendQuery, Trends};

use super::{CallError, Client, Repeat, TimeLimits};

/// The calls for the archive. They are not methods of [`Client`], which would make their types public API.
///
/// Each call fails if the leader has no archive, or if the cluster is below feature level 3. See [`CallError`] for other errors.
pub trait ArchiveCalls {
    /// Returns the success rates and durations of archived tasks.
    fn trends(&self, query: TrendQuery) -> impl Future<Output = Result<Trends, CallError>>;

    /// Adopts the archived files of an earlier cluster, so that this cluster reads them and deletes them under its own limits.
    fn adopt_archive(&self, cluster: ClusterId) -> impl Future<Output = Result<(), CallError>>;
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
}
