use clock::SharedClock;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::StallDetector;

/// Handle to the owner loop of a component, which is the running task that owns the component's state. Only this handle can
/// terminate the loop. Dropping the handle aborts it.
#[derive(Debug)]
pub struct OwnerLoop<R> {
    /// Contains only the loop's task. It is a set because a `JoinSet` aborts its tasks when it is dropped.
    task: JoinSet<R>,
    stalls: StallDetector,
    clock: SharedClock,
}

/// The result of joining an owner loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended<R> {
    /// The loop returned this report in time.
    Reported(R),
    /// The loop panicked or was aborted, for the given reason.
    Crashed(String),
    /// The loop was still running at the deadline and was aborted.
    Overdue,
}

impl<R> Ended<R> {
    /// Returns the loop's report. If the loop crashed or was aborted, logs that with the name of the `component`, and returns
    /// `None`.
    pub fn reported(self, component: &str) -> Option<R> {
        match self {
            Self::Reported(report) => return Some(report),
            Self::Crashed(error) => tracing::error!(error, "the {component} loop crashed"),
            Self::Overdue => {
                tracing::error!("the {component} loop did not stop in time and was aborted");
            }
        }
        None
    }
}

impl<R: Send + 'static> OwnerLoop<R> {
    /// Starts `run` as the component's loop. The stall detector detects if the loop blocks its thread.
    pub fn start(
        stalls: StallDetector,
        clock: SharedClock,
        run: impl Future<Output = R> + Send + 'static,
    ) -> Self {
        let mut task = JoinSet::new();
        task.spawn(stalls.watch_loop(crate::boxed(run)));
        Self { task, stalls, clock }
    }

    /// Records the component's new phase, for example `Running`, so that messages about a blocked thread name it.
    pub fn enter(&self, phase: &'static str) {
        self.stalls.phase(phase, self.clock.now());
    }

    /// Returns true if the loop has returned or crashed. Its report is discarded, so call this only before requesting a stop.
    pub fn has_ended(&mut self) -> bool {
        self.task.try_join_next().is_some() || self.task.is_empty()
    }

    /// Waits until the loop has exited, and aborts it at the deadline. The caller must already have requested the loop to stop.
    ///
    /// # Cancel safety
    /// Cancel safe: call it again to continue waiting, or drop the loop to abort it.
    pub async fn end(&mut self, deadline: Instant) -> Ended<R> {
        match timeout_at(deadline, self.task.join_next()).await {
            Ok(Some(Ok(report))) => Ended::Reported(report),
            Ok(Some(Err(error))) => Ended::Crashed(error.to_string()),
            Ok(None) => Ended::Crashed("the loop had already exited".to_owned()),
            Err(_) => {
                self.task.abort_all();
                Ended::Overdue
            }
        }
    }

    /// Waits until an aborted loop has terminated and can no longer act. There is no deadline, because a loop that blocks its
    /// thread never terminates: the caller's stop is then aborted, and the loop's remaining actions stay fenced.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn gone(&mut self) {
        while self.task.join_next().await.is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use clock::BootClock;

    use super::*;

    fn start(run: impl Future<Output = u8> + Send + 'static) -> OwnerLoop<u8> {
        OwnerLoop::start(StallDetector::default(), Arc::new(BootClock), run)
    }

    #[tokio::test(start_paused = true)]
    async fn a_loop_reports_crashes_or_is_aborted_at_the_deadline() {
        let soon = Instant::now() + Duration::from_secs(1);
        assert_eq!(start(async { 7 }).end(soon).await, Ended::Reported(7));
        let crashed = start(async { panic!("planned") }).end(soon).await;
        assert!(matches!(&crashed, Ended::Crashed(why) if why.contains("planned")), "{crashed:?}");
        let (alive, mut dropped) = tokio::sync::oneshot::channel::<()>();
        let mut hung = start(async move {
            let _alive = alive;
            std::future::pending().await
        });
        assert_eq!(hung.end(soon).await, Ended::Overdue);
        assert_eq!(Instant::now(), soon);
        tokio::task::yield_now().await;
        assert!(
            dropped.try_recv().is_err_and(|error| error == tokio::sync::oneshot::error::TryRecvError::Closed)
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_aborted_loop_that_blocks_its_thread_is_gone_only_once_it_ends() {
        let (blocks, blocked) = std::sync::mpsc::channel();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let mut looping = start(async move {
            blocks.send(()).unwrap();
            released.recv().unwrap();
            std::future::pending().await
        });
        blocked.recv().unwrap();
        assert_eq!(looping.end(Instant::now()).await, Ended::Overdue);
        let soon = Duration::from_millis(50);
        assert!(tokio::time::timeout(soon, looping.gone()).await.is_err(), "it still blocks its thread");
        release.send(()).unwrap();
        looping.gone().await;
    }
}
