//! Stops the leader in the middle of a copy. All nodes run in this process, in a temporary directory.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use taskd::worker::Client;
use taskd::{Config, Node, NodeHandle};
use tokio::time::{sleep, timeout};

use crate::copy::{CHUNK_BYTES, CopyVolume};
use crate::storage::Storage;
use crate::{start, stop};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn run() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // This node runs the embedded coordination service. It never leads, and has no handlers.
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let mut config = local(Config::embedded("keeper".parse()?), dir.path());
    config.coordination.embedded_listen = address;
    config.node.eligible = false;
    let keeper = Node::builder(config).start().await?;

    let demo = Box::pin(fail_over(dir.path(), address, Client::new(keeper.address())?));
    timeout(Duration::from_secs(120), demo).await.context("the demo timed out")??;
    stop(keeper).await
}

async fn fail_over(dir: &Path, keeper: SocketAddr, client: Client) -> Result<()> {
    let config = |name: &str| anyhow::Ok(local(Config::new(name.parse()?, keeper.to_string()), dir));
    let storage = Storage::open(dir, Duration::ZERO)?;
    let data: Vec<u8> = (0..100 * CHUNK_BYTES).map(|offset| (offset % 251) as u8).collect();
    fs::write(storage.volume("base")?, &data)?;

    println!("starting n1, which copies slowly");
    let n1 = start(config("n1")?, Storage::open(dir, Duration::from_millis(300))?).await?;
    let task = client.enqueue(&CopyVolume { source: "base".to_owned(), target: "clone".to_owned() }).await?;
    show_collector(&storage, &n1).await?;
    loop {
        if let Some(progress) = task.status().await?.progress {
            println!("  n1 is copying a volume: {progress}");
            break;
        }
        sleep(POLL_INTERVAL).await;
    }

    println!("starting n2, and stopping n1");
    let mut n2 = start(config("n2")?, storage.clone()).await?;
    n2.ready().await;
    stop(n1).await?;
    let copied = task.result().await?;
    println!("  n2 resumed the copy at byte {} of {}", copied.resumed_at, copied.bytes);
    ensure!(fs::read(storage.volume("clone")?)? == data, "the copy differs from its source");
    println!("  the copy matches its source");
    show_collector(&storage, &n2).await?;
    stop(n2).await
}

/// Creates an old staging file, and waits until the collector has removed it.
async fn show_collector(storage: &Storage, node: &NodeHandle) -> Result<()> {
    let garbage = storage.staging().join("abandoned");
    File::create(&garbage)?.set_modified(UNIX_EPOCH)?;
    while garbage.try_exists()? {
        sleep(POLL_INTERVAL).await;
    }
    let leader = node.leader().context("the cluster has no leader")?;
    println!("  {} leads in epoch {}, and collected an abandoned file", leader.node, leader.epoch);
    Ok(())
}

/// Gives a node a free port, and a data directory in `dir`.
fn local(mut config: Config, dir: &Path) -> Config {
    config.node.listen.set_port(0);
    config.node.data_dir = dir.join(config.node.id.as_str());
    config
}
