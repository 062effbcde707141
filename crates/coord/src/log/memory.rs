//! An in-memory coordination service for tests. Like a real one, it can lose connections, responses and requests, and delay
//! requests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{oneshot, watch};

use super::store::{Connection, ReadError, Step, Store, Stored, SubmitError, Why};

type Nodes = BTreeMap<String, Stored>;

/// A transaction and the channel for its response.
type Pending = (Vec<Step>, oneshot::Sender<Result<(), SubmitError>>);

/// In-memory replacement for ZooKeeper in tests. All sessions of a test share its nodes.
#[derive(Clone, Debug)]
pub(super) struct MemoryService(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    nodes: Nodes,
    /// True if a segment is accepted even if the one before it is missing. Simulates a missing check.
    unchained: bool,
    /// Size of the longest request, in bytes. A longer request breaks the connection.
    request_bytes_max: usize,
    sessions: u64,
    requests: Requests,
    combined: BTreeSet<Combined>,
}

/// The outcome of a transaction with several segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Combined {
    pub(super) deletes: bool,
    /// True if the connection broke before the response was sent.
    pub(super) is_interrupted: bool,
    pub(super) is_committed: bool,
}

/// Numbers of requests, by type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Requests {
    pub(super) transactions: usize,
    pub(super) syncs: usize,
    /// Reads of the parts of bodies.
    pub(super) reads: usize,
}

