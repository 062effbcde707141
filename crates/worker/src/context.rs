//! The context that a handler receives.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use clock::{Instant, ManualClock, SharedClock};
use executor::Scope;
use lifecycle::Mutex;
use proto::progress::{CHECKPOINT_BYTES_MAX, CheckpointTooLarge, Progress};
use proto::schedule::NominalTime;
use proto::{AttemptId, TaskId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::children::{Children, Spawned};
use crate::error::FailedTask;
use crate::failure::Failure;
use crate::output::Output;

tokio::task_local! {
    /// The trace context of the current attempt, which its submissions inherit.
    pub(crate) static TRACEPARENT: Option<String>;
    /// The attempt whose log receives the records of the current code.
    pub(crate) static ATTEMPT: Arc<Shared>;
}

/// Gives a handler access to its attempt's identity, cancellation, progress, checkpoints and output. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct Context {
    pub(crate) shared: Arc<Shared>,
    pub(crate) details: Arc<Details>,
    pub(crate) scope: Scope,
    pub(crate) children: Arc<Children>,
}

/// The state that a handler shares with the worker's loop.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) attempt: AttemptId,
    pub(crate) kind: String,
    pub(crate) clock: SharedClock,
    pub(crate) expiry: Mutex<Instant>,
    pub(crate) reports: Mutex<Reports>,
    pub(crate) output: Output,
    /// Set once the attempt has all of its values.
    pub(crate) started: OnceLock<Started>,
}

/// The start of an attempt's handler.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Started {
    pub(crate) at: Instant,
    /// The time in Unix milliseconds.
    pub(crate) wall_ms: u64,
}

impl Shared {
    /// Starts the attempt's timeouts. Later calls have no effect.
    pub(crate) fn start(&self) {
        self.started.get_or_init(|| Started { at: self.clock.now(), wall_ms: self.clock.wall().0 });
    }
}

/// The latest reports of an attempt.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    pub(crate) progress: Progress,
    pub(crate) checkpoint: Option<String>,
    /// The number of reports so far, including repeated ones.
    pub(crate) count: u64,
}

/// The values that only the handler reads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Details {
    pub(crate) token: String,
    pub(crate) retries_left: u32,
    pub(crate) checkpoint: Option<String>,
    pub(crate) traceparent: Option<String>,
    pub(crate) headers: BTreeMap<String, Box<RawValue>>,
    pub(crate) failed_task: Option<FailedTask>,
    pub(crate) nominal: Option<Box<NominalTime>>,
}

impl executor::Lease for Shared {
    fn expiry(&self, _: Instant) -> Instant {
        *self.expiry.lock()
    }
}

impl fmt::Display for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "attempt {} ({})", self.attempt, self.kind)
    }
}

impl Context {
    /// Returns the ID of the task. It is the same in all attempts, so it can serve as an idempotency key.
    pub fn task(&self) -> TaskId {
        self.shared.attempt.task
    }

    /// Returns the number of the attempt. Numbers start at 1, and can have gaps.
    pub fn attempt(&self) -> u32 {
        self.shared.attempt.number
    }

    /// Returns the number of retries that remain if this attempt fails.
    pub fn retries_left(&self) -> u32 {
        self.details.retries_left
    }

    /// Returns the fencing token, in the form `CLUSTER:EPOCH:TASK.ATTEMPT`.
    pub fn token(&self) -> &str {
        &self.details.token
    }

    /// Returns the epoch of the leader that has started the attempt. It increases with every new leader, so
    /// `(epoch, attempt)` orders the attempts of a task.
    pub fn epoch(&self) -> u64 {
        self.token().split(':').nth(1).and_then(|epoch| epoch.parse().ok()).unwrap_or_default()
    }

    /// Returns the W3C trace context of the submitter. The tasks that the handler submits inherit it.
    pub fn traceparent(&self) -> Option<&str> {
        self.details.traceparent.as_deref()
    }

    /// Returns a header that a Python or TypeScript client has set.
    ///
    /// # Errors
    /// The value is not a `T`.
    pub fn header<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Failure> {
        let value = self.details.headers.get(name).map(|json| serde_json::from_str(json.get()));
        value.transpose().map_err(|error| Failure::retryable(format!("invalid header {name:?}: {error}")))
    }

    /// Returns the local date and time that the task is for, if it belongs to a schedule or to a job's run.
    pub fn nominal_time(&self) -> Option<&NominalTime> {
        self.details.nominal.as_deref()
    }

    /// Returns the failed task, if this task is its [callback](client::Task::on_failure_kind). A callback
    /// receives the arguments of that task.
    pub fn failed_task(&self) -> Option<&FailedTask> {
        self.details.failed_task.as_ref()
    }

