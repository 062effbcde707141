//! Shared fixtures.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use clock::BootClock;
use config_store::ConfigStore;
use coord::{ClientRuntime, Layout, Op, Options, ReadBack, Session, Undo, Write};
use harness::until;
use proto::NodeId;

/// A timeout that suffices even on a busy machine.
pub(crate) const SOON: Duration = Duration::from_secs(30);

pub(crate) fn layout() -> Layout {
    Layout::new("/taskd")
}

pub(crate) fn node(name: &str) -> NodeId {
    name.parse().expect("a valid node name")
}

/// A node, reduced to its session and its store.
pub(crate) struct TestNode {
    session: Session,
    pub(crate) store: ConfigStore,
    pub(crate) node: NodeId,
}

impl TestNode {
    /// Opens a session, and creates the znodes of an empty cluster.
    pub(crate) async fn start(hosts: impl Into<String>, name: &str) -> Self {
        let options = Options {
            session_timeout: Duration::from_secs(10),
            tick: Duration::from_millis(500),
            margin: Duration::from_millis(600),
            call_deadline: SOON,
            ..Options::new(hosts, layout().root())
        };
        let runtime = ClientRuntime::start().expect("the runtime starts");
        let session =
            Session::connect(&options, runtime, BootClock::shared()).await.expect("the session opens");
        layout().ensure(&session.link()).await.expect("the znodes are created");
        Self { store: ConfigStore::new(session.link(), layout()), session, node: node(name) }
    }

    /// Overwrites a znode without using the store.
    pub(crate) async fn set(&self, path: String, data: &[u8]) {
        let ops = vec![Op::Set { path, data: data.to_vec(), version: None }];
        let write = Write { ops, read_back: ReadBack::Gone { path: "/none".into() }, undo: Undo::Keep };
        self.session.link().write(write, SOON).await.expect("the write succeeds");
    }

    pub(crate) async fn close(self) {
        self.session.close(SOON).await.expect("the session closes");
    }
}

/// A waker that records whether a manually polled future needs to be polled again.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Runs `work`, which reads `reads` times and then writes. Calls `before` between the reads and the write.
pub(crate) async fn pause_before_write<F: Future>(reads: usize, work: F, before: impl FnOnce()) -> F::Output {
    let mut work = pin!(work);
    let woken = Arc::new(Woken(AtomicBool::new(false)));
    let waker = Waker::from(Arc::clone(&woken));
    for _ in 0..reads {
        assert!(work.as_mut().poll(&mut Context::from_waker(&waker)).is_pending(), "a read is pending");
        until("the read completes", SOON, async || woken.0.swap(false, Ordering::SeqCst).then_some(())).await;
    }
    before();
    work.await
}
