//! Debian's ZooKeeper with non-default settings: quotas, a smaller `jute.maxbuffer`, a longer tick and local sessions.

use std::time::Duration;

use crate::common::{SOON, create};
use bytes::Bytes;
use clock::BootClock;
use coord::log::{AppendError, BodyError, Change, LogHandle, LogOptions, TaskLog};
use coord::{
    ClientRuntime, Fence, Layout, LeaseTiming, Limit, Link, Mode, Op, Options, ReadBack, Rejection, Session,
    Undo, Write, WriteError,
};
use harness::{Ensemble, Zoo, ZooKeeper, until};
use proto::status::LogLimit;

/// Far below the default of 1 MiB, and below a full segment.
const REQUEST_BYTES: &str = "jute.maxbuffer=20000";

async fn connect(hosts: &str, root: &str, auth: Option<&str>) -> Session {
    let auth = auth.map(|credentials| ("digest".to_owned(), credentials.as_bytes().to_vec()));
    let options = Options { auth, ..Options::new(hosts, root) };
    let runtime = ClientRuntime::start().unwrap();
    Session::connect(&options, runtime, BootClock::shared()).await.unwrap()
}

/// Opens the log for a term under `root`.
async fn log(link: &Link, root: &str) -> TaskLog {
    let layout = Layout::new(root);
    layout.ensure(link).await.unwrap();
    let fence = Fence { epoch_path: layout.epoch(), version: 0 };
    TaskLog::open(link.clone(), layout, fence, LogOptions::default()).await.unwrap().0
}

fn put(key: u128, bytes: usize) -> Vec<Change> {
    vec![Change { key, revision: 1, body: Some(Bytes::from(vec![7; bytes])), urgent: false }]
}

fn gone(key: u128) -> Vec<Change> {
    vec![Change { key, revision: 2, body: None, urgent: true }]
}

async fn limited(log: &LogHandle, limit: Option<LogLimit>) {
    until(&format!("the log says {limit:?}"), SOON * 2, async || (log.stats().limit == limit).then_some(()))
        .await;
}

/// Writes the same nodes as zkCli's `setquota -B`.
async fn set_quota(link: &Link, path: &str, bytes: u64) {
    let limits = format!("/zookeeper/quota{path}/zookeeper_limits");
    let data = format!("count=-1,bytes=-1=;byteHardLimit={bytes}").into_bytes();
    let exists = link.exists(&limits).await.unwrap().is_some();
    let node = |path: String, data| Op::Create { path, data, mode: Mode::Persistent };
    let ops = if exists {
        vec![Op::Set { path: limits.clone(), data: data.clone(), version: None }]
    } else {
        vec![
            node(format!("/zookeeper/quota{path}"), Vec::new()),
            node(limits.clone(), data.clone()),
            node(format!("/zookeeper/quota{path}/zookeeper_stats"), b"count=0,bytes=0".to_vec()),
        ]
    };
    let read_back = ReadBack::Data { path: limits, data };
    link.write(Write { ops, read_back, undo: Undo::Keep }, SOON).await.unwrap();
}

/// The log stays below the quota, so that it can always be compacted. If the quota is lowered below its size, writes wait.
async fn a_quota_is_a_smaller_budget(hosts: &str) {
    let session = connect(hosts, "/quota/taskd", None).await;
    let link = session.link();
    Layout::new("/quota/taskd").ensure(&link).await.unwrap();
    set_quota(&link, "/quota", 1 << 20).await;
    let log = log(&link, "/quota/taskd").await;
    let handle = log.handle();
    limited(&handle, Some(LogLimit::Quota)).await;
    // Append several times the quota. Deleted keys free space for new ones.
    let (mut live, mut commits) = (Vec::new(), Vec::new());
    let mut refused = 0;
    for key in 0..600 {
        match handle.append(put(key, 10_000)) {
            Ok(commit) => {
                commits.push(commit);
                live.push(key);
            }
            Err(AppendError::Full { budget_bytes, .. }) => {
                assert!((600_000..1 << 20).contains(&budget_bytes), "{budget_bytes}");
                refused += 1;
                let ended = live.drain(..live.len() * 3 / 4);
                commits.extend(ended.map(|key| handle.append(gone(key)).expect("ends are taken")));
                for commit in commits.drain(..) {
                    commit.await.unwrap();
                }
            }
            Err(error) => panic!("{error}"),
        }
    }
    for commit in commits {
        commit.await.unwrap();
    }
    assert!(refused > 3 && live.len() > 10, "refused {refused} times, {} are left", live.len());

    set_quota(&link, "/quota", 1_000).await;
    let mut waiting = handle.append(gone(live[0])).unwrap();
    limited(&handle, Some(LogLimit::QuotaExceeded)).await;
    assert_eq!(handle.room(), 0);
    assert!(futures::FutureExt::now_or_never(&mut waiting).is_none(), "it is neither written nor given up");
    set_quota(&link, "/quota", 2 << 20).await;
    tokio::time::timeout(SOON, waiting).await.expect("it is tried again").unwrap();
    assert_eq!(*handle.failure().borrow(), None, "the term goes on");
    log.stop(SOON).await.unwrap();
    session.close(SOON).await.unwrap();
}

