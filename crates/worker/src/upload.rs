//! Uploads the results that do not fit into an end.

use std::sync::Arc;
use std::time::Duration;

use client::values::{self, Purpose, Transfers, Value};
use clock::{Backoff, Jitter};
use proto::value::Reference;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::context::Shared;
use crate::error::cause_of;

/// The time for which a request is repeated. After it, the other results get their turn.
const RETRY_FOR: Duration = Duration::from_secs(3);
/// The time after which an upload that keeps failing fails its task.
const GIVE_UP_AFTER: Duration = Duration::from_secs(3_600);
/// The delays between the uploads of a result.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// The number of concurrent uploads.
const UPLOADS_MAX: usize = 4;
/// The total size of the retained results up to which their attempts leave their slots to others, in bytes.
const RETAINED_BYTES_MAX: u64 = 256 << 20;

/// A result to upload.
#[derive(Debug)]
pub(crate) enum Content {
    Text(String),
    /// The result has been uploaded before.
    Value(Value),
}

impl Content {
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Text(text) => text.len() as u64,
            Self::Value(value) => value.bytes(),
        }
    }
}

/// The uploads of all attempts of a session. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Uploads {
    transfers: Transfers,
    turns: Arc<Semaphore>,
}

impl Uploads {
    pub(crate) fn new(transfers: Transfers) -> Self {
        Self { transfers, turns: Arc::new(Semaphore::new(UPLOADS_MAX)) }
    }

    /// Uploads the result of an attempt, and retries after temporary errors.
    ///
    /// # Errors
    /// Returns the message with which the task fails.
    pub(crate) async fn store(
        &self,
        shared: &Shared,
        content: Content,
    ) -> Result<(Reference, Value), String> {
        let value = match content {
            Content::Text(text) => Value::new(text.into_bytes())
                .await
                .map_err(|error| format!("cannot store the result: {error}"))?,
            Content::Value(value) => value,
        };
        let deadline = Instant::now() + GIVE_UP_AFTER;
        let mut backoff = BACKOFF.jittered(Jitter::random());
        let mut has_warned = false;
        loop {
            // The semaphore is never closed.
            let turn = self.turns.acquire().await;
            let error = match self.transfers.upload(&value, Purpose::Result(shared.attempt), RETRY_FOR).await
            {
                Ok(reference) => return Ok((reference, value)),
                Err(error) => error,
            };
            drop(turn);
            let cause = cause_of(&error);
            if !values::is_temporary(&error) || Instant::now() >= deadline {
                return Err(format!("cannot store the result ({} bytes): {cause}", value.bytes()));
            }
            if !has_warned {
                tracing::warn!(target: "taskd_worker", cause, "cannot store the result of {shared}; retrying");
                has_warned = true;
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

/// Returns the number of slots to add for the attempts that upload results of these sizes. `other_bytes` is
/// the size of the results that are retained for unacknowledged ends.
pub(crate) fn extra_slots(mut sizes: Vec<u64>, other_bytes: u64) -> u32 {
    sizes.sort_unstable();
    let mut retained = other_bytes;
    let mut slots = 0;
    for bytes in sizes {
        retained += bytes;
        slots += u32::from(retained <= RETAINED_BYTES_MAX);
    }
    slots
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extra_slots_end_at_the_bound_on_retained_bytes() {
        let mib = |count: u64| count << 20;
        for (sizes, other_bytes, slots) in [
            (vec![], 0, 0),
            (vec![mib(32); 8], 0, 8),
            (vec![mib(32); 20], 0, 8),
            (vec![mib(32), mib(1), mib(2)], mib(250), 2),
        ] {
            assert_eq!(extra_slots(sizes, other_bytes), slots);
        }
    }
}
