//! The typed client, and the handles of its tasks.

mod batch;
mod recording;
mod trace;

use std::fmt;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;

use client::values::Transfers;
use client::{Addresses, Task, connection_file};
use proto::TaskId;
use proto::task::{TaskSpec, TaskState, TaskView};
use proto::value::Reference;
use proto::worker::Unavailable;
use serde::de::DeserializeOwned;

pub use self::batch::BatchError;
use self::recording::Recording;
pub use self::recording::Submission;
use crate::error::{Error, ErrorKind, FailedTask};
use crate::kind::Kind;
use crate::payload;
use crate::polls::SILENCE_MAX;
use crate::stream::StreamReader;
use crate::waits::Waits;

/// The environment variable with the path of a connection file.
const CONNECTION_FILE: &str = "TASKD_CONNECTION_FILE";

/// Submits tasks through any node of a cluster. It connects on first use, and fails over to the other nodes.
/// Clones share their connections.
#[derive(Clone, Debug)]
pub struct Client {
    backend: Arc<Backend>,
    traceparent: Option<trace::Source>,
}

#[derive(Debug)]
enum Backend {
    Cluster(Cluster),
    Recording(Recording),
}

#[derive(Debug)]
struct Cluster {
    rpc: client::Client,
    waits: Waits,
}

impl Client {
    /// Creates a client for the nodes in `TASKD_ADDR`, like [`new`](Self::new). Without that variable, uses
    /// the [connection file](Self::from_connection_file) in `TASKD_CONNECTION_FILE`, whose entries
    /// `TASKD_URL`, `TASKD_BEARER` and `TASKD_CA_FILE` override. Without either, uses the local node.
    ///
    /// # Errors
    /// `TASKD_ADDR` or the connection file is invalid, or the certificate cannot be loaded.
    pub async fn from_env() -> Result<Self, Error> {
        let variable = |name| std::env::var_os(name).filter(|text| !text.is_empty());
        let addresses = match (variable("TASKD_ADDR"), variable(CONNECTION_FILE)) {
            (Some(text), _) => text
                .to_string_lossy()
                .parse()
                .map_err(|error| Error::invalid(format!("invalid TASKD_ADDR: {error}")))?,
            (None, Some(path)) => {
                return Self::over_file(CONNECTION_FILE, path.as_ref(), &|name| std::env::var(name).ok());
            }
            (None, None) => Addresses::of_this_machine().await,
        };
        client::certificate::client(addresses).map(Self::over).map_err(Error::invalid)
    }

    /// Creates a client for a comma-separated list of nodes, each `HOST:PORT` or `unix:PATH`.
    ///
    /// If there is a certificate in `TASKD_CERT` or `~/.config/taskd/client.pem`, connections to other
    /// machines require TLS, as they do for the `taskd` command.
    ///
    /// # Errors
    /// An address is invalid, or the certificate cannot be loaded.
    pub fn new(addresses: &str) -> Result<Self, Error> {
        let addresses = addresses.parse().map_err(Error::invalid)?;
        client::certificate::client(addresses).map(Self::over).map_err(Error::invalid)
    }

    /// Creates a client that requires TLS for all TCP connections, including those to this machine. `bundle`
    /// is a PEM file with the private key, the certificate and the CA. It is read again for each connection.
    ///
    /// # Errors
    /// An address is invalid, or the bundle cannot be loaded.
    pub fn with_certificate(addresses: &str, bundle: impl AsRef<Path>) -> Result<Self, Error> {
        let addresses = addresses.parse().map_err(Error::invalid)?;
        client::Client::with_certificate(addresses, bundle).map(Self::over).map_err(Error::invalid)
    }

    /// Creates a client from the file that `taskd token new --connection-file` writes. It connects to the
    /// nodes' HTTP ports, and authenticates with the file's token.
    ///
    /// # Errors
    /// The file cannot be read or is invalid.
    pub fn from_connection_file(path: impl AsRef<Path>) -> Result<Self, Error> {
        Self::over_file("the connection file", path.as_ref(), &|_| None)
    }

