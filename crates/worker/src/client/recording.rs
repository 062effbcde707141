//! A client for unit tests, which records its submissions.

use std::sync::Arc;

use client::Task;
use lifecycle::Mutex;
use proto::TaskId;
use proto::task::TaskSpec;
use proto::value::VALUE_BYTES_MAX;

use super::{Backend, Client};
use crate::error::Error;
use crate::kind::Kind;
use crate::payload::Payload;

/// A task that a [test client](Client::for_test) has recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Submission<K> {
    /// The ID in the task's handle.
    pub id: TaskId,
    /// The arguments, as a handler would receive them.
    pub request: K,
    /// The options, such as `spec.idempotency_key`, `spec.retries.max` and `spec.rules().delay_ms`.
    pub spec: TaskSpec,
    /// The W3C trace context that a handler would receive.
    pub traceparent: Option<String>,
}

impl Client {
    /// Creates a client that records its submissions instead of sending them, for a unit test. It needs no
    /// cluster, and clones share the [record](Self::submitted).
    ///
    /// Like a cluster, it rejects invalid options, and returns the existing task for a repeated idempotency
    /// key. No task runs, so unique keys have no effect, and the calls of its handles return an error.
    ///
    /// # Examples
    /// ```
    /// # use worker as taskd_worker;
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # struct Mail { user: u64 }
    /// # impl taskd_worker::Kind for Mail { const NAME: &str = "app.mail"; type Output = (); }
    /// use taskd_worker::Client;
    ///
    /// async fn sign_up(client: &Client, user: u64) -> anyhow::Result<()> {
    ///     client.enqueue(&Mail { user }).await?;
    ///     Ok(())
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// let client = Client::for_test();
    /// sign_up(&client, 7).await?;
    /// assert_eq!(client.submitted::<Mail>()?[0].request.user, 7);
    /// # Ok(())
    /// # }
    /// ```
    pub fn for_test() -> Self {
        Self { backend: Arc::new(Backend::Recording(Recording::default())), traceparent: None }
    }

    /// Returns the tasks of the kind `K` that a [test client](Self::for_test) has recorded, oldest first.
    ///
    /// # Errors
    /// This is not a test client, or a handler could not parse the arguments of a task as a `K`.
    pub fn submitted<K: Kind>(&self) -> Result<Vec<Submission<K>>, Error> {
        let Backend::Recording(recording) = &*self.backend else {
            return Err(Error::invalid("only a client from `Client::for_test` records its submissions"));
        };
        let tasks = recording.0.lock().clone();
        let submissions = tasks.into_iter().filter(|(_, spec)| spec.kind == K::NAME).map(|(id, spec)| {
            let payload = Payload::parse(&String::from_utf8_lossy(&spec.payload))?;
            Ok(Submission { id, request: payload.decode()?, spec, traceparent: payload.traceparent })
        });
        let invalid = |error| Error::invalid(format!("invalid arguments for {}: {error}", K::NAME));
        submissions.collect::<Result<_, serde_json::Error>>().map_err(invalid)
    }
}

/// The tasks of a test client.
#[derive(Debug, Default)]
pub(super) struct Recording(Mutex<Vec<(TaskId, TaskSpec)>>);

impl Recording {
    pub(super) fn submit(&self, task: Task) -> Result<TaskId, Error> {
        let id = task.id();
        let mut spec = TaskSpec::from(task);
        // A cluster checks the options with a reference in place of a large payload.
        let payload = std::mem::take(&mut spec.payload);
        spec.check().map_err(Error::invalid)?;
        if payload.len() as u64 > VALUE_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the arguments of {} exceed {VALUE_BYTES_MAX} bytes",
                spec.kind
            )));
        }
        let mut tasks = self.0.lock();
        if let Some(key) = &spec.idempotency_key
            && let Some((existing, _)) = tasks.iter().find(|(_, it)| it.idempotency_key.as_ref() == Some(key))
        {
            return Ok(*existing);
        }
        tasks.push((id, TaskSpec { payload, ..spec }));
        Ok(id)
    }
}
