//! Stores the rows of a rejected file in smaller files, and isolates the rows that the storage never accepts.

use std::time::Duration;

use tokio::time::sleep;

use super::Upload;
use crate::context::Context;
use crate::format::Rows;
use crate::layout::{FileName, Stream};
use crate::store::{Error, Put};

/// The number of times that a row must fail again without a stated reason, each time after a successful probe, before it is skipped.
/// A storage that fails at random is unlikely to alternate that often.
const ABORTS_MAX: u32 = 8;
/// The pause before each of these probes.
const ABORT_PAUSE: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 1 });
/// The maximum size of these probes, in bytes. Some proxies abort large requests instead of reporting their limit.
const ABORT_PROBE_BYTES_MAX: usize = 64 << 10;

/// The rows of a rejected file that have yet to be stored. The last element is next.
#[derive(Debug, Default)]
pub(super) struct Parts(Vec<Rows>);

/// The result of an attempt to store one part.
#[derive(Debug)]
pub(super) enum Step {
    /// The part was stored, with the given number of rows.
    Stored(usize),
    /// The part was rejected and has been halved.
    Split,
    /// The storage rejects this row, although it accepts others. The caller must report the loss.
    Skipped(Rows),
}

impl Parts {
    /// Adds the halves of `rows`.
    pub(super) fn add(&mut self, mut rows: Rows) {
        let second = rows.split_half();
        self.0.extend([second, rows].into_iter().filter(|half| half.len() > 0));
    }

    /// Returns the rows of the next part.
    pub(super) fn peek(&self) -> Option<&Rows> {
        self.0.last()
    }

    pub(super) fn stream(&self) -> Option<Stream> {
        self.peek().map(Rows::stream)
    }

    /// Tries to store the next part under `name`. Returns `None` if there is none. A failure or cancellation keeps the part.
    pub(super) async fn step(&mut self, context: &Context, name: FileName) -> Result<Option<Step>, Error> {
        let Some(rows) = self.0.last() else { return Ok(None) };
        let (count, mut upload) = (rows.len(), Upload::encode(context, name, rows.clone()).await?);
        let result =
            if count == 1 { store_row(context, &mut upload).await? } else { upload.store(context).await };
        match result {
            Ok(Put::Created) => Ok(self.0.pop().map(|_| Step::Stored(count))),
            Ok(Put::Existed) => Err(Error::other(format!("another upload has created {}", upload.name))),
            Err(error) if error.is_rejected() && count > 1 => {
                if let Some(rows) = self.0.pop() {
                    self.add(rows);
                }
                Ok(Some(Step::Split))
            }
            // Nothing could report the loss of a gap.
            Err(error) if error.is_rejected() && upload.name.stream != Stream::Gaps => {
                context.options.metrics.failures.inc();
                tracing::warn!(%error, "skipping a record that the archive's storage rejects");
                Ok(self.0.pop().map(Step::Skipped))
            }
            Err(error) => Err(error),
        }
    }
}

/// Stores a file with one row. Returns a rejection as the inner error only if the row is its cause, because wrong credentials, an
/// exhausted quota or an outage must not cost any rows.
async fn store_row(context: &Context, upload: &mut Upload) -> Result<Result<Put, Error>, Error> {
    let mut probes = 0;
    loop {
        let result = upload.store(context).await;
        let bytes = match &result {
            Err(error) if error.is_aborted() && probes < ABORTS_MAX => {
                sleep(ABORT_PAUSE).await;
                upload.bytes.len().min(ABORT_PROBE_BYTES_MAX)
            }
            Err(error) if error.is_rejected() && !error.is_too_large() && probes == 0 => upload.bytes.len(),
            _ => return Ok(result),
        };
        context.store.rehearse(&upload.name, bytes).await?;
        probes += 1;
    }
}
