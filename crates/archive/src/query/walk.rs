//! Collects the newest records that match a search from blocks that overlap in time.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::time::Duration;

use tokio::time::timeout;

use crate::index::{Block, Candidate, Error, Index, Search, TIME_MS_MAX};

/// The number of blocks after which a page ends, provided that it has advanced.
const BLOCKS_MAX: usize = 256;

/// The time after which a page ends, provided that it has advanced.
const DURATION_MAX: Duration = Duration::from_secs(2);

/// The time for which a page waits for a rebuild before it is limited to the part that is indexed.
const REBUILD_WAIT: Duration = Duration::from_millis(500);

/// The number of blocks that are read together. A walk starts with one, which fills most pages, and doubles the number.
const WIDTH_MAX: usize = 8;

/// The number of spans that are requested from the index at a time.
const SPANS: usize = 16;

/// The position of a record: its time, and a number that distinguishes records with the same time.
pub(super) type Key = (u64, u128);

/// Records with their positions, newest first.
pub(super) type Page<T> = Vec<(Key, T)>;

/// Collects one page of search results. The caller reads the blocks that [`Self::next_blocks`] returns, and adds their matches.
#[derive(Debug)]
pub(super) struct Walk<T> {
    index: Index,
    search: Search,
    /// The exclusive upper bound of the page.
    before: Key,
    limit: usize,
    began: clock::Instant,
    /// The time from which on the index was complete when the walk began.
    indexed_since_ms: u64,
    candidates: VecDeque<Candidate>,
    last_span: Option<i64>,
    has_more_spans: bool,
    visited: HashSet<Block>,
    /// The newest matches, up to one more than the limit.
    found: BTreeMap<Key, T>,
    /// The time from which on no unread block has a match. It is 0 at the end of the search.
    settled_ms: u64,
}

impl<T> Walk<T> {
    /// Starts a page of up to `limit` records. If a rebuild of the index has not reached the page yet, waits for it.
    pub(super) async fn new(
        index: &Index,
        mut search: Search,
        after: Option<Key>,
        limit: usize,
    ) -> Result<Self, Error> {
        let end = (search.period.end.min(TIME_MS_MAX + 1), 0);
        let before = after.map_or(end, |after| after.min(end));
        search.period.end = before.0 + u64::from(before.1 > 0);
        if index.indexed_since_ms() > search.period.start {
            // A small index is rebuilt within this time, and the client is spared a short page.
            let _ = timeout(REBUILD_WAIT, index.confirm()).await;
            if index.indexed_since_ms() >= before.0.max(1)
                && let Err(error) = index.confirm().await
                && index.indexed_since_ms() >= before.0
            {
                return Err(error);
            }
        }
        Ok(Self {
            index: index.clone(),
            has_more_spans: !search.period.is_empty(),
            search,
            before,
            limit,
            began: index.clock().now(),
            indexed_since_ms: index.indexed_since_ms(),
            candidates: VecDeque::new(),
            last_span: None,
            visited: HashSet::new(),
            found: BTreeMap::new(),
            settled_ms: u64::MAX,
        })
    }

    /// Returns the blocks to read next, or `None` if the page is finished.
    pub(super) async fn next_blocks(&mut self) -> Result<Option<Vec<Block>>, Error> {
        let unread_ms = self.peek().await?.map_or(0, |ms| ms + 1);
        let unindexed_ms =
            if self.indexed_since_ms > self.search.period.start { self.indexed_since_ms } else { 0 };
        self.settled_ms = unread_ms.max(unindexed_ms);
        let is_full = self.found.range((self.settled_ms, 0)..).count() >= self.limit;
        let is_spent =
            self.visited.len() >= BLOCKS_MAX || self.index.clock().now().since(self.began) >= DURATION_MAX;
        if unread_ms <= unindexed_ms || is_full || (is_spent && (self.settled_ms, 0) < self.before) {
            return Ok(None);
        }
        let (mut blocks, width) = (Vec::new(), self.visited.len().clamp(1, WIDTH_MAX));
        while blocks.len() < width && self.peek().await?.is_some() {
            if let Some(Candidate { block, .. }) = self.candidates.pop_front() {
                self.visited.insert(block.clone());
                blocks.push(block);
            }
        }
        Ok(Some(blocks))
    }

    /// Returns `true` if a match at `key` may belong on the page.
    pub(super) fn wants(&self, key: Key) -> bool {
        let is_too_old = self.found.len() > self.limit
            && self.found.first_key_value().is_some_and(|(oldest, _)| key < *oldest);
        key < self.before && key.0 >= self.search.period.start && !is_too_old
    }

    /// Returns the match at `key`.
    pub(super) fn get(&self, key: Key) -> Option<&T> {
        self.found.get(&key)
    }

    /// Adds a match, and replaces one with the same key.
    pub(super) fn add(&mut self, key: Key, record: T) {
        if self.wants(key) {
            self.found.insert(key, record);
            if self.found.len() > self.limit + 1 {
                self.found.pop_first();
            }
        }
    }

    /// Returns the page, newest first, and the position after which the next page starts if there may be one.
    pub(super) fn finish(mut self) -> Result<(Page<T>, Option<Key>), Error> {
        self.index.check_unchanged(self.indexed_since_ms)?;
        let settled = self.found.split_off(&(self.settled_ms, 0));
        let is_cut = settled.len() > self.limit;
        let page: Vec<_> = settled.into_iter().rev().take(self.limit).collect();
        let next = match page.last() {
            Some((last, _)) if is_cut || (page.len() == self.limit && self.settled_ms > 0) => Some(*last),
            _ => (self.settled_ms > 0).then(|| (self.settled_ms, 0).min(self.before)),
        };
        Ok((page, next))
    }

    /// Returns the time of the newest span whose block has not been read.
    async fn peek(&mut self) -> Result<Option<u64>, Error> {
        loop {
            match self.candidates.front() {
                Some(next) if self.visited.contains(&next.block) => drop(self.candidates.pop_front()),
                Some(next) => return Ok(Some(next.last_ms())),
                None if self.has_more_spans => {
                    self.candidates =
                        self.index.candidates(self.search.clone(), self.last_span, SPANS).await?.into();
                    self.has_more_spans = self.candidates.len() == SPANS;
                    self.last_span = self.candidates.back().map(|last| last.span);
                }
                None => return Ok(None),
            }
        }
    }
}
