//! A storage maintenance daemon: it scrubs volumes and rotates their snapshots.
//!
//! ```text
//! cargo run -p storage-maintenance                                   runs a short demonstration and exits
//! cargo run -p storage-maintenance -- --serve /srv/v1 /srv/v2        runs as a daemon until SIGTERM or Ctrl-C
//! ```
//!
//! | module | what it shows |
//! |---|---|
//! | [`guard`] | fencing tokens: the last line of defense for shared storage |
//! | [`scrub`] | progress, checkpoints and cancelable blocking work |
//! | [`rotate`] | a scheduled task that survives a crash at any point |
//! | [`demo`] | the typed client |

mod demo;
mod guard;
mod rotate;
mod scrub;
mod volume;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Parser;
use taskd::client::{Client, Schedule, Task};
use taskd::proto::schedule::{Misfire, Overlap};
use taskd::{Config, HangPolicy, Node, NodeHandle, Wedge};
use tokio::signal::unix::{SignalKind, signal};

use crate::rotate::{Rotate, Rotation};
use crate::scrub::{Scrub, Scrubber};

/// Scrubs volumes and rotates their snapshots. Without options, runs a short demonstration and exits.
#[derive(Debug, Parser)]
struct Args {
    /// Maintain the volumes as a daemon until SIGTERM or Ctrl-C
    #[arg(long, requires = "volumes")]
    serve: bool,
    /// Directories to maintain; with several nodes, use shared storage mounted at the same path
    volumes: Vec<PathBuf>,
    /// Node name, unique to each machine
    #[arg(long, default_value = "n1")]
    node: String,
    /// Address to listen on for `taskd --addr` and other clients
    #[arg(long, default_value = "127.0.0.1:10601")]
    listen: SocketAddr,
    /// Data directory of the node
    #[arg(long, default_value = "storage-maintenance.data")]
    data_dir: PathBuf,
    /// ZooKeeper ensemble shared by the nodes [default: a single node with an embedded service]
    #[arg(long, value_name = "HOST:PORT,..")]
    zookeeper: Option<String>,
    /// Cron expression for snapshot rotation, with an optional seconds field
    #[arg(long, default_value = "0 * * * *")]
    rotate: String,
    /// Cron expression for scrubbing
    #[arg(long, default_value = "30 3 * * SUN")]
    scrub: String,
    /// Number of snapshots to keep
    #[arg(long, default_value_t = 24)]
    keep: usize,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    if !args.serve {
        return demo::run().await;
    }
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    serve(args).await
}

/// Starts a node with both task kinds registered.
async fn start(config: Config) -> Result<NodeHandle> {
    let builder = Node::builder(config)
        .service(scrub::KIND, Scrubber)
        .service(rotate::KIND, Rotation)
        .on_hang(Arc::new(EndProcess));
    Ok(builder.start().await?)
}

async fn serve(args: Args) -> Result<()> {
    // From here on, these signals no longer terminate the process.
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let id = args.node.parse()?;
    let mut config = match &args.zookeeper {
        Some(hosts) => Config::new(id, hosts.as_str()),
        None => Config::embedded(id),
    };
    config.coordination.embedded_listen = "127.0.0.1:0".parse()?;
    config.node.listen = args.listen;
    config.node.data_dir.clone_from(&args.data_dir);
    let mut node = start(config).await?;
    let address = node.address().to_owned();

    let signal = tokio::select! {
        set_up = set_up(&mut node, &address, &args) => match set_up {
            Ok(()) => {
                println!("serving {} volumes on {address}", args.volumes.len());
                tokio::select! { _ = terminate.recv() => "SIGTERM", _ = interrupt.recv() => "SIGINT" }
            }
            Err(error) => {
                node.stop().await;
                return Err(error);
            }
        },
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    };
    println!("{signal}: stopping");
    let report = node.stop().await;
    if !report.is_clean() {
        bail!("the node did not shut down cleanly: {report:?}");
    }
    println!("stopped after {:?}", report.took);
    Ok(())
}

/// Adds the schedules. Every node calls this; existing schedules are left unchanged.
async fn set_up(node: &mut NodeHandle, address: &str, args: &Args) -> Result<()> {
    tokio::time::timeout(Duration::from_secs(60), node.ready())
        .await
        .context("timed out after 60s waiting for a leader")?;
    let client = Client::connect(address.parse()?).await?;
    for volume in &args.volumes {
        let volume =
            volume.canonicalize().with_context(|| format!("cannot open volume {}", volume.display()))?;
        let name = name_of(&volume);
        let rotate = Task::new(rotate::KIND, &Rotate { volume: volume.clone(), keep: args.keep })?
            .name(format!("rotate {}", volume.display()))
            .lock(lock(&volume))
            .retries(3);
        let rotate = Schedule::new(format!("rotate-{name}").parse()?, &args.rotate, rotate);
        client.put_schedule(rotate.overlap(Overlap::Forbid)).await?;
        let scrub = Task::new(scrub::KIND, &Scrub { volume: volume.clone(), pause_ms: 0 })?
            .name(format!("scrub {}", volume.display()))
            .lock(lock(&volume))
            .priority(-10)
            .retries(10)
            // Time out if the disk hangs.
            .progress_timeout(Duration::from_secs(600));
        let scrub = Schedule::new(format!("scrub-{name}").parse()?, &args.scrub, scrub);
        // Skip a weekly scrub that is more than a day late.
        let scrub = scrub.overlap(Overlap::Forbid).misfire(Misfire::Skip, Duration::from_secs(24 * 3600));
        client.put_schedule(scrub).await?;
    }
    client.close().await;
    Ok(())
}

/// Returns the lock key held by every task that writes to a volume.
fn lock(volume: &Path) -> String {
    format!("volume/{}", name_of(volume))
}

/// Returns a name for a volume that is valid in a schedule name: the last path component and a hash of the full path.
fn name_of(volume: &Path) -> String {
    let hash = crc32fast::hash(volume.as_os_str().as_encoded_bytes());
    let last = volume.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let last: String = last.chars().filter(char::is_ascii_alphanumeric).take(40).collect();
    format!("{last}-{hash:08x}").trim_start_matches('-').to_owned()
}

/// Terminates the process if the node hangs, so that its work cannot overlap with work that another node has taken over.
#[derive(Debug)]
struct EndProcess;

impl HangPolicy for EndProcess {
    fn abandon(&self, wedge: &Wedge) {
        eprintln!("terminating the process: {wedge}");
        std::process::abort();
    }
}
