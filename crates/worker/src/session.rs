//! The owner of a worker's loop.

use std::sync::Arc;
use std::time::Duration;

use client::values::Transfers;
use clock::SharedClock;
use executor::Executor;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::driver::{Driver, Link, Mode, Options, Report};
use crate::error::Error;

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
    pub fn start(options: Options, executor: Executor, link: Link, transfers: Transfers) -> Self {
        let clock = Arc::clone(&options.clock);
        Self::spawn(Driver::new(options, executor, link, transfers), clock)
    }

    /// Starts a worker once a leader has accepted it.
    pub(crate) async fn connect(
        options: Options,
        executor: Executor,
        link: Link,
        transfers: Transfers,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let clock = Arc::clone(&options.clock);
        let mut driver = Driver::new(options, executor, link, transfers);
        driver.register(timeout).await?;
        Ok(Self::spawn(driver, clock))
    }

    fn spawn(driver: Driver, clock: SharedClock) -> Self {
        let mode = watch::Sender::new(Mode::Running);
        let (publisher, report) = watch::channel(Report::default());
        let mut task = JoinSet::new();
        task.spawn(lifecycle::boxed(driver.run(mode.subscribe(), publisher)));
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
