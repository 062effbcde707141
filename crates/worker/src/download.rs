//! Replaces the references in a start with their values.
//!
//! **Invariant:** while the storage fails, only one attempt tries it, and repeats no request. The others are
//! declined immediately, so that their slots remain available to small tasks.

use std::time::Duration;

use client::CallError;
use client::values::{self, Transfers};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use lifecycle::Mutex;
use proto::value::{self, Reference};
use tokio::sync::Semaphore;

use crate::error::cause_of;

/// The time for which a request is repeated. It allows for trying the other nodes.
const RETRY_FOR: Duration = Duration::from_secs(2);
/// The number of attempts that download concurrently.
const ATTEMPTS_MAX: usize = 4;
/// The number of values that one attempt downloads concurrently.
const VALUES_MAX: usize = 4;
/// The maximum total size of the large results that one handler receives, in bytes.
const INPUTS_BYTES_MAX: u64 = 1 << 30;

/// The reason why an attempt cannot have its values.
#[derive(Debug)]
pub(crate) enum DownloadError {
    /// A later attempt or another worker may succeed.
    Temporary(String),
    Permanent(String),
}

/// The downloads of all attempts of a session.
#[derive(Debug)]
pub(crate) struct Downloads {
    transfers: Transfers,
    attempts: Semaphore,
    /// The cause of the latest download's failure, if it was temporary.
    outage: Mutex<Option<String>>,
    /// Admits one attempt during an outage.
    probe: Semaphore,
}

impl Downloads {
    pub(crate) fn new(transfers: Transfers) -> Self {
        Self {
            transfers,
            attempts: Semaphore::new(ATTEMPTS_MAX),
            outage: Mutex::default(),
            probe: Semaphore::new(1),
        }
    }

    /// Replaces each text that is a reference with its value. `what` names the texts in errors.
    pub(crate) async fn resolve(&self, what: &str, texts: Vec<&mut String>) -> Result<(), DownloadError> {
        let (references, targets): (Vec<_>, Vec<_>) =
            texts.into_iter().filter_map(|text| Some((Reference::parse(&*text)?, text))).unzip();
        if references.is_empty() {
            return Ok(());
        }
        let message = |cause: &str| format!("cannot download {what}: {cause}");
        let bytes: u64 = references.iter().map(|reference| reference.bytes).sum();
        if bytes > INPUTS_BYTES_MAX {
            let cause = format!("the total size is too large ({bytes} bytes, maximum {INPUTS_BYTES_MAX})");
            return Err(DownloadError::Permanent(message(&cause)));
        }
        // The semaphores are never closed.
        let _turn = self.attempts.acquire().await;
        let outage = self.outage.lock().clone();
        let retry_for = if outage.is_some() { Duration::ZERO } else { RETRY_FOR };
        let probe = outage.map(|cause| self.probe.try_acquire().map_err(|_| message(&cause)));
        let _probe = probe.transpose().map_err(DownloadError::Temporary)?;

        let downloads = stream::iter(references).map(|reference| self.download(reference, retry_for).boxed());
        let result: Result<Vec<String>, _> = downloads.buffered(VALUES_MAX).try_collect().await;
        let temporary = result.as_ref().err().filter(|error| !values::is_lost(error));
        *self.outage.lock() = temporary.map(cause_of);
        match result {
            Ok(values) => {
                targets.into_iter().zip(values).for_each(|(target, value)| *target = value);
                Ok(())
            }
            Err(error) if values::is_lost(&error) => {
                Err(DownloadError::Permanent(message(&cause_of(&error))))
            }
            Err(error) => Err(DownloadError::Temporary(message(&cause_of(&error)))),
        }
    }

    async fn download(&self, reference: Reference, retry_for: Duration) -> Result<String, CallError> {
        let content = self.transfers.download(&reference, retry_for).await?;
        Ok(String::from_utf8(content).map_err(|_| value::lost("is not UTF-8"))?)
    }
}