impl MemoryService {
    pub(super) fn new() -> Self {
        let node = |path: &str| (path.to_owned(), Stored { data: Vec::new(), version: 0 });
        let nodes = ["/epoch", "/tasks", "/tasks/bodies"].map(node).into();
        Self(Arc::new(Mutex::new(Inner {
            nodes,
            unchained: false,
            request_bytes_max: usize::MAX,
            sessions: 0,
            requests: Requests::default(),
            combined: BTreeSet::new(),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap()
    }

    /// Returns the requests since the previous call.
    pub(super) fn take_requests(&self) -> Requests {
        std::mem::take(&mut self.lock().requests)
    }

    /// Returns the cases that have occurred.
    pub(super) fn combined(&self) -> BTreeSet<Combined> {
        self.lock().combined.clone()
    }

    fn observe(&self, steps: &[Step], is_interrupted: bool, is_committed: bool) {
        let creates = steps.iter().filter(|step| matches!(step, Step::Create { .. }));
        if creates.count() > 1 {
            let deletes = steps.iter().any(|step| matches!(step, Step::Delete { .. }));
            self.lock().combined.insert(Combined { deletes, is_interrupted, is_committed });
        }
    }

    pub(super) fn unchain(&self) {
        self.lock().unchained = true;
    }

    /// Sets the size of the longest request, like ZooKeeper's `jute.maxbuffer`.
    pub(super) fn limit_requests(&self, bytes_max: usize) {
        self.lock().request_bytes_max = bytes_max;
    }

    /// Begins another term of leadership and returns its epoch.
    pub(super) fn elect(&self) -> i32 {
        let mut inner = self.lock();
        let epoch = inner.nodes.get_mut("/epoch").unwrap();
        epoch.version += 1;
        epoch.version
    }

    /// Gives a test direct access to the nodes, to damage them.
    pub(super) fn with<R>(&self, change: impl FnOnce(&mut Nodes) -> R) -> R {
        change(&mut self.lock().nodes)
    }

    /// Returns the names and lengths of all segments.
    pub(super) fn segments(&self) -> Vec<(String, usize)> {
        let inner = self.lock();
        let log = inner.nodes.iter().filter(|(path, _)| path.starts_with("/tasks/log-"));
        log.map(|(path, node)| (path["/tasks/".len()..].to_owned(), node.data.len())).collect()
    }

    fn run(&self, steps: &[Step], is_interrupted: bool) -> Result<(), SubmitError> {
        let result = self.execute(steps);
        self.observe(steps, is_interrupted, result.is_ok());
        result
    }

    fn execute(&self, steps: &[Step]) -> Result<(), SubmitError> {
        let mut inner = self.lock();
        inner.requests.transactions += 1;
        let Inner { nodes, unchained, .. } = &mut *inner;
        let mut undo = Vec::new();
        for (step, it) in steps.iter().enumerate() {
            let (Step::Check { path, .. }
            | Step::Create { path, .. }
            | Step::Set { path, .. }
            | Step::Delete { path }) = it;
            undo.push((path.clone(), nodes.get(path).cloned()));
            if let Err(why) = apply(nodes, it, *unchained) {
                for (path, before) in undo.into_iter().rev() {
                    match before {
                        Some(node) => drop(nodes.insert(path, node)),
                        None => drop(nodes.remove(&path)),
                    }
                }
                return Err(SubmitError::Rejected { step, why });
            }
        }
        Ok(())
    }
}

fn request_bytes(steps: &[Step]) -> usize {
    let bytes = |step: &Step| match step {
        Step::Create { path, data } | Step::Set { path, data, .. } => path.len() + data.len(),
        Step::Check { path, .. } | Step::Delete { path } => path.len(),
    };
    steps.iter().map(bytes).sum()
}

fn apply(nodes: &mut Nodes, step: &Step, unchained: bool) -> Result<(), Why> {
    match step {
        Step::Check { path, .. } if unchained && path.starts_with("/tasks/log-") => Ok(()),
        Step::Check { path, version } => match nodes.get(path) {
            None => Err(Why::NoNode),
            Some(node) if node.version != *version => Err(Why::BadVersion),
            Some(_) => Ok(()),
        },
        Step::Create { path, data } => {
            if nodes.contains_key(path) {
                return Err(Why::NodeExists);
            }
            nodes.insert(path.clone(), Stored { data: data.to_vec(), version: 0 });
            Ok(())
        }
        Step::Set { path, data, version } => match nodes.get_mut(path) {
            None => Err(Why::NoNode),
            Some(node) if node.version != *version => Err(Why::BadVersion),
            Some(node) => {
                *node = Stored { data: data.to_vec(), version: version + 1 };
                Ok(())
            }
        },
        Step::Delete { path } => nodes.remove(path).map(|_| ()).ok_or(Why::NoNode),
    }
}

/// A session with the simulated service. Requests are processed by [`process`](Self::process), or immediately if the session is
/// [`automatic`](Self::automatic).
#[derive(Clone, Debug)]
pub(super) struct Session(Arc<Lane>);

#[derive(Debug)]
struct Lane {
    service: MemoryService,
    writer: u64,
    connection: watch::Sender<Connection>,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    automatic: bool,
    pending: VecDeque<Pending>,
    /// Requests that the service will process although their connection has broken.
    late: Vec<Vec<Step>>,
    /// Outdated copy of the nodes. While it exists, reads return it instead of the current nodes.
    stale: Option<Nodes>,
}

impl Session {
    pub(super) fn new(service: &MemoryService) -> Self {
        let writer = {
            let mut inner = service.lock();
            inner.sessions += 1;
            inner.sessions
        };
        let queue = Queue { automatic: true, ..Queue::default() };
        let connection = watch::Sender::new(Connection::Up);
        Self(Arc::new(Lane { service: service.clone(), writer, connection, queue: Mutex::new(queue) }))
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock().unwrap()
    }

    /// Sets whether requests are processed immediately, or when a test calls [`process`](Self::process).
    pub(super) fn automatic(&self, automatic: bool) {
        self.queue().automatic = automatic;
        if automatic {
            self.process(usize::MAX);
        }
    }

    /// Number of unprocessed requests.
    pub(super) fn pending(&self) -> usize {
        self.queue().pending.len()
    }

    /// Processes up to `count` requests, if connected.
    pub(super) fn process(&self, count: usize) {
        for _ in 0..count {
            if self.connection() != Connection::Up {
                return;
            }
            let Some((steps, response)) = self.queue().pending.pop_front() else { return };
            if request_bytes(&steps) > self.0.service.lock().request_bytes_max {
                self.queue().pending.push_front((steps, response));
                let all = self.pending();
                self.cut(0, all, false);
                return self.reconnect();
            }
            response.send(self.0.service.run(&steps, false)).ok();
        }
    }

    /// Breaks the connection. Of the waiting requests, the first `applied` are processed, but their responses are lost. The next
    /// `lost` do not arrive, or arrive late if `late` is true. The rest is sent again after the reconnect.
    pub(super) fn cut(&self, applied: usize, lost: usize, late: bool) {
        if self.connection() == Connection::Ended {
            return;
        }
        let up = self.connection() == Connection::Up;
        self.0.connection.send_replace(Connection::Down);
        for at in 0..applied + lost {
            // Requests that were queued while disconnected have not been sent.
            let Some((steps, response)) = up.then(|| self.queue().pending.pop_front()).flatten() else {
                return;
            };
            if at < applied {
                self.0.service.run(&steps, true).ok();
            } else if late {
                self.queue().late.push(steps);
            }
            response.send(Err(SubmitError::Lost)).ok();
        }
    }

    pub(super) fn reconnect(&self) {
        self.0.connection.send_if_modified(|connection| {
            let down = *connection == Connection::Down;
            if down {
                *connection = Connection::Up;
            }
            down
        });
        if self.queue().automatic {
            self.process(usize::MAX);
        }
    }

    /// Processes the requests that have waited since [`cut`](Self::cut) interrupted the connection.
    pub(super) fn arrive(&self) {
        let late = std::mem::take(&mut self.queue().late);
        for steps in late {
            self.0.service.run(&steps, true).ok();
        }
    }

    pub(super) fn expire(&self) {
        self.0.connection.send_replace(Connection::Ended);
        let pending = std::mem::take(&mut self.queue().pending);
        for (_, response) in pending {
            response.send(Err(SubmitError::Ended)).ok();
        }
    }

    /// Makes reads return a snapshot of the current nodes until `thaw` is called, like a server that is partitioned from the
    /// others.
    pub(super) fn freeze(&self) {
        let nodes = self.0.service.lock().nodes.clone();
        self.queue().stale = Some(nodes);
    }

    pub(super) fn thaw(&self) {
        self.queue().stale = None;
    }

    fn read<R>(&self, read: impl FnOnce(&Nodes) -> R) -> Result<R, ReadError> {
        match self.connection() {
            Connection::Down => Err(ReadError::Lost),
            Connection::Ended => Err(ReadError::Ended),
            Connection::Up => {
                let queue = self.queue();
                Ok(match &queue.stale {
                    Some(stale) => read(stale),
                    None => read(&self.0.service.lock().nodes),
                })
            }
        }
    }
}

impl Store for Session {
    fn writer(&self) -> u64 {
        self.0.writer
    }

    fn submit(&self, steps: Vec<Step>) -> BoxFuture<'static, Result<(), SubmitError>> {
        let session = self.clone();
        async move {
            if session.connection() == Connection::Ended {
                return Err(SubmitError::Ended);
            }
            let (response, receiver) = oneshot::channel();
            session.queue().pending.push_back((steps, response));
            if session.queue().automatic {
                session.process(usize::MAX);
            }
            receiver.await.unwrap_or(Err(SubmitError::Ended))
        }
        .boxed()
    }

    fn sync(&self, _path: &str) -> BoxFuture<'_, Result<(), ReadError>> {
        self.0.service.lock().requests.syncs += 1;
        let response = self.read(|_| ());
        async move { response }.boxed()
    }

    fn children(&self, path: &str) -> BoxFuture<'_, Result<Vec<String>, ReadError>> {
        let prefix = format!("{path}/");
        let response = self.read(|nodes| {
            let below = nodes.keys().filter_map(|path| path.strip_prefix(&prefix));
            below.filter(|name| !name.contains('/')).map(str::to_owned).collect()
        });
        async move { response }.boxed()
    }

    fn get(&self, path: &str) -> BoxFuture<'_, Result<Option<Stored>, ReadError>> {
        self.0.service.lock().requests.reads += usize::from(path.starts_with("/tasks/bodies/"));
        let response = self.read(|nodes| nodes.get(path).cloned());
        async move { response }.boxed()
    }

    fn connection(&self) -> Connection {
        *self.0.connection.borrow()
    }

    fn up(&self) -> BoxFuture<'static, bool> {
        let mut state = self.0.connection.subscribe();
        async move { state.wait_for(|state| *state != Connection::Down).await.is_ok_and(|s| *s == Connection::Up) }
            .boxed()
    }

    fn down(&self) -> BoxFuture<'static, ()> {
        let mut state = self.0.connection.subscribe();
        async move {
            state.wait_for(|state| *state != Connection::Up).await.ok();
        }
        .boxed()
    }
}
