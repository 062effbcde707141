//! Startup: removes the addresses of an earlier incarnation before the node joins.

use std::time::Duration;

use ordered::CollectMap as _;
use tokio::sync::watch;

use super::{Driver, Mode};
use crate::checks::Links;
use crate::clean::{self, Cleaned};
use crate::error::CleanFailure;
use crate::handle::Handle;
use crate::local_db::LocalDb;
use crate::net::{BackendKind, Watch};
use crate::options::Options;

/// Upper bound on the time for listing the kernel's addresses during the cleanup at startup.
const CLEAN_WITHIN: Duration = Duration::from_secs(1);

/// Everything that the loop needs to start, such as the open database and the machine's interfaces.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(super) options: Options,
    pub(super) db: LocalDb,
    pub(super) watch: Watch,
    pub(super) links: Links,
    pub(super) cleaned: Cleaned,
}

impl Prepared {
    pub(crate) fn into_driver(self, mode: watch::Receiver<Mode>) -> (Driver, Handle) {
        Driver::new(self, mode)
    }
}

impl Driver {
    /// Removes the addresses that an earlier run of the daemon left, and lists the machine's interfaces.
    pub(crate) async fn prepare(options: Options) -> Result<Prepared, CleanFailure> {
        let db = LocalDb::open(&options.data_dir).await?;
        // The watch starts first, so that no change is missed between the list and the loop.
        let watch = options.backend.watch().await?;
        let cleaned = clean::clean(&*options.backend, &db, CLEAN_WITHIN).await?;
        let links = options.backend.interfaces().await?;
        let links = links.into_iter().map(|link| (link.name.clone(), link)).collect_map();
        if options.backend.kind() == BackendKind::DryRun {
            tracing::warn!(
                target: "vip::driver::prepare::dry_run",
                "virtual IPs are in dry-run mode: network interfaces will not be changed"
            );
        }
        Ok(Prepared { options, db, watch, links, cleaned })
    }
}
