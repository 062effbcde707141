//! A thread pool that grows while its futures block.
//!
//! **Invariant:** while a future is queued, a thread that is not polling is on its way to the queue. A burst
//! of short polls therefore wakes few threads. The number of futures bounds the queue and the threads.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, MutexGuard, PoisonError};
use std::time::Duration;

use async_task::Runnable;
use lifecycle::Mutex;
use tokio::runtime::Handle;

/// The time after which an idle thread exits, unless it is the last one.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The owner of the threads. Each future holds a reference to it.
#[derive(Debug)]
pub(crate) struct Pool(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    wake: Condvar,
    runtime: Handle,
}

#[derive(Debug, Default)]
struct State {
    queue: VecDeque<Runnable>,
    idle_threads: usize,
    /// True if a thread has been woken or started, and has not yet checked the queue.
    is_waking: bool,
    is_closed: bool,
}

impl Pool {
    pub(crate) fn start(runtime: Handle) -> io::Result<Self> {
        let shared = Arc::new(Shared { state: Mutex::default(), wake: Condvar::new(), runtime });
        shared.start_thread()?;
        Ok(Self(shared))
    }

    /// Runs a future that does not panic to completion.
    pub(crate) fn spawn(self: &Arc<Self>, future: impl Future<Output = ()> + Send + 'static) {
        let pool = Arc::clone(self);
        let (runnable, task) = async_task::spawn(future, move |runnable| {
            let mut state = pool.0.state.lock();
            state.queue.push_back(runnable);
            pool.0.restore_invariant(state);
        });
        // The future's `Execution` owns it, and aborts and awaits it without this handle.
        task.detach();
        runnable.schedule();
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.wake.notify_all();
    }
}

impl Shared {
    fn restore_invariant(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.queue.is_empty() || state.is_waking {
            return;
        }
        state.is_waking = true;
        let has_idle_thread = state.idle_threads > 0;
        drop(state);
        if has_idle_thread {
            self.wake.notify_one();
        } else if self.start_thread().is_err() {
            // The existing threads work through the queue, and the next future tries again.
            self.state.lock().is_waking = false;
            self.wake.notify_one();
        }
    }

    fn start_thread(self: &Arc<Self>) -> io::Result<()> {
        let shared = Arc::clone(self);
        std::thread::Builder::new().name("taskd-handler".to_owned()).spawn(move || shared.work()).map(drop)
    }

    fn work(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let mut has_timed_out = false;
        loop {
            state.is_waking = false;
            while let Some(runnable) = state.queue.pop_front() {
                self.restore_invariant(state);
                // Unlike `enter`, this sets Tokio's cooperative budget, so that a busy future still yields.
                self.runtime.block_on(async { runnable.run() });
                state = self.state.lock();
            }
            if state.is_closed || has_timed_out && state.idle_threads > 0 {
                return;
            }
            state.idle_threads += 1;
            let (woken, wait) =
                self.wake.wait_timeout(state, IDLE_MAX).unwrap_or_else(PoisonError::into_inner);
            state = woken;
            state.idle_threads -= 1;
            has_timed_out = wait.timed_out();
        }
    }
}
