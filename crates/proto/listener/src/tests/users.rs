//! Tests with several users on one Unix socket. Each user is a thread that has dropped its root privileges.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::thread;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use tempfile::TempDir;

use super::*;

const ROOT: u32 = 0;
const ADA: u32 = 4_001;

/// Starts a node that allows eight open connections and eight handshakes. `None` if this process cannot switch users.
async fn node_with_eight_places() -> Option<(TempDir, JoinSet<()>)> {
    if !geteuid().is_root() {
        harness::skip("connecting as another user requires root");
        return None;
    }
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let limits = Limits { connections_max: 8, handshakes_max: 8 };
    let path = dir.path().join("taskd.sock");
    let mut listener = Listener::bind_unix(&path, identity("server", 1), limits).await.unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let incoming = listener.accept().await;
            connections.spawn(serve(incoming, Follower.serve()));
        }
    });
    Some((dir, tasks))
}

/// Opens a connection as `user`, and sends nothing.
fn silent(dir: &TempDir, user: u32) -> UnixStream {
    let open = || {
        set_thread_groups(&[]).unwrap();
        set_thread_gid(Gid::from_raw(user)).unwrap();
        set_thread_uid(Uid::from_raw(user)).unwrap();
        UnixStream::connect(dir.path().join("taskd.sock")).unwrap()
    };
    let stream = thread::scope(|scope| scope.spawn(open).join().unwrap());
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream
}

/// Returns the node's reason for rejecting the connection. `None` if it was accepted.
fn refused(stream: &mut UnixStream) -> Option<String> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut answer).unwrap();
    match decode(&answer).unwrap() {
        Welcome::Accepted { .. } => None,
        Welcome::Refused { reason, .. } => Some(reason),
    }
}

fn introduce(mut stream: UnixStream) -> Result<UnixStream, String> {
    stream.write_all(&frame(&encode(&hello(&Identity::client(), Service::Leader)).unwrap())).unwrap();
    refused(&mut stream).map_or(Ok(stream), Err)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_user_leaves_places_to_the_others_and_all_of_them_to_root() {
    let Some((dir, mut tasks)) = node_with_eight_places().await else { return };
    let open = |user| introduce(silent(&dir, user));
    let mut held: Vec<_> = (0..2).map(|_| open(ADA).unwrap()).collect();
    assert_eq!(
        open(ADA).unwrap_err(),
        "too many connections (maximum 2 for user 4001): close some connections or retry later"
    );
    for user in [4_002, 4_002, 4_003, 4_003] {
        held.push(open(user).unwrap());
    }
    let full = open(4_004).unwrap_err();
    assert!(full.contains("maximum 6 for all users other than root and the node's user"), "{full}");
    held.extend((0..2).map(|_| open(ROOT).unwrap()));
    assert!(open(ROOT).unwrap_err().starts_with("too many connections (maximum 8 for this node)"));
    tasks.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn who_begins_too_many_connections_ends_only_its_own() {
    let Some((dir, mut tasks)) = node_with_eight_places().await else { return };
    let (of_root, of_another) = (silent(&dir, ROOT), silent(&dir, 4_002));
    let mut of_ada: Vec<_> = (0..20).map(|_| silent(&dir, ADA)).collect();
    assert_eq!(
        refused(&mut of_ada[0]).unwrap(),
        "too many pending handshakes (maximum 2 for user 4001): try again"
    );
    introduce(of_root).unwrap();
    introduce(of_another).unwrap();
    introduce(of_ada.pop().unwrap()).unwrap();
    tasks.shutdown().await;
}
