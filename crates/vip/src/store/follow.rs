//! Follows all documents on a session, and delivers each change as a typed value.
//!
//! The followers of `coord` use one-shot watches, so that a lost connection loses no change. Changes that come faster than the
//! receiver reads them are merged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coord::{ChildrenFollower, Ended, FollowerGroup, Node, NodeFollower};
use futures::StreamExt;
use futures::future::{AbortHandle, Abortable, BoxFuture};
use futures::stream::{self, BoxStream, FuturesUnordered};
use lifecycle::StallDetector;
use proto::NodeId;
use proto::vip::{ConfigText, Drained, NodeReport, ServiceName};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{Assignment, Document, Holder, Store, Term, document};

/// Upper bound on the services, and on the nodes, whose documents are followed. All others are logged and ignored.
pub const FOLLOWED_MAX: usize = 1024;

/// Upper bound on the queued changes of documents. Nothing more is read while the queue is full.
const CHANGES_MAX: usize = 64;

/// The pause between two lists of the nodes, for each node beyond [`UNPACED_MAX`]. Nodes that start together are then listed together.
const PAUSE_PER_NODE: Duration = Duration::from_millis(10);
/// The number of nodes up to which every change is listed immediately.
const UNPACED_MAX: usize = 10;
/// The longest pause between two lists.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// New content of a document. Each document is reported once at the beginning, even if it does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The cluster's configuration, or `None` if its znode does not exist.
    Config(Document<Arc<ConfigText>>),
    /// Nodes that operators have drained, so that they hold no service.
    Drained(Document<BTreeMap<NodeId, Drained>>),
    /// All services about which anything is stored, even if they are no longer configured. Nothing is left of any other service.
    Services(BTreeSet<ServiceName>),
    /// Nodes that should hold this service.
    Assignment(ServiceName, Document<Assignment>),
    /// Node that holds this service.
    Holder(ServiceName, Document<Holder>),
    /// Whether this service's last holder has released it, or may still have its addresses. Never an error: a document that
    /// cannot be decoded is reported as [`Term::Unknown`].
    Term(ServiceName, Document<Term>),
    /// Complete list of the nodes that have a report. Reports of other nodes must be discarded.
    Nodes(BTreeSet<NodeId>),
    /// A node's report about itself. Never an error: a report that cannot be decoded is replaced by one with
    /// [`NodeReport::unreadable`].
    Report(NodeId, Document<NodeReport>),
    /// The session with the coordination service is over; no change follows.
    Ended(Ended),
}

/// Receives the changes of all documents about virtual IPs, on one session. Dropping it aborts the task that reads them.
#[derive(Debug)]
pub struct Followers {
    changes: mpsc::Receiver<Change>,
    _task: JoinSet<()>,
}

impl Followers {
    /// Starts to follow all documents about virtual IPs, until the store's session is over.
    ///
    /// Every node reads every other node's report, so that n nodes cost n² small reads when all of them start.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn start(store: &Store, stalls: &StallDetector) -> Self {
        let (to, changes) = mpsc::channel(CHANGES_MAX);
        let mut task = JoinSet::new();
        task.spawn(stalls.watch("virtual IP watcher", lifecycle::boxed(run(store.clone(), to))));
        Self { changes, _task: task }
    }

    /// Waits for the next change. Returns `None` once the session is over or the task has failed.
    pub async fn next(&mut self) -> Option<Change> {
        self.changes.recv().await
    }
}

/// Document that is followed on its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Config,
    Drained,
    Assignment(ServiceName),
    Holder(ServiceName),
    Term(ServiceName),
    Report(NodeId),
}

/// Result of waiting for a document's next change, with everything that is needed to wait again.
struct Turn {
    key: Key,
    follower: NodeFollower,
    node: Result<Option<Node>, Ended>,
}

/// The error that stops following the documents when the receiver of the changes was dropped.
struct Unwanted;

struct Loop {
    store: Store,
    reports: FollowerGroup,
    to: mpsc::Sender<Change>,
    turns: FuturesUnordered<Abortable<BoxFuture<'static, Turn>>>,
    live: BTreeMap<Key, AbortHandle>,
}