    /// Waits until the attempt must stop, because of a cancellation, a timeout, a shutdown or an expiring
    /// lease. The handler's result is then ignored, and its future is dropped after a grace period.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn cancelled(&self) {
        self.scope.cancelled.cancelled().await;
    }

    /// Returns true if the attempt must stop, or if the handler has returned.
    pub fn is_cancelled(&self) -> bool {
        // After a suspend, a thread can resume before the worker has cancelled it.
        if self.lease_left().is_zero() {
            self.scope.cancelled.cancel();
        }
        self.scope.cancelled.is_cancelled()
    }

    /// Like [`is_cancelled`](Self::is_cancelled), for use with `?`. Call it in loops that do not await.
    ///
    /// # Errors
    /// The attempt must stop.
    pub fn check(&self) -> Result<(), Failure> {
        if self.is_cancelled() { Err(Failure::retryable("the attempt was interrupted")) } else { Ok(()) }
    }

    /// Returns a token that is cancelled when the attempt must stop. Cancelling it does not affect the task.
    pub fn cancellation(&self) -> CancellationToken {
        self.scope.cancelled.child_token()
    }

    /// Returns the time after which the task may run elsewhere, unless the cluster renews the lease.
    pub fn lease_left(&self) -> Duration {
        self.shared.expiry.lock().since(self.shared.clock.now())
    }

    /// Reports a percentage and a line of up to 256 bytes. Up to four reports a second are sent.
    pub fn progress(&self, percent: impl Into<Option<u8>>, message: impl AsRef<str>) {
        let progress = Progress::new(percent.into(), Some(message.as_ref()));
        let mut reports = self.shared.reports.lock();
        reports.progress = progress;
        reports.count += 1;
    }

    /// Saves the state from which a later attempt resumes. The latest checkpoint is stored when the attempt
    /// ends. After a crash, the next attempt can receive one that is about 6 seconds older.
    ///
    /// # Errors
    /// The value has no JSON form, or that exceeds 4 KiB.
    ///
    /// # Examples
    /// ```
    /// # use worker as taskd_worker;
    /// use taskd_worker::{Context, Failure};
    ///
    /// fn export(context: &Context, pages: u32) -> Result<(), Failure> {
    ///     for page in context.last_checkpoint()?.unwrap_or(0)..pages {
    ///         context.check()?;
    ///         context.write(&format!("page {page}\n"));
    ///         context.checkpoint(&(page + 1))?;
    ///     }
    ///     Ok(())
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// let context = Context::for_test().with_checkpoint(&2);
    /// export(&context, 3)?;
    /// assert_eq!(context.written(), "page 2\n");
    /// # Ok(())
    /// # }
    /// ```
    pub fn checkpoint<T: Serialize + ?Sized>(&self, checkpoint: &T) -> Result<(), Failure> {
        let json = serde_json::to_string(checkpoint)
            .map_err(|error| Failure::retryable(format!("cannot serialize the checkpoint: {error}")))?;
        if json.len() > CHECKPOINT_BYTES_MAX {
            return Err(Failure::retryable(CheckpointTooLarge { bytes: json.len() }));
        }
        let mut reports = self.shared.reports.lock();
        reports.checkpoint = Some(json);
        reports.count += 1;
        Ok(())
    }

    /// Returns the latest checkpoint of this attempt or an earlier one.
    ///
    /// # Errors
    /// The checkpoint is not a `T`, for example because another version of the handler has saved it.
    pub fn last_checkpoint<T: DeserializeOwned>(&self) -> Result<Option<T>, Failure> {
        let saved = self.shared.reports.lock().checkpoint.clone();
        let json = saved.as_ref().or(self.details.checkpoint.as_ref()).filter(|json| !json.is_empty());
        let checkpoint = json.map(|json| serde_json::from_str(json)).transpose();
        checkpoint.map_err(|error| Failure::retryable(format!("cannot read the checkpoint: {error}")))
    }

    /// Appends text to the attempt's stream, which clients follow with [`stream`](crate::Handle::stream).
    ///
    /// The call never waits for the cluster. The last 1 MiB is retained, and readers receive a gap in place
    /// of older text that they have missed. Text is ignored once the attempt has ended.
    pub fn write(&self, text: &str) {
        self.shared.output.write(text);
    }

    /// Appends a line to the attempt's log, from any thread. The records of a logger get there through
    /// [`log_writer`](crate::log_writer).
    pub fn log(&self, line: impl fmt::Display) {
        self.shared.output.log(format!("{line}\n").as_bytes());
    }

    /// Makes [`log_writer`](crate::log_writer) attribute the records of `future` to this attempt. A future
    /// from [`spawn`](Self::spawn) does not need this.
    pub fn capture_logs<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        ATTEMPT.scope(Arc::clone(&self.shared), future)
    }

    /// Runs `work` on a thread, and returns its result or resumes its panic. Unlike with Tokio's
    /// `spawn_blocking`, the attempt and its locks last until `work` has returned.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop `work`, which should therefore call [`check`](Self::check).
    ///
    /// # Examples
    /// ```
    /// # use worker as taskd_worker;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// # let context = taskd_worker::Context::for_test();
    /// let attempt = context.clone();
    /// let sum = context.blocking(move || (1..=100).try_fold(0, |sum, n| attempt.check().map(|()| sum + n)));
    /// assert_eq!(sum.await?, 5050);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let shared = Arc::clone(&self.shared);
        self.scope.blocking(move || ATTEMPT.sync_scope(shared, work)).await
    }

    /// Runs `future` concurrently, with the attempt's span, log and trace context. Unlike with
    /// `tokio::spawn`, it is dropped when the handler returns or is dropped, and the attempt and its locks
    /// last until then.
    ///
    /// # Examples
    /// ```
    /// # use worker as taskd_worker;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// # let context = taskd_worker::Context::for_test();
    /// let first = context.spawn(async { 2 });
    /// let second = context.spawn(async { 3 });
    /// assert_eq!(first.await? + second.await?, 5);
    /// # Ok(())
    /// # }
    /// ```
    pub fn spawn<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> Spawned<T> {
        let future = TRACEPARENT.scope(self.details.traceparent.clone(), self.capture_logs(future));
        self.children.spawn(&self.scope, Box::pin(future.in_current_span()))
    }

    /// Returns a command whose processes, including their descendants, end with the attempt. Its standard
    /// input is `/dev/null` by default. For blocking code, convert it with [`Command::into_std`].
    ///
    /// The processes share a process group. It receives SIGTERM when the attempt is cancelled, and SIGKILL
    /// when the handler returns, when its grace period is over, or when the worker's process ends in any way.
    /// The same applies to a descendant that leaves the group, as a daemon does. It is recognized by the
    /// variable `TASKD_PROCESS_GROUP` or by its value of `RLIMIT_LOCKS`, and escapes only if it replaces both.
    /// The attempt and its locks last until all of these processes are gone. A process that another service
    /// starts on request, such as a systemd unit or a container, is not a descendant and keeps running.
    ///
    /// # Errors
    /// The attempt has ended, or `/bin/sh` cannot be started. That shell kills the group if the worker dies.
    ///
    /// # Examples
    /// ```
    /// # use worker as taskd_worker;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// # let context = taskd_worker::Context::for_test();
    /// let output = context.command("echo")?.arg("converted").output().await?;
    /// anyhow::ensure!(output.status.success(), "echo has failed: {}", output.status);
    /// assert_eq!(output.stdout, b"converted\n");
    /// # Ok(())
    /// # }
    /// ```
    pub fn command(&self, program: impl AsRef<OsStr>) -> io::Result<Command> {
        self.children.command(&self.scope, program.as_ref())
    }

    /// Returns the context of a new task's first attempt, for calling a handler without a cluster. Its
    /// subprocesses and spawned futures are stopped when its last clone is dropped.
    pub fn for_test() -> Self {
        let attempt = AttemptId { task: client::draw_id(), number: 1 };
        let shared = Shared {
            attempt,
            kind: "test".to_owned(),
            clock: Arc::new(ManualClock::default()),
            expiry: Mutex::new(Instant::default() + Duration::from_secs(30)),
            reports: Mutex::default(),
            output: Output::new(attempt, Arc::default()),
            started: OnceLock::new(),
        };
        let details = Details { token: format!("{:032x}:1:{attempt}", 0), ..Details::default() };
        let scope = Scope::default();
        let children = Arc::new(Children::for_test(&scope));
        Self { shared: Arc::new(shared), details: Arc::new(details), scope, children }
    }

    /// Returns the last 1 MiB of the text that the handler has [written](Self::write), for a test.
    pub fn written(&self) -> String {
        self.shared.output.written()
    }

    /// Sets the checkpoint of an earlier attempt, for a test.
    ///
    /// # Panics
    /// Panics if the value has no JSON form.
    #[must_use]
    pub fn with_checkpoint<T: Serialize + ?Sized>(mut self, checkpoint: &T) -> Self {
        let json = serde_json::to_string(checkpoint).expect("a checkpoint must have a JSON form");
        Arc::make_mut(&mut self.details).checkpoint = Some(json);
        self
    }

    /// Sets the number of remaining retries, for a test. The default is 0.
    #[must_use]
    pub fn with_retries_left(mut self, retries: u32) -> Self {
        Arc::make_mut(&mut self.details).retries_left = retries;
        self
    }

    /// Sets the nominal time, for a test. The default is none.
    #[must_use]
    pub fn with_nominal_time(mut self, nominal: NominalTime) -> Self {
        Arc::make_mut(&mut self.details).nominal = Some(Box::new(nominal));
        self
    }

    /// Sets the token with which a test stops the attempt.
    ///
    /// # Examples
    /// ```
    /// # mod taskd_worker { pub use {tokio_util::sync::CancellationToken, worker::*}; }
    /// use taskd_worker::{CancellationToken, Context};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// let token = CancellationToken::new();
    /// let context = Context::for_test().with_cancellation(token.clone());
    /// token.cancel();
    /// assert!(context.check().is_err());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_cancellation(mut self, token: CancellationToken) -> Self {
        self.scope.cancelled = token;
        self
    }
}
