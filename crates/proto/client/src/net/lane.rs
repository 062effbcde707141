//! Lower scheduling priority for work that arrives in bulk, such as handshakes and the requests of clients.
//!
//! Tokio runs ready tasks in order, so a lease renewal or a heartbeat would wait behind every ready connection. The tasks of a
//! [`Lane`] wait in its own queue instead. Other tasks therefore wait for about one [`SLICE`] per lane, whatever its backlog.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// The time for which a lane's tasks may run before one of its turns goes to the back of the runtime's queue.
const SLICE: Duration = Duration::from_millis(1);

/// A group of tasks that yield to all other tasks. They use every thread that is otherwise idle. Clones share the queue.
#[derive(Clone, Debug)]
pub struct Lane(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// One permit per thread of the runtime. A task holds one while it is polled.
    turns: Semaphore,
    /// The time used since a turn last yielded, in microseconds.
    used_us: AtomicU64,
}

impl Default for Lane {
    /// Creates a lane for the current runtime.
    fn default() -> Self {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self(Arc::new(Shared { turns: Semaphore::new(threads), used_us: AtomicU64::new(0) }))
    }
}

impl Lane {
    /// Returns `work` with the priority of this lane. Spawn the result: a future that is not polled may keep a turn.
    pub fn run<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let (lane, mut work) = (Arc::clone(&self.0), Box::pin(work));
        async move {
            loop {
                // The semaphore is never closed.
                let turn = lane.turns.acquire().await;
                if Duration::from_micros(lane.used_us.load(Ordering::Relaxed)) >= SLICE {
                    lane.used_us.store(0, Ordering::Relaxed);
                    requeue().await;
                }
                let started = Instant::now();
                let polled = futures::poll!(&mut work);
                let used_us = u64::try_from(started.elapsed().as_micros()).unwrap_or_default();
                lane.used_us.fetch_add(used_us, Ordering::Relaxed);
                drop(turn);
                match polled {
                    Poll::Ready(output) => return output,
                    Poll::Pending => futures::pending!(),
                }
            }
        }
    }
}

/// Moves the task to the back of the runtime's queue. After `yield_now`, no other thread could take the task if this one blocks.
async fn requeue() {
    let waker = std::future::poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    waker.wake();
    futures::pending!();
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn a_task_outside_the_lane_overtakes_its_backlog() {
        let (lane, finished) = (Lane::default(), Arc::new(AtomicU64::new(0)));
        let mut backlog = JoinSet::new();
        for _ in 0..100 {
            let finished = Arc::clone(&finished);
            backlog.spawn(lane.run(async move {
                std::thread::sleep(SLICE);
                finished.fetch_add(1, Ordering::Relaxed)
            }));
        }
        let mut urgent = JoinSet::new();
        urgent.spawn(async move { finished.load(Ordering::Relaxed) });
        assert_eq!(urgent.join_all().await, [1]);
        assert_eq!(backlog.join_all().await.len(), 100);
    }
}
