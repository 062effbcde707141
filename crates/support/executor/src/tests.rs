use std::sync::{Barrier, mpsc};

use clock::ManualClock;
use futures::FutureExt;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::*;

const LEASE: Duration = Duration::from_secs(30);

struct Fixed;

impl Display for Fixed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the work")
    }
}

impl Lease for Fixed {
    fn expiry(&self, _: Instant) -> Instant {
        Instant::default() + LEASE
    }
}

fn start() -> (Executor, ManualClock, UnboundedReceiver<String>) {
    let clock = ManualClock::default();
    let (sender, overruns) = unbounded_channel();
    let report = Box::new(move |what: &str| sender.send(what.to_owned()).unwrap());
    (Executor::start(Arc::new(clock.clone()), report).unwrap(), clock, overruns)
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), future).await.unwrap()
}

#[tokio::test]
async fn blocked_futures_delay_neither_the_runtime_nor_each_other() {
    let (executor, ..) = start();
    let barrier = Arc::new(Barrier::new(50));
    let executions = (0..50).map(|_| {
        let barrier = Arc::clone(&barrier);
        let work = async move {
            for _ in 0..20 {
                barrier.wait();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        executor.spawn(Scope::default(), Arc::new(Fixed), work.boxed()).stopped()
    });
    assert_eq!(soon(futures::future::join_all(executions)).await, vec![Ok(()); 50]);
}

#[tokio::test]
async fn a_panic_cancels_the_threads_and_waits_for_them() {
    let (executor, ..) = start();
    let scope = Scope::default();
    let (release, released) = mpsc::channel::<()>();
    let own = scope.clone();
    let work = async move {
        own.blocking(move || released.recv()).now_or_never();
        panic!("a bug")
    };
    let mut stopped = executor.spawn::<()>(scope.clone(), Arc::new(Fixed), work.boxed()).stopped().boxed();
    soon(scope.cancelled.cancelled()).await;
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut stopped).await.is_err());
    drop(release);
    assert_eq!(soon(stopped).await, Err(Interruption::Panicked("a bug".to_owned())));
}

#[tokio::test]
async fn blocked_code_is_reported_before_its_lease_expires_even_without_an_owner() {
    let (executor, clock, mut overruns) = start();
    let (release, released) = mpsc::channel::<()>();
    let (start, started) = oneshot::channel();
    let work = async move { (start.send(()), released.recv()) };
    let execution = executor.spawn(Scope::default(), Arc::new(Fixed), work.boxed());
    soon(started).await.unwrap();
    drop((execution, executor));
    clock.advance(LEASE - Duration::from_millis(200));
    assert_eq!(soon(overruns.recv()).await.unwrap(), "the work");
    drop(release);
    assert_eq!(soon(overruns.recv()).await, None, "the monitor reports once, and exits");
}

#[tokio::test]
async fn a_future_does_not_resume_after_a_suspend() {
    let (executor, clock, _overruns) = start();
    let (wake, woken) = oneshot::channel();
    let (start, started) = oneshot::channel();
    let work = async move { futures::join!(woken, async { start.send(()) }) };
    let execution = executor.spawn(Scope::default(), Arc::new(Fixed), work.boxed());
    soon(started).await.unwrap();
    clock.advance(2 * LEASE);
    let _ = wake.send(());
    assert_eq!(soon(execution.stopped()).await, Err(Interruption::Dropped));
}

#[tokio::test]
async fn a_future_that_is_always_ready_can_be_aborted() {
    let (executor, ..) = start();
    let (start, started) = oneshot::channel();
    let work = async move {
        start.send(()).unwrap();
        loop {
            tokio::task::consume_budget().await;
        }
    };
    let execution = executor.spawn::<()>(Scope::default(), Arc::new(Fixed), work.boxed());
    soon(started).await.unwrap();
    execution.aborter().abort();
    assert_eq!(soon(execution.stopped()).await, Err(Interruption::Dropped));
}