async fn run(store: Store, to: mpsc::Sender<Change>) {
    let mut services = listings(store.link.follow_children(store.layout.vips()), Duration::ZERO);
    let mut nodes = listings(store.link.follow_children(store.layout.vip_nodes()), PAUSE_PER_NODE);
    let reports = FollowerGroup::new(&store.link);
    let mut all =
        Loop { store, reports, to: to.clone(), turns: FuturesUnordered::new(), live: BTreeMap::new() };
    for key in [Key::Config, Key::Drained] {
        all.follow(key);
    }
    tokio::select! {
        () = to.closed() => {}
        _ = all.run(&mut services, &mut nodes) => {}
    }
}

/// The successive lists of a znode's children.
type Listings = BoxStream<'static, Result<Vec<String>, Ended>>;

/// Returns the lists of `follower`, with a pause for each child after each list. As a stream, it keeps a request in progress while
/// the loop handles other changes, instead of sending it again.
fn listings(follower: ChildrenFollower, pause_per_child: Duration) -> Listings {
    let next = move |(mut follower, children): (ChildrenFollower, usize)| async move {
        let paced = u32::try_from(children.saturating_sub(UNPACED_MAX)).unwrap_or(u32::MAX);
        let pause = pause_per_child.saturating_mul(paced).min(PAUSE_MAX);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        let names = follower.next().await;
        let children = names.as_ref().map_or(0, Vec::len);
        Some((names, (follower, children)))
    };
    stream::unfold((follower, 0), next).boxed()
}

impl Loop {
    async fn run(&mut self, services: &mut Listings, nodes: &mut Listings) -> Result<(), Unwanted> {
        let ended = loop {
            tokio::select! {
                Some(names) = services.next() => match names {
                    Ok(names) => self.services(&names).await?,
                    Err(ended) => break ended,
                },
                Some(names) = nodes.next() => match names {
                    Ok(names) => self.nodes(&names).await?,
                    Err(ended) => break ended,
                },
                Some(turn) = self.turns.next(), if !self.turns.is_empty() => {
                    // Aborted followers are no longer wanted.
                    let Ok(turn) = turn else { continue };
                    if let Err(ended) = self.turn(turn).await? {
                        break ended;
                    }
                }
            }
        };
        self.send(Change::Ended(ended)).await
    }

    async fn send(&mut self, change: Change) -> Result<(), Unwanted> {
        self.to.send(change).await.map_err(|_| Unwanted)
    }

    fn follow(&mut self, key: Key) {
        if !self.live.contains_key(&key) {
            let follower = match key {
                Key::Report(_) => self.reports.follow_node(self.path(&key)),
                _ => self.store.link.follow_node(self.path(&key)),
            };
            self.go_on(key, follower);
        }
    }

    fn go_on(&mut self, key: Key, mut follower: NodeFollower) {
        let (handle, registration) = AbortHandle::new_pair();
        self.live.insert(key.clone(), handle);
        let turn = async move {
            let node = follower.next().await;
            Turn { key, follower, node }
        };
        self.turns.push(Abortable::new(Box::pin(turn), registration));
    }

    /// Stops following the documents that `wanted` does not select.
    fn keep(&mut self, wanted: impl Fn(&Key) -> bool) {
        for (_, unwanted) in self.live.extract_if(.., |key, _| !wanted(key)) {
            unwanted.abort();
        }
    }

    fn path(&self, key: &Key) -> String {
        let layout = &self.store.layout;
        match key {
            Key::Config => layout.config(),
            Key::Drained => layout.drained(),
            Key::Assignment(service) => layout.vip_assignment(service),
            Key::Holder(service) => layout.vip_holder(service),
            Key::Term(service) => layout.vip_term(service),
            Key::Report(node) => layout.vip_node(node),
        }
    }

