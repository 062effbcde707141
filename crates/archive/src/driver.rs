//! The threads of the archive and of large values. Their runtimes own all tasks, connections and blocking
//! work.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, join, join_all};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cleaner::Cleaner;
use crate::context::Context;
use crate::handle::{Call, Handle};
use crate::health::Activity;
use crate::options::{Options, OutputSource};
use crate::upload::{AuditUploader, OutputUploader, tasks};
use crate::values::{self, Values};
use crate::{disk_use, manifest};

/// The maximum number of calls that run at a time.
const CALLS_MAX: usize = 16;
/// The maximum number of queued calls. Further callers wait until their deadlines.
const QUEUED_CALLS_MAX: usize = 64;
/// The maximum number of each runtime's threads for file operations, name resolution and SQLite.
const BLOCKING_THREADS_MAX: usize = 32;
/// The maximum interval between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The running threads. Dropping it stops their work without waiting.
#[derive(Debug)]
pub(crate) struct Driver {
    archive: Thread,
    values: Thread,
}

/// A thread with its own runtime.
#[derive(Debug)]
struct Thread {
    /// Receives the time by which the thread must have exited.
    stop: oneshot::Sender<Instant>,
    ended: oneshot::Receiver<()>,
    thread: Option<JoinHandle<()>>,
}

/// The work of a [`Thread`]. It receives the request to stop, and returns the deadline in that request.
type Work = Box<dyn FnOnce(oneshot::Receiver<Instant>) -> LocalBoxFuture<'static, Option<Instant>> + Send>;

impl Driver {
    /// Starts the threads. If that fails, the handle's status reports it.
    pub(crate) fn start(options: Options) -> (Self, Handle) {
        let context = Arc::new(Context::new(options));
        let (calls, queue) = mpsc::channel(QUEUED_CALLS_MAX);
        let (values, service) = Values::new(Arc::clone(&context));
        let shared = Arc::clone(&context);
        let archiving: Work = Box::new(|stop| Box::pin(async move { work(&shared, queue, stop).await }));
        let transfers: Work = Box::new(|stop| Box::pin(transfer(service, stop)));
        let driver = Self {
            archive: Thread::start("archive", &context, archiving),
            values: Thread::start("values", &context, transfers),
        };
        (driver, Handle::new(context, calls, values))
    }

    /// Lets the archive upload the pending data, and returns after at most `within`.
    pub(crate) async fn stop(self, within: Duration) {
        let within = within.min(Duration::from_secs(3_600));
        tokio::join!(self.archive.stop(within), self.values.stop(within));
    }
}

impl Thread {
    fn start(name: &'static str, context: &Arc<Context>, work: Work) -> Self {
        let (stop, stopping) = oneshot::channel();
        let (ending, ended) = oneshot::channel();
        let subscriber = tracing::dispatcher::get_default(Clone::clone);
        let span = tracing::Span::current();
        let shared = Arc::clone(context);
        let spawned = thread::Builder::new().name(name.to_owned()).spawn(move || {
            let _logging = (tracing::dispatcher::set_default(&subscriber), span.entered());
            if let Err(error) = run(name, work(stopping)) {
                shared.health.failed(Activity::Thread, &format!("cannot create a runtime: {error}"));
            }
            drop(shared);
            let _ = ending.send(());
        });
        if let Err(error) = &spawned {
            context.health.failed(Activity::Thread, &format!("cannot create a thread: {error}"));
        }
        Self { stop, ended, thread: spawned.ok() }
    }

    async fn stop(self, within: Duration) {
        // The remaining tenth of the time lets the thread exit before this function times out.
        let _ = self.stop.send(Instant::now() + within.mul_f32(0.9));
        if timeout(within, self.ended).await.is_err() {
            tracing::warn!("the archive did not stop in time");
        } else if self.thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the archive's thread panicked");
        }
    }
}

fn run(name: &str, work: LocalBoxFuture<'static, Option<Instant>>) -> io::Result<()> {
    let runtime = Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_name(format!("{name}-io"))
        .build()?;
    let deadline = runtime.block_on(work);
    // A thread that hangs in a file system is abandoned.
    runtime
        .shutdown_timeout(deadline.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now())));
    Ok(())
}

/// Serves large values until the archive is stopped or dropped. Returns the deadline of a stop.
async fn transfer(service: values::Service, stop: oneshot::Receiver<Instant>) -> Option<Instant> {
    tokio::select! {
        biased;
        deadline = stop => deadline.ok(),
        () = service.run() => None,
    }
}

/// Runs all loops until the archive is stopped or dropped. Returns the deadline of a stop.
async fn work(
    context: &Context,
    calls: mpsc::Receiver<Call>,
    stop: oneshot::Receiver<Instant>,
) -> Option<Instant> {
    let mut output = OutputUploader::new(OutputSource::Runner);
    let mut logs = OutputUploader::new(OutputSource::Workers);
    let mut audit = AuditUploader::default();
    let mut cleaner = Cleaner::default();
    let loops = [
        tasks::poll(context).boxed_local(),
        manifest::follow(context).boxed_local(),
        tasks::run(context).boxed_local(),
        output.run(context).boxed_local(),
        logs.run(context).boxed_local(),
        audit.run(context).boxed_local(),
        cleaner.run(context).boxed_local(),
        disk_use::follow(context).boxed_local(),
        context.index.follow().boxed_local(),
        serve(&context.options, calls).boxed_local(),
    ];
    let deadline = tokio::select! {
        biased;
        deadline = stop => deadline.ok()?,
        _ = join_all(loops) => return None,
    };
    context.options.failpoints.hold("archive.stop").await;
    if let Some(cluster) = context.cluster() {
        let left = deadline.saturating_duration_since(Instant::now());
        let durable = timeout(left, join(output.drain(context, cluster), audit.drain(context, cluster)));
        let (durable, logs) = Box::pin(join(durable, timeout(left, logs.drain(context, cluster)))).await;
        if !matches!(logs, Ok(Ok(()))) {
            tracing::warn!("cannot archive the last logs of handlers before the node stops");
        }
        match durable {
            Ok((Ok(()), Ok(()))) => {}
            Ok((Err(error), _) | (_, Err(error))) => {
                tracing::warn!(%error, "output or audit entries remain to be archived after the next start");
            }
            Err(_) => tracing::warn!("output or audit entries remain to be archived after the next start"),
        }
    }
    Some(deadline)
}

/// Runs the calls of the handles. All loops share the thread, so the heartbeat stops if any of them blocks it.
async fn serve(options: &Options, mut calls: mpsc::Receiver<Call>) {
    let mut running = JoinSet::new();
    loop {
        options.failpoints.hold("archive.run").await;
        options.heartbeat.step();
        tokio::select! {
            Some(call) = calls.recv(), if running.len() < CALLS_MAX => drop(running.spawn(call)),
            Some(_) = running.join_next() => {}
            () = sleep(clock::until_tick(options.clock.now(), HEARTBEAT_INTERVAL)) => {}
        }
    }
}
