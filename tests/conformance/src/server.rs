//! The keeper and Debian's ZooKeeper, started alike.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use clock::BootClock;
use harness::{Zoo, ZooKeeper};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The unit of session time on both servers: short, so that an expiry does not take long, yet with sessions of up to twenty ticks, which a machine
/// that stands still for a moment does not lose.
const TICK: Duration = Duration::from_millis(500);

/// The interval of a server that is to delete no containers: longer than any comparison.
const NEVER: Duration = Duration::from_secs(24 * 3_600);

/// A server to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// The keeper, in this process.
    #[value(alias = "self")]
    Keeper,
    /// Debian's ZooKeeper, as a child process.
    Zookeeper,
}

/// A server with its data in a temporary directory; both are gone when this is dropped.
#[derive(Debug)]
pub(crate) struct Server {
    address: SocketAddr,
    what: What,
    runtime: Runtime,
}

#[derive(Debug)]
enum What {
    Keeper {
        /// `None` only while it is started again.
        server: Option<keeper::server::Server>,
        dir: TempDir,
        container_check_interval: Duration,
    },
    ZooKeeper(ZooKeeper),
}

impl Server {
    /// Starts a fresh server that deletes no containers, and waits until it serves.
    pub(crate) fn start(kind: Kind) -> Result<Self> {
        Self::start_sweeping(kind, NEVER)
    }

    /// Starts a fresh server that deletes empty containers at an interval, and waits until it serves.
    pub(crate) fn start_sweeping(kind: Kind, container_check_interval: Duration) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        match kind {
            Kind::Keeper => {
                let dir = tempfile::Builder::new().prefix("keeper-").tempdir()?;
                let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
                let server = runtime.block_on(keeper(&dir, address, container_check_interval))?;
                let address = server.address();
                let what = What::Keeper { server: Some(server), dir, container_check_interval };
                Ok(Self { address, what, runtime })
            }
            Kind::Zookeeper => {
                let zoo = Zoo { tick: TICK, container_check_interval, ..Zoo::default() };
                let server = runtime.block_on(ZooKeeper::start_with(zoo));
                let address = server.hosts().parse().context("ZooKeeper's address")?;
                Ok(Self { address, what: What::ZooKeeper(server), runtime })
            }
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops it politely and starts it again with the same data.
    pub(crate) fn restart(&mut self) -> Result<()> {
        match &mut self.what {
            What::ZooKeeper(server) => self.runtime.block_on(async {
                server.stop().await;
                server.start_again().await;
            }),
            What::Keeper { server, dir, container_check_interval } => self.runtime.block_on(async {
                if let Some(server) = server.take() {
                    server.stop().await?;
                }
                *server = Some(keeper(dir, self.address, *container_check_interval).await?);
                anyhow::Ok(())
            })?,
        }
        Ok(())
    }
}

async fn keeper(
    dir: &TempDir,
    address: SocketAddr,
    container_check_interval: Duration,
) -> Result<keeper::server::Server> {
    let mut options = keeper::server::Options::new(dir.path(), address);
    options.core.tick = TICK;
    options.core.container_check_interval = container_check_interval;
    // Often enough that a restart reads one.
    options.snapshot_every_txns = 10_000;
    // No run depends on the passwords that are drawn from this.
    let seed = [7; 32];
    keeper::server::Server::start(options, BootClock::shared(), seed)
        .await
        .context("the keeper does not start")
}
