//! The streams of tasks that exist only in the archive. Their text is gone, but their sizes and states are
//! known.

use std::collections::BTreeSet;

use proto::api::{ApiError, ApiErrorKind};
use proto::output::{OutputAccess, StreamPage, StreamRequest, StreamResponse};

use super::waits::{Lookup, lookup, summary};
use super::{History, LOOKUP_TIMEOUT, details_timeout};

impl History {
    /// Reads streams. Readers whose tasks cannot be looked up in the archive are omitted, and the call fails
    /// if no others remain.
    pub(in crate::api_server) async fn read_streams(
        self,
        request: StreamRequest,
        access: OutputAccess,
    ) -> Result<StreamResponse, ApiError> {
        let Some(archive) = &self.archive else { return self.live.read_streams(request, access).await };
        let readers = request.readers.clone();
        let response = self.live.read_streams(request, access.clone()).await?;
        let missing = |page: &StreamPage| {
            let is_missing = page.error.as_ref().is_some_and(|error| error.kind == ApiErrorKind::NotFound);
            readers.get(page.reader as usize).filter(|_| is_missing)
        };
        let wanted = BTreeSet::from_iter(response.pages.iter().filter_map(missing).map(|reader| reader.id));
        if wanted.is_empty() {
            return Ok(response);
        }

        let has_others = response.pages.iter().any(|page| missing(page).is_none());
        let timeout = if has_others { details_timeout(archive) } else { LOOKUP_TIMEOUT };
        let wanted = Vec::from_iter(wanted);
        let Lookup { found, error } = Box::pin(lookup(archive, &wanted, timeout, summary)).await;
        let complete = |page: StreamPage| {
            let Some(reader) = missing(&page) else { return Some(page) };
            let Some(task) = found.get(&reader.id)? else { return Some(page) };
            Some(match access.check(task.id, &task.spec) {
                Ok(()) => dispatcher::archived_stream(task.clone(), page.reader, reader.after.as_deref()),
                Err(denial) => StreamPage { error: Some(denial), ..page },
            })
        };
        let pages = Vec::from_iter(response.pages.into_iter().filter_map(complete));
        match error {
            Some(error) if pages.is_empty() => Err(error),
            _ => Ok(StreamResponse { pages }),
        }
    }
}
