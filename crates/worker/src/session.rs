//! The owner of a worker's loop.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use client::values::Transfers;
use clock::SharedClock;
use executor::Executor;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::driver::{Driver, Link, Mode, Options, Report};
use crate::error::Error;
use crate::output::{Outbox, OutputLink, Sender};

/// The longest time for which a worker that has left the cluster sends the rest of its output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The paths on which a worker reaches the cluster. None of them can delay another.
pub struct Links {
    /// Sends syncs.
    pub sync: Link,
    /// Sends logs and streams.
    pub output: OutputLink,
    /// Transfers large values.
    pub transfers: Transfers,
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Links")
    }
}

/// The time limits of the consecutive stages of a shutdown.
#[derive(Clone, Copy, Debug)]
pub struct Shutdown {
    /// The time for running attempts to finish.
    pub finish: Duration,
    /// The time between cancelling the remaining handlers and dropping their futures.
    pub grace: Duration,
    /// The time for reporting the last ends.
    pub report: Duration,
}

/// A running worker. Dropping it aborts the handlers, whose tasks then wait for the lease to expire.
#[derive(Debug)]
pub struct Session {
    mode: watch::Sender<Mode>,
    report: watch::Receiver<Report>,
    task: JoinSet<()>,
    clock: SharedClock,
}

impl Session {
    /// Starts a worker, whether or not the cluster has a leader.
    pub fn start(options: Options, executor: Executor, links: Links) -> Self {
        let clock = Arc::clone(&options.clock);
        let (driver, sender) = assemble(options, executor, links);
        Self::spawn(driver, sender, clock)
    }

    /// Starts a worker once a leader has accepted it.
    pub(crate) async fn connect(
        options: Options,
        executor: Executor,
        links: Links,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let clock = Arc::clone(&options.clock);
        let (mut driver, sender) = assemble(options, executor, links);
        driver.register(timeout).await?;
        Ok(Self::spawn(driver, sender, clock))
    }

    fn spawn(driver: Driver, sender: Sender, clock: SharedClock) -> Self {
        let mode = watch::Sender::new(Mode::Running);
        let (publisher, report) = watch::channel(Report::default());
        let mut task = JoinSet::new();
        task.spawn(lifecycle::boxed(run(driver, sender, mode.subscribe(), publisher)));
        Self { mode, report, task, clock }
    }

    /// Returns the attempts that the worker holds.
    pub fn report(&self) -> Report {
        *self.report.borrow()
    }

    /// Makes the worker accept no more attempts.
    pub fn drain(&self) {
        self.mode.send_replace(Mode::Draining);
    }

    /// Stops the worker, and returns the attempts that it has abandoned.
    ///
    /// # Cancel safety
    /// The shutdown continues, and another call replaces its time limits.
    pub async fn stop(&mut self, shutdown: Shutdown) -> Report {
        let since = self.clock.now();
        let cancel_at = since + shutdown.finish;
        let drop_at = cancel_at + shutdown.grace;
        self.mode.send_replace(Mode::Stopping {
            since,
            cancel_at,
            drop_at,
            exit_at: drop_at + shutdown.report,
        });
        self.task.join_next().await;
        self.report()
    }
}

fn assemble(options: Options, executor: Executor, links: Links) -> (Driver, Sender) {
    let outbox = Arc::<Outbox>::default();
    let sender = Sender::new(options.name.clone(), links.output, Arc::clone(&outbox));
    (Driver::new(options, executor, links.sync, links.transfers, outbox), sender)
}

/// Runs the loop and the sender until the loop has stopped, and the output is sent or its time is over.
async fn run(driver: Driver, sender: Sender, mode: watch::Receiver<Mode>, report: watch::Sender<Report>) {
    let stopped = CancellationToken::new();
    let syncs = async {
        let time_left = driver.run(mode, report).await;
        stopped.cancel();
        tokio::time::sleep(time_left.min(FLUSH_TIMEOUT)).await;
    };
    tokio::select! {
        biased;
        () = syncs => {}
        () = sender.run(&stopped) => {}
    }
}
