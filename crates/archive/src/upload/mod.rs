//! The loops that upload tasks, output and audit entries. They share no timer or backoff, so none can delay another.

mod audit;
mod output;
mod pace;
mod parts;
pub(crate) mod tasks;

use std::ops::Range;

use bytes::Bytes;
use proto::ClusterId;
use tokio::time::timeout;

pub(crate) use self::audit::AuditUploader;
pub(crate) use self::output::OutputUploader;
use crate::context::{Context, SOURCE_TIMEOUT};
use crate::format::{self, Encoded, Encoder, Rows};
use crate::index;
use crate::layout::{DAY_MS, FileName, Stream, Writer};
use crate::store::{Error, Put};

/// An encoded file that has yet to be stored.
#[derive(Debug)]
struct Upload {
    name: FileName,
    bytes: Bytes,
    blocks: Vec<(Range<u64>, index::Rows)>,
}

impl Upload {
    /// Encodes `rows` on another thread, so that queries are not delayed.
    async fn encode(context: &Context, name: FileName, rows: Rows) -> Result<Self, Error> {
        let encode = move || {
            let Encoded { bytes, blocks } = Encoder::default().encode(rows, index::Rows::of)?;
            Ok(Self { name, bytes, blocks })
        };
        within("encoding", context.blocking.run(encode)).await?
    }

    /// Stores and indexes the file. It can be called again after a failure or cancellation.
    async fn store(&mut self, context: &Context) -> Result<Put, Error> {
        let (put, size) = (context.store.put(&self.name, self.bytes.clone()).await?, self.bytes.len() as u64);
        if put == Put::Created && !self.blocks.is_empty() {
            context.options.metrics.uploaded_bytes.inc_by(size);
            let added = context.index.added(self.name.clone(), size, std::mem::take(&mut self.blocks));
            if timeout(SOURCE_TIMEOUT, added).await.is_ok() {
                return Ok(put);
            }
        }
        // The index has to read the file from the storage.
        context.index.invalidate();
        Ok(put)
    }
}

/// Decodes a file on another thread.
async fn decode(context: &Context, stream: Stream, file: Bytes) -> Result<Rows, Error> {
    let decode = move || format::rows_of(stream, &file).map_err(Error::other);
    within("decoding", context.blocking.run(decode)).await?
}

/// Returns the time for the name of a node's next file. It is later than `last_ms`, so that names are unique, unless `last_ms` came
/// from a clock that was far ahead: the age limit would not apply to files with such names.
fn next_time(context: &Context, last_ms: u64) -> u64 {
    let now_ms = context.now_ms();
    if (now_ms..now_ms.saturating_add(DAY_MS)).contains(&last_ms) { last_ms + 1 } else { now_ms }
}

/// Returns the name of a node's next file, which has the time `at_ms` unless it contains a gap. Output and the audit log both write
/// gaps, so those need a sequence of their own.
fn node_file(
    context: &Context,
    cluster: ClusterId,
    stream: Stream,
    mut at_ms: u64,
    is_bulk: bool,
) -> FileName {
    if stream == Stream::Gaps {
        let mut last_ms = context.gap_ms.lock();
        at_ms = at_ms.max(next_time(context, *last_ms));
        *last_ms = at_ms;
    }
    FileName { cluster, stream, at_ms, writer: Writer::Node(context.options.node.clone()), is_bulk }
}

/// Applies the deadline to work inside the node.
async fn within<T>(what: &str, work: impl Future<Output = T>) -> Result<T, Error> {
    timeout(SOURCE_TIMEOUT, work).await.map_err(|_| Error::other(format!("{what} did not finish in time")))
}