    async fn services(&mut self, names: &[String]) -> Result<(), Unwanted> {
        let services: BTreeSet<ServiceName> = parsed("vips", names);
        self.keep(|key| match key {
            Key::Assignment(service) | Key::Holder(service) | Key::Term(service) => {
                services.contains(service)
            }
            Key::Config | Key::Drained | Key::Report(_) => true,
        });
        self.send(Change::Services(services.clone())).await?;
        for service in services {
            self.follow(Key::Assignment(service.clone()));
            self.follow(Key::Holder(service.clone()));
            self.follow(Key::Term(service));
        }
        Ok(())
    }

    async fn nodes(&mut self, names: &[String]) -> Result<(), Unwanted> {
        let nodes: BTreeSet<NodeId> = parsed("vip-nodes", names);
        self.keep(|key| !matches!(key, Key::Report(node) if !nodes.contains(node)));
        self.send(Change::Nodes(nodes.clone())).await?;
        for node in nodes {
            self.follow(Key::Report(node));
        }
        Ok(())
    }

    async fn turn(&mut self, last: Turn) -> Result<Result<(), Ended>, Unwanted> {
        let Turn { key, follower, node } = last;
        let node = match node {
            Ok(node) => node,
            Err(ended) => return Ok(Err(ended)),
        };
        let (path, node) = (follower.path(), node.as_ref());
        let change = match key.clone() {
            Key::Config => {
                let config = document::config(path, node);
                Change::Config(config.map(|found| found.map(shared)))
            }
            Key::Drained => Change::Drained(document::drained(path, node)),
            Key::Assignment(service) => {
                let assignment = document::assignment(path, &service, node);
                Change::Assignment(service, assignment)
            }
            Key::Holder(service) => Change::Holder(service, document::holder(path, node)),
            Key::Term(service) => {
                let term = document::term(node);
                if term.as_ref().is_some_and(|found| found.value == Term::Unknown) {
                    let wait_s = super::GRACE_MAX.as_secs();
                    tracing::warn!(
                        path,
                        wait_s,
                        "a term record was modified or deleted externally; the next holder must wait \
                         before adding the addresses"
                    );
                }
                Change::Term(service, Ok(term))
            }
            Key::Report(of) => {
                let report = document::report(path, &of, node).or_else(|garbage| {
                    tracing::warn!(%garbage, "unreadable node report; treating the node as running but not eligible for any \
                         service");
                    Ok(node.map(|node| document::stand_in(&of, node, &garbage)))
                });
                Change::Report(of, report)
            }
        };
        if let Some(garbage) = change.garbage() {
            tracing::warn!(%garbage, "ignoring an unreadable virtual IP record until it changes");
        }
        self.go_on(key, follower);
        self.send(change).await.map(Ok)
    }
}

impl Change {
    fn garbage(&self) -> Option<&super::Garbage> {
        match self {
            Self::Config(document) => document.as_ref().err(),
            Self::Drained(document) => document.as_ref().err(),
            Self::Assignment(_, document) => document.as_ref().err(),
            Self::Holder(_, document) => document.as_ref().err(),
            Self::Term(_, document) => document.as_ref().err(),
            Self::Report(_, document) => document.as_ref().err(),
            Self::Services(_) | Self::Nodes(_) | Self::Ended(_) => None,
        }
    }
}

fn shared<T>(found: super::Found<T>) -> super::Found<Arc<T>> {
    let super::Found { value, version, mark, owner } = found;
    super::Found { value: Arc::new(value), version, mark, owner }
}

/// Parses the names of services or nodes. Skips invalid ones, and those beyond [`FOLLOWED_MAX`].
fn parsed<T: Ord + std::str::FromStr>(dir: &str, names: &[String]) -> BTreeSet<T> {
    let (good, bad): (Vec<_>, Vec<_>) =
        names.iter().map(|name| name.parse::<T>().map_err(|_| name)).partition(Result::is_ok);
    for name in bad.into_iter().filter_map(Result::err) {
        tracing::warn!(dir, %name, "ignoring a znode that taskd did not create");
    }
    if good.len() > FOLLOWED_MAX {
        tracing::error!(
            dir,
            found = good.len(),
            followed = FOLLOWED_MAX,
            "too many znodes; ignoring those over the limit"
        );
    }
    good.into_iter().filter_map(Result::ok).take(FOLLOWED_MAX).collect()
}
