//! Reads blocks from the storage, and finds the records of tasks in them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use proto::TaskId;
use proto::archive::FinishedTask;

use super::database::lock;
use super::{Error, Expression, Index, Search, Version, off_thread, search};
use crate::format;
use crate::layout::FileName;

/// The size of the cache, in uncompressed bytes. It holds the blocks of a few pages, which clients tend to request again.
const CACHE_BYTES_MAX: usize = 4 << 20;

/// The number of blocks in the cache, which is searched linearly.
const CACHE_BLOCKS_MAX: usize = 256;

/// The number of blocks that one query reads concurrently.
const READS_MAX: usize = 8;

/// The number of records of one task that are read, newest first.
const RECORDS_MAX: usize = 1_000;

/// The number of tasks in a block up to which searching for their lines is faster than parsing all lines.
const SEARCHED_TASKS_MAX: usize = 8;

/// The location of a block.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Block {
    /// The ID of the file in the index. It changes if the file is indexed again.
    pub(crate) file: i64,
    pub(super) name: FileName,
    pub(super) range: Range<u64>,
}

/// A task record with the file that contains it.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) task: FinishedTask,
    pub(super) file: i64,
    pub(crate) name: FileName,
}

/// The result of reading a block.
enum Content {
    Cached(Arc<String>),
    Compressed(Bytes),
    Damaged,
}

type Fetched = (Block, Content);

/// A block with its lines.
type Text = (Block, Arc<String>);

/// The blocks that were read last, oldest first.
#[derive(Debug, Default)]
pub(super) struct Cache {
    blocks: VecDeque<Text>,
    bytes: usize,
}

impl Cache {
    fn get(&self, block: &Block) -> Option<Arc<String>> {
        self.blocks.iter().find(|(cached, _)| cached == block).map(|(_, text)| Arc::clone(text))
    }

    fn insert(&mut self, block: Block, text: Arc<String>) {
        self.bytes += text.capacity();
        self.blocks.push_back((block, text));
        while self.bytes > CACHE_BYTES_MAX || self.blocks.len() > CACHE_BLOCKS_MAX {
            let Some((_, text)) = self.blocks.pop_front() else { break };
            self.bytes -= text.capacity();
        }
    }
}

impl Index {
    /// Reads blocks concurrently, and calls `read` with the lines of one at a time, on a blocking thread. Returns the results in
    /// any order.
    ///
    /// A block whose file has been deleted or damaged is skipped, and the index is corrected.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        blocks: Vec<Block>,
        read: impl Fn(&Block, &str) -> Vec<T> + Send + Sync + 'static,
    ) -> Result<Vec<T>, Error> {
        let (mut fetched, read) = (self.fetch_all(blocks), Arc::new(read));
        let (mut found, mut damaged) = (Vec::new(), Vec::new());
        while let Some(next) = fetched.next().await {
            let Some((block, content)) = next? else { continue };
            let (index, read, name) = (self.clone(), Arc::clone(&read), block.name.clone());
            match off_thread(move || Some(read(&block, &index.text(&block, content)?))).await? {
                Some(items) => found.extend(items),
                None => damaged.push(name),
            }
        }
        for name in damaged {
            Box::pin(self.reload(name)).await?;
        }
        Ok(found)
    }

    /// Returns the records of `tasks`, each task's sorted from the oldest to the newest.
    pub(crate) async fn records(&self, tasks: Vec<TaskId>) -> Result<BTreeMap<TaskId, Vec<Record>>, Error> {
        let wanted = self
            .read(move |db| {
                let mut wanted = HashMap::<Block, Vec<TaskId>>::new();
                for task in tasks {
                    for candidate in
                        search::candidates(db, &Search::new(Expression::task(task)), None, RECORDS_MAX)?
                    {
                        wanted.entry(candidate.block).or_default().push(task);
                    }
                }
                Ok(wanted)
            })
            .await?;
        let blocks = wanted.keys().cloned().collect();
        let read = move |block: &Block, text: &str| {
            records_in(block, text, wanted.get(block).map_or(&[], Vec::as_slice))
        };
        let mut found = self.scan(blocks, read).await?;
        // The name decides between equal records, so that every node chooses the same one.
        found.sort_by_cached_key(|record| (Version::of(&record.task.task), record.name.to_string()));
        let mut records = BTreeMap::<TaskId, Vec<Record>>::new();
        for record in found {
            let known = records.entry(record.task.task.id).or_default();
            let key = |record: &Record| (record.file, Version::of(&record.task.task));
            if known.last().is_none_or(|last| key(last) != key(&record)) {
                known.push(record);
            }
        }
        Ok(records)
    }

    fn fetch_all(&self, blocks: Vec<Block>) -> stream::BoxStream<'static, Result<Option<Fetched>, Error>> {
        let index = self.clone();
        let fetch = move |block: Block| {
            let index = index.clone();
            async move { Ok(index.fetch(&block).await?.map(|content| (block, content))) }
        };
        stream::iter(blocks).map(fetch).buffer_unordered(READS_MAX).boxed()
    }

    /// Returns `None` if the block's file has been deleted.
    async fn fetch(&self, block: &Block) -> Result<Option<Content>, Error> {
        let cached = lock(&self.0.cache).get(block);
        if let Some(text) = cached {
            return Ok(Some(Content::Cached(text)));
        }
        match self.0.options.store.get_range(&block.name, block.range.clone()).await {
            Ok(bytes) => Ok(Some(Content::Compressed(bytes))),
            Err(error) if error.is_corrupt() || error.is_unreadable() => Ok(Some(Content::Damaged)),
            Err(error) if error.is_not_found() => self.remove(vec![block.name.clone()]).await.map(|()| None),
            Err(error) => Err(error.into()),
        }
    }

    /// Decompresses and caches a block. Returns `None` if it is damaged.
    fn text(&self, block: &Block, content: Content) -> Option<Arc<String>> {
        match content {
            Content::Cached(text) => Some(text),
            Content::Compressed(bytes) => {
                let text = Arc::new(format::inflate(&bytes).ok()?);
                lock(&self.0.cache).insert(block.clone(), Arc::clone(&text));
                Some(text)
            }
            Content::Damaged => None,
        }
    }
}

fn records_in(block: &Block, text: &str, tasks: &[TaskId]) -> Vec<Record> {
    let ids: Vec<String> = tasks.iter().take(SEARCHED_TASKS_MAX + 1).map(TaskId::to_string).collect();
    text.lines()
        .filter(|line| ids.len() > SEARCHED_TASKS_MAX || ids.iter().any(|id| line.contains(id.as_str())))
        .filter_map(|line| format::read_task(line).ok())
        .filter(|task| tasks.contains(&task.task.id))
        .map(|task| Record { task, file: block.file, name: block.name.clone() })
        .collect()
}