/// Segments shrink to the request limit, and a write that cannot shrink reports the limit.
async fn requests_are_as_small_as_the_servers_want_them(hosts: &str) {
    let session = connect(hosts, "/requests/taskd", None).await;
    let link = session.link();
    let log = log(&link, "/requests/taskd").await;
    let handle = log.handle();
    let commits: Vec<_> = (0..100).map(|key| handle.append(put(key, 1_500)).unwrap()).collect();
    for commit in commits {
        tokio::time::timeout(SOON * 2, commit).await.expect("it is written in the end").unwrap();
    }
    assert_eq!(handle.stats().limit, None);

    let body = handle.put_body(1, Bytes::from(vec![7; 50_000])).await.unwrap_err();
    assert!(matches!(body, BodyError::Limit(Limit::RequestBytes { bytes: 50_000 })), "{body}");
    let path = "/requests/taskd/config".to_owned();
    let set = Op::Set { path: path.clone(), data: vec![7; 50_000], version: None };
    let read_back = ReadBack::Data { path, data: vec![7; 50_000] };
    let written = link.write(Write { ops: vec![set], read_back, undo: Undo::Keep }, SOON).await;
    let Err(WriteError::Rejected { reason, .. }) = written else { panic!("{written:?}") };
    assert!(matches!(Limit::behind(&reason), Some(Limit::RequestBytes { .. })), "{reason}");

    let mut waiting = handle.append(put(1_000, 40_000)).unwrap();
    limited(&handle, Some(LogLimit::RequestBytes)).await;
    assert!(futures::FutureExt::now_or_never(&mut waiting).is_none());
    assert_eq!(*handle.failure().borrow(), None);
    drop(log);
    session.close(SOON).await.unwrap();
}

/// Other applications can create siblings of the root, but cannot read below it without the credentials.
async fn only_the_root_is_closed(hosts: &str) {
    let ours = connect(hosts, "/apps/prod/taskd", Some("taskd:secret")).await;
    Layout::new("/apps/prod/taskd").ensure(&ours.link()).await.unwrap();
    let theirs = connect(hosts, "/apps/prod/other", Some("other:secret")).await;
    Layout::new("/apps/prod/other").ensure(&theirs.link()).await.unwrap();
    for path in ["/apps", "/apps/prod"] {
        theirs.link().children(path).await.unwrap();
    }
    let closed = theirs.link().children("/apps/prod/taskd").await.unwrap_err();
    assert_eq!(closed.failure, coord::CallFailure::NoAuth);
    // `exposed` reports world-writable nodes regardless of the caller's credentials.
    let open = connect(hosts, "/open/taskd", None).await;
    Layout::new("/open/taskd").ensure(&open.link()).await.unwrap();
    let runtime = ClientRuntime::start().unwrap();
    for (root, exposed) in
        [("/apps/prod/taskd", None), ("/nowhere", None), ("/open/taskd", Some("/open/taskd"))]
    {
        let auth = Some(("digest".to_owned(), b"taskd:secret".to_vec()));
        let found = coord::exposed(&Options { auth, ..Options::new(hosts, root) }, &runtime).await.unwrap();
        assert_eq!(found.first().map(String::as_str), exposed, "{found:?}");
    }
    for session in [ours, theirs, open] {
        session.close(SOON).await.unwrap();
    }
}

/// A server grants a session timeout of at least two ticks.
async fn a_longer_tick_shortens_the_lease(hosts: &str) {
    let session = connect(hosts, "/tick/taskd", None).await;
    let Options { session_timeout, margin, tick, .. } = Options::new(hosts, "/tick/taskd");
    let granted = session.link().session_timeout();
    assert!(granted > session_timeout, "{granted:?}");
    let timing = LeaseTiming::granted(granted, session_timeout, margin, tick);
    assert!(timing.term() + TICK <= granted, "{timing:?}");
    session.close(SOON).await.unwrap();
}

/// A tick longer than [`Options::new`] assumes.
const TICK: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: starts ZooKeeper"]
async fn quotas_small_requests_long_ticks_and_shared_parents() {
    if let Some(reason) = harness::missing() {
        return harness::skip(&reason);
    }
    let properties = &["zookeeper.enforceQuota=true", REQUEST_BYTES];
    let server = ZooKeeper::start_with(Zoo { tick: TICK, properties, ..Zoo::default() }).await;
    let hosts = server.hosts();
    tokio::join!(
        a_quota_is_a_smaller_budget(&hosts),
        requests_are_as_small_as_the_servers_want_them(&hosts),
        only_the_root_is_closed(&hosts),
        a_longer_tick_shortens_the_lease(&hosts),
    );
}

#[tokio::test]
#[ignore = "long: starts ZooKeeper"]
async fn a_local_session_is_told_apart() {
    if let Some(reason) = harness::missing() {
        return harness::skip(&reason);
    }
    let settings = "localSessionsEnabled=true\nstandaloneEnabled=false\n";
    let ensemble = Ensemble::start_with(Zoo { settings, ..Zoo::default() }, 1).await;
    let session = crate::common::session(ensemble.hosts()).await;
    let path = "/test/mine".to_owned();
    let ops = vec![create(&path, Mode::Ephemeral)];
    let write = Write { ops, read_back: ReadBack::OwnEphemeral { path }, undo: Undo::DeleteOwn };
    let refused = session.link().write(write, SOON).await.unwrap_err();
    assert_eq!(
        refused,
        WriteError::Rejected { op: 0, reason: Rejection::Other(Limit::LocalSession.to_string()) }
    );
    assert!(refused.to_string().contains("localSessionsUpgradingEnabled"), "{refused}");
    session.close(SOON).await.unwrap();
}
