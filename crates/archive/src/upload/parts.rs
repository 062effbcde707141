//! Stores the rows of a rejected file in smaller files, and isolates the rows that the storage never accepts.

use super::Upload;
use crate::context::Context;
use crate::format::Rows;
use crate::layout::{FileName, Stream};
use crate::store::{Error, Put};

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

    pub(super) fn stream(&self) -> Option<Stream> {
        self.0.last().map(Rows::stream)
    }

    /// Tries to store the next part under `name`. Returns `None` if there is none. A failure or cancellation keeps the part.
    pub(super) async fn step(&mut self, context: &Context, name: FileName) -> Result<Option<Step>, Error> {
        let Some(rows) = self.0.last() else { return Ok(None) };
        let (count, mut upload) = (rows.len(), Upload::encode(context, name, rows.clone()).await?);
        let mut result = upload.store(context).await;
        let is_explicit = |error: &Error| error.is_rejected() && !error.is_aborted();
        if count == 1 && result.as_ref().is_err_and(|error| is_explicit(error) && !error.is_too_large()) {
            // Wrong credentials and an exhausted quota must not cost any rows.
            context.store.rehearse(&upload.name, upload.bytes.len()).await?;
            result = upload.store(context).await;
        }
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
            Err(error) if is_explicit(&error) && upload.name.stream != Stream::Gaps => {
                context.options.metrics.failures.inc();
                tracing::warn!(%error, "skipping a record that the archive's storage rejects");
                Ok(self.0.pop().map(Step::Skipped))
            }
            Err(error) => Err(error),
        }
    }
}
