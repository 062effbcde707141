//! A storage daemon that embeds a node. Any node copies volumes, and the leader collects garbage.
//!
//! ```text
//! cargo run -p storage-maintenance                                    # a self-contained demo
//! cargo run -p storage-maintenance -- serve node.toml /mnt/storage    # on each machine
//! cargo run -p storage-maintenance -- copy base clone                 # through the nodes in TASKD_ADDR
//! ```
//!
//! | Module | Shows |
//! |---|---|
//! | [`copy`] | A handler with shared state, a lock and checkpoints, and its unit tests |
//! | [`collector`] | A function that runs only on the leader |
//! | [`storage`] and [`fence`] | Shared storage that checks fencing tokens |
//! | [`demo`] | The typed client, and a failover in one process |

mod collector;
mod copy;
mod demo;
mod fence;
mod storage;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::{Parser, Subcommand};
use taskd::config::{self, Flags, VipBackend};
use taskd::worker::Client;
use taskd::{Config, Node, NodeHandle};
use tokio::signal::unix::{SignalKind, signal};

use crate::copy::CopyVolume;
use crate::storage::Storage;

/// Copies volumes and collects garbage on shared storage. Without a command, runs a short demo.
#[derive(Debug, Parser)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node until SIGTERM or Ctrl-C
    Serve {
        /// Node configuration, in the format of taskd.toml
        config: PathBuf,
        /// Directory that all nodes share; each file in its volumes/ is a volume
        storage: PathBuf,
        /// Pause after each copied chunk, in milliseconds
        #[arg(long, default_value_t = 0)]
        throttle_ms: u64,
    },
    /// Copy a volume through the nodes in TASKD_ADDR, and wait for the result
    Copy {
        /// Name of an existing volume
        source: String,
        /// Name of the new volume
        target: String,
    },
}

#[tokio::main]
async fn main() -> Result<()> {
    match Args::parse().command {
        None => demo::run().await,
        Some(Command::Serve { config, storage, throttle_ms }) => {
            tracing_subscriber::fmt().with_writer(std::io::stderr).init();
            let config = config::load(Some(&config), &Flags::default())?;
            serve(config, Storage::open(&storage, Duration::from_millis(throttle_ms))?).await
        }
        Some(Command::Copy { source, target }) => {
            let task = Client::from_env().await?.enqueue(&CopyVolume { source, target }).await?;
            println!("{}", serde_json::to_string(&task.result().await?)?);
            Ok(())
        }
    }
}

async fn serve(config: Config, storage: Storage) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut node = start(config, storage).await?;
    tokio::select! {
        _ = terminate.recv() => stop(node).await,
        _ = interrupt.recv() => stop(node).await,
        report = node.stopped() => bail!("the node stopped unexpectedly: {report:?}"),
    }
}

async fn start(mut config: Config, storage: Storage) -> Result<NodeHandle> {
    // Commands and virtual IPs need helper processes, which this binary does not provide.
    config.exec.allow = false;
    config.vip.backend = VipBackend::Off;
    let node = Node::builder(config)
        .handler_with(storage.clone(), copy::copy)
        .while_leader(move |leadership| collector::run(storage.clone(), leadership))
        // A blocked thread cannot be killed, so the process must exit before another node takes over.
        .exit_on_hang();
    Ok(node.start().await?)
}

async fn stop(node: NodeHandle) -> Result<()> {
    let report = node.stop().await;
    ensure!(report.is_clean(), "the node did not stop cleanly: {report:?}");
    Ok(())
}
