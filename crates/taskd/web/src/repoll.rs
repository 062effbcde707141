//! Polls a future again immediately if it is woken during its own poll.
//!
//! hyper wakes its own task several times per request, because it passes the body to the handler through a channel. tokio treats
//! that as a yield: it queues the task and wakes another thread, which then often takes the task over with cold caches.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

/// Upper bound on consecutive polls, so that a busy connection still yields to other tasks.
const POLLS_MAX: usize = 4;

const IDLE: u8 = 0;
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

/// A waker that wakes the task only between polls.
#[derive(Default)]
struct Relay {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == IDLE {
            self.task.wake();
        }
    }
}

/// Runs `future` to completion.
pub(crate) async fn repoll<F: Future>(mut future: Pin<&mut F>) -> F::Output {
    let relay = Arc::new(Relay::default());
    let waker = Waker::from(Arc::clone(&relay));
    poll_fn(|context| {
        relay.task.register(context.waker());
        for _ in 0..POLLS_MAX {
            // A swap, unlike a store, makes the writes before an earlier wake visible to this poll.
            relay.state.swap(POLLING, Ordering::AcqRel);
            let poll = future.as_mut().poll(&mut Context::from_waker(&waker));
            if poll.is_ready() || relay.state.swap(IDLE, Ordering::AcqRel) == POLLING {
                return poll;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::tests::Wakes;

    #[test]
    fn the_task_is_woken_only_between_polls_or_to_yield() {
        for (own_wakes, expected) in [(0, (1, 0)), (2, (3, 0)), (100, (POLLS_MAX, 1))] {
            let (wakes, polls, latest) =
                (Arc::new(Wakes::default()), AtomicUsize::new(0), AtomicWaker::new());
            let inner = pin!(poll_fn(|context| {
                latest.register(context.waker());
                if polls.fetch_add(1, Ordering::Relaxed) < own_wakes {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            }));
            let (mut outer, waker) = (pin!(repoll(inner)), Waker::from(Arc::clone(&wakes)));
            assert!(outer.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            assert_eq!((polls.load(Ordering::Relaxed), wakes.count()), expected);
            latest.wake();
            assert_eq!(wakes.count(), expected.1 + 1);
        }
    }
}