    /// Submits a task, and returns once it is stored durably. Without a leader, the request is repeated with
    /// the same task ID for 30 seconds, or for [`Task::submit_within`]. Arguments above 256 KiB are uploaded
    /// first, and can have up to 32 MiB.
    ///
    /// # Errors
    /// The task was not queued, unless the kind of the error is [`ErrorKind::Unconfirmed`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the task may have been queued.
    pub async fn enqueue<K: Kind>(&self, request: &K) -> Result<Handle<K>, Error> {
        self.enqueue_with(request, |task| task).await
    }

    /// Like [`enqueue`](Self::enqueue), but applies `options` after those of the kind.
    ///
    /// # Errors
    /// See [`enqueue`](Self::enqueue).
    ///
    /// # Examples
    /// ```
    /// # use worker as taskd_worker;
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # struct Mail { user: u64 }
    /// # impl taskd_worker::Kind for Mail { const NAME: &str = "app.mail"; type Output = (); }
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// # let client = taskd_worker::Client::for_test();
    /// let day = Duration::from_secs(86_400);
    /// client.enqueue_with(&Mail { user: 7 }, |task| task.delay(day).idempotency_key("welcome/7")).await?;
    /// # assert_eq!(client.submitted::<Mail>()?[0].spec.idempotency_key.as_deref(), Some("welcome/7"));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn enqueue_with<K: Kind>(
        &self,
        request: &K,
        options: impl FnOnce(Task) -> Task,
    ) -> Result<Handle<K>, Error> {
        let task = options(self.task_of(request)?);
        let id = match &*self.backend {
            Backend::Cluster(cluster) => cluster.rpc.submit(task).await.map_err(Error::of_submission)?.id(),
            Backend::Recording(recording) => recording.submit(task)?,
        };
        Ok(self.task(id))
    }

    /// Returns the handle of an existing task, without checking its existence or its kind.
    pub fn task<K: Kind>(&self, id: TaskId) -> Handle<K> {
        Handle { client: self.clone(), id, kind: PhantomData }
    }

    pub(crate) fn rpc(&self) -> Result<&client::Client, Error> {
        Ok(&self.cluster()?.rpc)
    }

    pub(crate) fn waits(&self) -> Result<&Waits, Error> {
        Ok(&self.cluster()?.waits)
    }

    fn cluster(&self) -> Result<&Cluster, Error> {
        match &*self.backend {
            Backend::Cluster(cluster) => Ok(cluster),
            Backend::Recording(_) => {
                Err(Error::invalid("a client from `Client::for_test` only records submissions"))
            }
        }
    }

    fn task_of<K: Kind>(&self, request: &K) -> Result<Task, Error> {
        let invalid =
            |error| Error::invalid(format!("cannot serialize the arguments of {}: {error}", K::NAME));
        let payload = payload::encode(request, self.current_traceparent()).map_err(invalid)?;
        Ok(request.options(Task::from(TaskSpec::new(K::NAME, payload.into_bytes())).worker(true)))
    }

    /// Submits tasks, and returns a result for each.
    async fn submit<K: Kind>(&self, tasks: Vec<Task>) -> Vec<Result<Handle<K>, Error>> {
        let count = tasks.len();
        let ids: Vec<_> = match &*self.backend {
            Backend::Cluster(cluster) => match cluster.rpc.submit_batch(tasks).await {
                Ok(results) => {
                    results.into_iter().map(|it| Ok(it.map_err(Error::of_submission)?.id())).collect()
                }
                Err(error) => vec![Err(Error::of_submission(error)); count],
            },
            Backend::Recording(recording) => tasks.into_iter().map(|task| recording.submit(task)).collect(),
        };
        ids.into_iter().map(|id| Ok(self.task(id?))).collect()
    }

    fn over(rpc: client::Client) -> Self {
        let cluster = Cluster { waits: Waits::new(&rpc), rpc };
        Self { backend: Arc::new(Backend::Cluster(cluster)), traceparent: None }
    }

    fn over_file(
        source: &str,
        path: &Path,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, Error> {
        let invalid = |error| Error::invalid(format!("cannot use {source} ({}): {error}", path.display()));
        connection_file::client(path, variable).map(Self::over).map_err(invalid)
    }
}

