//! Opens the keeper of a stopped single-machine node, so that a snapshot can be saved from it or restored into it.

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use clock::BootClock;
use coord::{Layout, Link};
use keeper::server::{Options, Server};
use node::config::Config;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::store;

/// Subdirectory of a node's data directory that contains the keeper's data.
const KEEPER: &str = "keeper";

/// Subdirectory of a node's data directory that contains the default archive. A restored cluster can continue to use it.
pub(super) const ARCHIVE: &str = "archive";

/// Time for which the keeper's port must refuse connections before the node counts as stopped. It may be restarting.
const STOPPED_AFTER: Duration = Duration::from_secs(1);

/// Pause between two connection attempts.
const RETRY: Duration = Duration::from_millis(100);

/// The timeout for stopping the keeper.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// Operation on the keeper's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Save,
    Restore,
}

/// Runs `action` on the coordination service of `config`. If that is the embedded keeper of a stopped node, this process runs the
/// keeper on a private port until `action` returns.
pub(super) fn on_store<T>(
    mut config: Config,
    purpose: Purpose,
    action: impl AsyncFnOnce(&Link, &Layout) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let coordination = &config.coordination;
    if !coordination.embedded || coordination.hosts.is_some() || !is_stopped(coordination.embedded_listen) {
        return store::on_configured(&config, action);
    }
    let data_dir = &config.node.data_dir;
    check(data_dir, purpose)?;
    let mut options = Options::new(data_dir.join(KEEPER), (Ipv4Addr::LOCALHOST, 0).into());
    options.private = true;
    options.core.tick = coordination.tick;
    let runtime = store::runtime()?;
    let server = runtime.block_on(Server::start(options, BootClock::shared(), rand::random()));
    let server = server.map_err(|error| Failure::new(Exit::Unavailable, text::with_causes(&error)))?;
    config.coordination.embedded_listen = server.address();
    let done = store::on_configured(&config, action);
    // Acknowledged writes are durable, so the result is valid even if the stop fails.
    drop(runtime.block_on(async { tokio::time::timeout(STOP_WITHIN, server.stop()).await }));
    done
}

fn is_stopped(address: SocketAddr) -> bool {
    let deadline = Instant::now() + STOPPED_AFTER;
    while TcpStream::connect_timeout(&address, STOPPED_AFTER)
        .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    {
        if Instant::now() >= deadline {
            return true;
        }
        std::thread::sleep(RETRY);
    }
    false
}

/// Checks that the node can use its data directory after the operation.
fn check(data_dir: &Path, purpose: Purpose) -> Result<(), Failure> {
    let path = data_dir.display();
    let user = nix::unistd::geteuid().as_raw();
    if let Some(owner) = fs::metadata(data_dir).ok().map(|found| found.uid()).filter(|owner| *owner != user) {
        let message = format!(
            "the node is not running: start it, or run this command as the owner of {path} (UID {owner})"
        );
        return Err(Failure::new(Exit::Unavailable, message));
    }
    match purpose {
        Purpose::Save if !data_dir.join(KEEPER).is_dir() => Err(Failure::new(
            Exit::Unavailable,
            format!("the node is not running, and {path} contains no cluster"),
        )),
        // The node could not join the restored cluster, and emptying the directory afterward would delete that cluster.
        Purpose::Restore if !crate::serve::is_unused(data_dir) => Err(Failure::new(
            Exit::Failure,
            format!(
                "{path} contains the data of the previous cluster: move it aside, and run this command again"
            ),
        )),
        Purpose::Save | Purpose::Restore => Ok(()),
    }
}
