//! Adding credentials to an open cluster: sessions follow the ACL of the cluster record, and all nodes are protected or reopened.

use std::sync::Arc;

use clock::BootClock;
use coord::{
    Access, AccessError, CallError, CallFailure, Changed, ClientRuntime, Layout, Mode, Op, Options,
    Protection, ReadBack, Session, Undo, Write, change_access, open_node,
};

use crate::common::{SOON, options, session};

async fn member(hosts: &str, password: &str, protection: &Protection) -> Session {
    let auth = Some(("digest".to_owned(), format!("taskd:{password}").into_bytes()));
    let options = Options { auth, protection: protection.clone(), ..options(hosts) };
    Session::connect(&options, ClientRuntime::start().unwrap(), BootClock::shared()).await.unwrap()
}

async fn create(session: &Session, path: &str) {
    let ops = vec![Op::Create { path: path.to_owned(), data: b"1".to_vec(), mode: Mode::Persistent }];
    let read_back = ReadBack::Data { path: path.to_owned(), data: b"1".to_vec() };
    session.link().write(Write { ops, read_back, undo: Undo::Keep }, SOON).await.unwrap();
}

/// Returns whether a znode exists. The session's server may lag behind the one that another session has written to.
async fn read(session: &Session, path: &str) -> Result<bool, CallError> {
    session.link().sync("/").await?;
    Ok(session.link().get(path).await?.is_some())
}

#[tokio::test]
async fn an_open_cluster_is_protected_and_opened_again() {
    let coordinator = harness::coordinator().await;
    let (hosts, layout) = (coordinator.hosts(), Layout::new("/test/taskd"));
    let stranger = session(&hosts).await;
    create(&stranger, &layout.cluster()).await;
    let (shared, other) = (Protection::default(), Protection::default());
    let ours = member(&hosts, "right", &shared).await;
    let segment = |n: u32| format!("{}/log-{n:010}", layout.log_dir());
    create(&ours, &segment(1)).await;
    assert!(shared.is_open(), "its record is open");
    assert!(read(&stranger, &segment(1)).await.unwrap(), "members without credentials can read");
    assert_eq!(open_node(&ours.link(), &layout).await.unwrap().as_deref(), Some("/test/taskd"));

    // The record's ACL applies to both existing and new sessions.
    let link = ours.link();
    let refused = change_access(&link, &layout, Access::Credentials, |_| {}).await;
    assert_eq!(refused, Err(AccessError::Overruled), "the record is still open");
    link.set_access(&layout.cluster(), Access::Credentials).await.unwrap();
    assert_eq!(link.learn_access().await, Ok(Access::Credentials));
    create(&ours, &segment(2)).await;
    let mut told = Vec::new();
    let done =
        change_access(&link, &layout, Access::Credentials, |progress| told.push(progress)).await.unwrap();
    assert_eq!(told.last().map(|told| told.changed + 1), Some(done.changed), "the root is the last");
    assert_eq!(open_node(&link, &layout).await, Ok(None));
    for path in [layout.root().to_owned(), layout.epoch(), segment(1), segment(2)] {
        assert_eq!(read(&stranger, &path).await.unwrap_err().failure, CallFailure::NoAuth, "{path}");
    }
    let again = change_access(&link, &layout, Access::Credentials, |_| {}).await.unwrap();
    assert_eq!(again.changed, 0);

    // A session with other credentials can neither read the record nor open it to all clients.
    let wrong = member(&hosts, "wrong", &other).await;
    assert!(!other.is_open());
    let foreign = wrong.link().set_access(&layout.cluster(), Access::Everybody).await;
    assert_eq!(foreign, Err(AccessError::Foreign { path: layout.cluster() }));

    link.set_access(&layout.cluster(), Access::Everybody).await.unwrap();
    assert_eq!(link.learn_access().await, Ok(Access::Everybody));
    let Changed { changed, .. } = change_access(&link, &layout, Access::Everybody, |_| {}).await.unwrap();
    assert!(changed > 10, "{changed}");
    assert!(read(&stranger, &segment(2)).await.unwrap());
    for session in [ours, wrong, stranger] {
        session.close(SOON).await.unwrap();
    }
}

#[tokio::test]
async fn a_node_can_keep_its_data_open() {
    let coordinator = harness::coordinator().await;
    let (hosts, layout) = (coordinator.hosts(), Layout::new("/test/taskd"));
    let open = Arc::new(member(&hosts, "right", &Protection::kept_open()).await);
    layout.ensure(&open.link()).await.unwrap();
    let stranger = session(&hosts).await;
    assert!(read(&stranger, &layout.epoch()).await.unwrap());
    stranger.close(SOON).await.unwrap();
}
