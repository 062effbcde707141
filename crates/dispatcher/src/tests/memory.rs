//! An in-memory log whose commits can be delayed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use proto::status::LogStatus;
use serde::Serialize;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::storage::{
    Authority, BodyFailure, BodyRef, Change, CloseError, Commit, Failure, Live, Log, OpenError, Opened,
    Rejected, Storage,
};

type Done = oneshot::Sender<Result<(), Failure>>;

#[derive(Debug, Default)]
pub(super) struct State {
    records: BTreeMap<u128, (u64, Option<Bytes>)>,
    pub(super) bodies: BTreeMap<u128, Bytes>,
    waiting: VecDeque<(Vec<Change>, Done)>,
    hold: bool,
    /// Number of appends.
    pub(super) appends: usize,
    /// How often the dispatcher has measured the log, which includes reading its reserve.
    pub(super) measurements: usize,
    /// If true, all appends are rejected.
    pub(super) busy: bool,
    pub(super) room: u64,
    /// Reads of bodies never complete.
    pub(super) stalls_reads: bool,
}

/// An in-memory log that all terms of a test share.
#[derive(Clone, Debug)]
pub(super) struct MemoryLog {
    state: Arc<Mutex<State>>,
    failure: Arc<watch::Sender<Option<Failure>>>,
}

#[derive(Serialize)]
struct Name {
    name: String,
    bytes: u64,
    crc: u32,
}

/// Builds a `BodyRef` by deserialization, as a replay does, because the type is opaque.
fn body_ref(key: u128, bytes: usize) -> BodyRef {
    let name = Name { name: "test".to_owned(), bytes: bytes as u64, crc: key as u32 };
    rmp_serde::from_slice(&rmp_serde::to_vec_named(&name).expect("encodes")).expect("the same fields")
}

/// Returns the low bits of a body's key, which this log stores in place of the checksum.
fn key_of(body: &BodyRef) -> u32 {
    let text = format!("{body:?}");
    let crc = text.split("crc: ").nth(1).expect("printed").split(' ').next().expect("printed");
    crc.parse().expect("a number")
}

impl MemoryLog {
    pub(super) fn new() -> Self {
        let state = State { room: 1 << 30, ..State::default() };
        Self { state: Arc::new(Mutex::new(state)), failure: Arc::new(watch::Sender::new(None)) }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no test panics while it holds this")
    }

    /// Suspends all commits, or resumes them.
    pub(super) fn hold(&self, hold: bool) {
        let mut state = self.state();
        state.hold = hold;
        if !hold {
            while let Some((changes, done)) = state.waiting.pop_front() {
                state.apply(changes);
                let _ = done.send(Ok(()));
            }
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.state().waiting.len()
    }

    /// Commits only the first `count` of the appends that wait. Returns how many there were.
    pub(super) fn commit_first(&self, count: usize) -> usize {
        let mut state = self.state();
        let all = state.waiting.len();
        for (changes, done) in state.waiting.drain(..count.min(all)).collect::<Vec<_>>() {
            state.apply(changes);
            let _ = done.send(Ok(()));
        }
        all
    }

    /// Fails the log, and discards the pending appends.
    pub(super) fn fail(&self) {
        self.state().waiting.clear();
        self.failure.send_replace(Some(Failure::Deposed));
    }
}

impl State {
    fn apply(&mut self, changes: Vec<Change>) {
        for change in changes {
            let old = self.records.insert(change.key, (change.revision, change.body));
            assert!(old.is_none_or(|(revision, _)| revision < change.revision), "revisions grow");
        }
    }
}

impl Log for MemoryLog {
    fn append(&self, changes: Vec<Change>) -> Result<Commit, Rejected> {
        let mut state = self.state();
        if state.busy {
            return Err(Rejected::Busy);
        }
        state.appends += 1;
        let (done, commit) = oneshot::channel();
        if state.hold {
            state.waiting.push_back((changes, done));
        } else {
            state.apply(changes);
            let _ = done.send(Ok(()));
        }
        Ok(commit.map(|result| result.unwrap_or(Err(Failure::Broken("unknown".to_owned())))).boxed())
    }

    fn room(&self) -> u64 {
        self.state().room
    }

    fn reserve(&self) -> u64 {
        self.state().measurements += 1;
        0
    }

    fn status(&self) -> LogStatus {
        LogStatus { bytes: 0, live_bytes: 0, budget_bytes: 0, segments: 0, limit: None, key_bytes: None }
    }

    fn put_body(&self, key: u128, data: Bytes) -> BoxFuture<'static, Result<BodyRef, BodyFailure>> {
        let (log, body) = (self.clone(), body_ref(key, data.len()));
        // Written only when polled, so that the garbage collection at the start of the term comes first.
        async move {
            log.state().bodies.insert(u128::from(key as u32), data);
            Ok(body)
        }
        .boxed()
    }

    fn get_body(&self, body: BodyRef) -> BoxFuture<'static, Result<Bytes, BodyFailure>> {
        if self.state().stalls_reads {
            return std::future::pending().boxed();
        }
        let found = self.state().bodies.get(&u128::from(key_of(&body))).cloned();
        async move { found.ok_or(BodyFailure::Missing) }.boxed()
    }

    fn delete_body(&self, body: BodyRef) -> BoxFuture<'static, Result<(), BodyFailure>> {
        self.state().bodies.remove(&u128::from(key_of(&body)));
        async move { Ok(()) }.boxed()
    }

    fn collect_bodies(&self, referenced: Vec<BodyRef>) -> BoxFuture<'static, Result<usize, BodyFailure>> {
        let kept: Vec<u128> = referenced.iter().map(|body| u128::from(key_of(body))).collect();
        self.state().bodies.retain(|key, _| kept.contains(key));
        async move { Ok(0) }.boxed()
    }

    fn failure(&self) -> watch::Receiver<Option<Failure>> {
        self.failure.subscribe()
    }
}

impl Storage for MemoryLog {
    fn open(&mut self, _cancel: CancellationToken) -> BoxFuture<'_, Result<Opened, OpenError>> {
        let state = self.state();
        let live = state.records.iter().filter_map(|(key, (revision, body))| {
            Some(Live { key: *key, revision: *revision, body: body.clone()? })
        });
        let live = live.collect();
        drop(state);
        let log = Arc::new(self.clone());
        async move { Ok(Opened { log, live, standby: None, session_timeout: Duration::from_secs(4) }) }
            .boxed()
    }

    fn close(self: Box<Self>, _within: Duration) -> BoxFuture<'static, Result<(), CloseError>> {
        async { Ok(()) }.boxed()
    }
}

/// A lease that a test grants and revokes.
#[derive(Debug)]
pub(super) struct TestLease(pub(super) std::sync::atomic::AtomicBool);

impl Authority for TestLease {
    fn holds(&self) -> bool {
        self.0.load(std::sync::atomic::Ordering::SeqCst)
    }
}
