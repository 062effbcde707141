//! The hosts and the coordination server of a lab. Successive cases share them, because a JVM is expensive to start.

use std::net::SocketAddrV4;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use harness::cluster::{Host, Kind, RunDir, Service, Settings};
use harness::{Interrupt, Network};

use super::Options;
use super::case::{Case, Peer};
use super::disk::LoopDisk;
use super::network;
use crate::lab::ZOOKEEPER_PORT;

/// A network with a running coordination server. The fields are in the order in which they have to be dropped.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) service: Service,
    pub(super) net: Arc<Network>,
    /// The disk that the case stalls. A site with a disk serves only that case.
    pub(super) disk: Option<LoopDisk>,
    pub(super) dir: RunDir,
}

impl Site {
    /// Creates a site for `case`, with its files below `scratch`. The server is killed when the calling thread exits.
    pub(super) fn start(
        number: usize,
        case: Case,
        options: &Options,
        scratch: &Path,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let dir = RunDir::create(&scratch.join(format!("site-{number}")))?;
        let disk = case.disk().map(|_| LoopDisk::mount(&dir.path().join("loop"))).transpose()?;
        if let (Some(disk), Some(Peer::ZooKeeper)) = (&disk, case.disk()) {
            disk.link(&dir.path().join(if options.keeper { "keeper" } else { Peer::ZooKeeper.name() }))?;
        }
        let net = Arc::new(network::create(number)?);
        let address = SocketAddrV4::new(network::address(Peer::ZooKeeper), ZOOKEEPER_PORT);
        let (place, client) =
            ((Host::on(&net, Peer::ZooKeeper.name()), address), Host::on(&net, Peer::Client.name()));
        let kind = if options.keeper { Kind::Keeper } else { Kind::ZooKeeper };
        let settings = Settings { heap_mib: 128, ..Settings::DEFAULT };
        let service = Service::prepare(kind, &options.taskd, dir.path(), &[place], client, settings)?;
        let mut site = Self { service, net, disk, dir };
        site.service.start(interrupt)?;
        Ok(site)
    }

    /// Returns whether a further case can run here.
    pub(super) fn suits(&self, case: Case) -> bool {
        self.disk.is_none() && case.disk().is_none()
    }
}
