//! Downgrade test: a released binary opens the data that the current keeper has written.

mod common;

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};

use clock::BootClock;
use common::{Client, create, exists, until};
use keeper::server::{Options, Server};
use keeper::wire::{Acl, Create, Reply, Request, Stat};

/// A process that is killed when the test finishes or panics.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn container(path: &str) -> Request {
    Request::CreateContainer(Create { path: path.to_owned(), data: None, acl: Acl::open(), flags: 4 })
}

async fn stats(client: &mut Client, paths: &[String]) -> Vec<Stat> {
    let mut stats = Vec::new();
    for path in paths {
        let reply = client.call(&exists(path)).await;
        let Ok(Reply::Stat(stat)) = reply else { panic!("{path}: {reply:?}") };
        stats.push(stat);
    }
    stats
}

#[tokio::test]
async fn release_1_and_this_version_can_open_each_others_data_with_containers() {
    // Release 1 does not support containers.
    let Some(binary) = tooling::released::OLDEST.find_or_skip().expect("the released binary") else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let mut options = Options::new(dir.path(), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    options.snapshot_every_txns = 20;
    let start = async |options: &Options| {
        Server::start(options.clone(), BootClock::shared(), [7; 32]).await.expect("the server starts")
    };

    let server = start(&options).await;
    options.listen = server.address();
    let mut client = Client::connect(options.listen).await;
    let mut paths: Vec<_> = (0..30).map(|index| format!("/container-{index}")).collect();
    for path in &paths {
        client.call(&container(path)).await.expect("created");
    }
    client.call(&create("/container-0/child", b"x")).await.expect("created");
    // Some containers are then in a snapshot, and others only in the subsequent log.
    until("a snapshot", async || {
        let names = std::fs::read_dir(dir.path()).expect("the directory").flatten();
        names.map(|entry| entry.file_name()).any(|name| name.to_string_lossy().starts_with("snapshot.0"))
    })
    .await;
    paths.push("/late".to_owned());
    client.call(&container("/late")).await.expect("created");
    let before = stats(&mut client, &paths).await;
    server.stop().await.expect("it stops in order");

    let mut released = Command::new(binary);
    released.arg("keeper").arg("--data-dir").arg(dir.path()).args(["--listen", &options.listen.to_string()]);
    let released = released.env_clear().stdin(Stdio::null()).spawn().expect("the released program starts");
    let released = Process(released);
    until("the released keeper listens", async || {
        tokio::net::TcpStream::connect(options.listen).await.is_ok()
    })
    .await;
    let mut client = Client::connect(options.listen).await;
    assert_eq!(stats(&mut client, &paths).await, before);
    client.call(&create("/late/child", b"x")).await.expect("created");
    let before = stats(&mut client, &paths).await;
    drop(released);

    let server = start(&options).await;
    let mut client = Client::connect(options.listen).await;
    assert_eq!(stats(&mut client, &paths).await, before);
    server.stop().await.expect("it stops in order");
}