/// A submitted task of the kind `K`. Dropping the handle does not affect the task.
pub struct Handle<K> {
    client: Client,
    id: TaskId,
    kind: PhantomData<fn() -> K>,
}

impl<K: Kind> Handle<K> {
    /// Returns the ID of the task.
    pub fn id(&self) -> TaskId {
        self.id
    }

    /// Waits until the task has finished, including its retries, and returns its result. The wait continues
    /// across leader changes, and while no worker runs the kind. Limit it with `tokio::time::timeout`.
    ///
    /// # Errors
    /// The task has [failed](Error::failed_task), its result is unavailable or is not a `K::Output`, or no
    /// leader has responded for two minutes. The download of a large result is retried for as long.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn result(&self) -> Result<K::Output, Error> {
        let id = self.id;
        let task = self.client.waits()?.finished(id).await?;
        match task.unavailable {
            _ if task.state != TaskState::Succeeded => Err(Error::of_task(FailedTask::new(task))),
            Some(Unavailable::Forbidden) => Err(Error::new(
                ErrorKind::Forbidden,
                format!("the result of task {id} belongs to another owner"),
            )),
            Some(Unavailable::Expired) => Err(Error::new(
                ErrorKind::NotFound,
                format!("task {id} succeeded, but its result is not stored"),
            )),
            Some(Unavailable::TooLarge) => Err(Error::new(
                ErrorKind::Conflict,
                format!(
                    "task {id} succeeded, but this node cannot return its large result: upgrade the node"
                ),
            )),
            None => match task.result.as_ref().and_then(Reference::parse) {
                Some(reference) => Box::pin(self.download(reference)).await,
                None => parse(id, task.result.as_deref().unwrap_or("null").as_bytes()),
            },
        }
    }

    /// Returns a reader of the text that the task [writes](crate::Context::write), in all of its attempts.
    /// It starts after the event whose [cursor](crate::StreamEvent::cursor) is `after`, or at the beginning.
    pub fn stream(&self, after: Option<&str>) -> StreamReader {
        StreamReader::new(self.client.clone(), self.id, after)
    }

    async fn download(&self, reference: Reference) -> Result<K::Output, Error> {
        let id = self.id;
        let downloaded = Transfers::over(self.client.rpc()?).download(&reference, SILENCE_MAX).await;
        let json = downloaded.map_err(|error| Error::of_download(id, error))?;
        // This thread may be the one that renews a worker's lease.
        let parsed = executor::on_thread((), move || parse(id, &json)).await;
        parsed.unwrap_or_else(|panic| {
            let cause = executor::panic_message(&*panic);
            Err(Error::invalid(format!("task {id} succeeded, but its result cannot be parsed: {cause}")))
        })
    }

    /// Returns the current state of the task, with its progress and attempts. The view has a reference in
    /// place of a large payload or result; [`result`](Self::result) returns the value.
    ///
    /// # Errors
    /// The task does not exist, or no leader has responded.
    pub async fn status(&self) -> Result<TaskView, Error> {
        self.client.rpc()?.task(self.id).status().await.map_err(Error::of_call)
    }

    /// Requests the cancellation of the task. It becomes `Cancelled` once its handler has stopped.
    ///
    /// # Errors
    /// The task has already finished ([`ErrorKind::Conflict`]), or no leader has responded.
    pub async fn cancel(&self) -> Result<(), Error> {
        self.client.rpc()?.task(self.id).cancel().await.map(drop).map_err(Error::of_call)
    }
}

fn parse<T: DeserializeOwned>(id: TaskId, json: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(json).map_err(|error| {
        Error::invalid(format!("task {id} succeeded, but its result has another type: {error}"))
    })
}

impl<K> Clone for Handle<K> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), id: self.id, kind: PhantomData }
    }
}

impl<K> fmt::Debug for Handle<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handle").field(&self.id).finish()
    }
}
