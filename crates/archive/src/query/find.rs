//! Finds tasks by their IDs.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use ordered::CollectMap as _;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::archive::FinishedTask;
use proto::task::TaskState;

use super::Queries;
use crate::format;
use crate::index::{Block, Error, Expression, Record, Search};
use crate::layout::{FileName, Stream};

const ID_DIGITS: usize = 32;
const PREFIX_DIGITS_MIN: usize = 4;

/// The number of spans that are searched for a prefix. More are needed only if clients choose IDs with the same first digits.
const PREFIX_SPANS_MAX: usize = 256;

/// The number of blocks that are read before checking whether a prefix is ambiguous.
const PREFIX_BLOCKS: usize = 4;

impl Queries {
    /// Returns the newest record of the task whose ID begins with `prefix`.
    pub(crate) async fn find(&self, prefix: String) -> Result<Option<FinishedTask>, ApiError> {
        let digits = prefix.replace('-', "").to_ascii_lowercase();
        let is_valid = (PREFIX_DIGITS_MIN..=ID_DIGITS).contains(&digits.len())
            && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        let first = u128::from_str_radix(&format!("{digits:0<ID_DIGITS$}"), 16).ok().filter(|_| is_valid);
        let Some(first) = first.map(TaskId::from_u128) else {
            let shown = text::shorten_chars(&prefix, 80);
            let message = format!("invalid task ID {shown:?}: expected 4 to 32 hexadecimal digits");
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        };
        let id = if digits.len() == ID_DIGITS { Some(first) } else { self.expand(&digits, first).await? };
        let Some(id) = id else { return Ok(None) };
        Ok(self.search(&[id]).await?.remove(&id).map(|record| record.task))
    }

    /// Returns the newest record of each task, in the order of `ids`. Callers act on the result, so unlike [`Self::find`], it fails
    /// if an unreadable file may contain a later outcome.
    pub(crate) async fn find_all(&self, ids: Vec<TaskId>) -> Result<Vec<Option<FinishedTask>>, ApiError> {
        let found = self.search(&ids).await?;
        let unsuccessful = found.values().filter(|record| record.task.task.state != TaskState::Succeeded);
        if let Some(since_ms) = unsuccessful.map(|record| record.name.at_ms).min() {
            self.index.check_readable(|name| has_tasks(name) && !name.is_bulk && name.at_ms > since_ms)?;
        }
        Ok(ids.iter().map(|id| found.get(id).map(|record| record.task.clone())).collect())
    }

    async fn search(&self, ids: &[TaskId]) -> Result<BTreeMap<TaskId, Record>, Error> {
        let refreshed = self.index.refresh().await;
        let since_ms = self.index.indexed_since_ms();
        let distinct: BTreeSet<TaskId> = ids.iter().copied().collect();
        let mut found = self.newest(distinct.iter().copied().collect()).await.or_else(retry_after_rebuild)?;
        // A task that did not succeed may have been retried, and its newer record may be in a file that is not indexed yet.
        let is_settled = |record: &Record| {
            record.task.task.state == TaskState::Succeeded
                || (refreshed.is_ok() && record.name.at_ms >= since_ms)
        };
        let open: Vec<TaskId> =
            distinct.into_iter().filter(|id| !found.get(id).is_some_and(is_settled)).collect();
        if !open.is_empty() {
            refreshed?;
            self.index.confirm().await?;
            // A file can become readable or unreadable during the search.
            let readable = self.index.check_readable(has_tasks);
            found.append(&mut self.newest(open).await?);
            self.index.check_unchanged(0)?;
            if ids.iter().any(|id| !found.contains_key(id)) {
                readable.and(self.index.check_readable(has_tasks))?;
            }
        }
        Ok(found)
    }

    async fn newest(&self, ids: Vec<TaskId>) -> Result<BTreeMap<TaskId, Record>, Error> {
        let records = self.index.records(ids).await?;
        Ok(records.into_iter().filter_map(|(id, mut records)| Some((id, records.pop()?))).collect_map())
    }

    /// Returns the only ID that begins with `digits`. `first` is the lowest ID that does.
    async fn expand(&self, digits: &str, first: TaskId) -> Result<Option<TaskId>, ApiError> {
        let refreshed = self.index.refresh().await;
        let (mut ids, mut is_cut) = self.ids_with_prefix(digits, first).await.or_else(retry_after_rebuild)?;
        if ids.is_empty() && !is_cut {
            refreshed?;
            self.index.confirm().await?;
            let readable = self.index.check_readable(has_tasks);
            (ids, is_cut) = self.ids_with_prefix(digits, first).await?;
            if ids.is_empty() {
                readable.and(self.index.check_readable(has_tasks))?;
            }
            self.index.check_unchanged(0)?;
        }
        let reason = match (ids.pop_first(), ids.pop_first()) {
            (Some(one), Some(other)) => format!("matches include {one} and {other}"),
            _ if is_cut => "too many archived tasks have similar IDs".to_owned(),
            (id, _) => return Ok(id),
        };
        let message = format!("task ID prefix {digits} is ambiguous ({reason}); specify more digits");
        Err(ApiError::new(ApiErrorKind::Ambiguous, message))
    }

    /// Searches until it has two IDs. Also returns whether there were too many spans to search them all.
    async fn ids_with_prefix(&self, digits: &str, first: TaskId) -> Result<(BTreeSet<TaskId>, bool), Error> {
        let search = Search::new(Expression::task_prefix(first, digits.len()));
        let candidates = self.index.candidates(search, None, PREFIX_SPANS_MAX).await?;
        let is_cut = candidates.len() == PREFIX_SPANS_MAX;
        let blocks: HashSet<Block> = candidates.into_iter().map(|candidate| candidate.block).collect();
        let blocks: Vec<Block> = blocks.into_iter().collect();
        let mut ids = BTreeSet::new();
        for blocks in blocks.chunks(PREFIX_BLOCKS) {
            let (digits, quoted) = (digits.to_owned(), format!("\"{digits}"));
            let read = move |_: &Block, text: &str| {
                let lines = text.lines().filter(|line| line.contains(&quoted));
                let ids = lines.filter_map(|line| Some(format::read_task(line).ok()?.task.id));
                ids.filter(|id| id.to_string().starts_with(&digits)).collect::<Vec<_>>()
            };
            ids.extend(self.index.scan(blocks.to_vec(), read).await?);
            if ids.len() > 1 {
                break;
            }
        }
        Ok((ids, is_cut))
    }
}

fn has_tasks(name: &FileName) -> bool {
    name.stream == Stream::Tasks
}

/// Treats a search that has found the index damaged as a miss, which is repeated after the rebuild.
fn retry_after_rebuild<T: Default>(error: Error) -> Result<T, Error> {
    if error == Error::Incomplete { Ok(T::default()) } else { Err(error) }
}
