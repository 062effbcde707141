//! Sessions with the coordination service, for commands that talk to no node.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clock::BootClock;
use coord::{ClientRuntime, Layout, Link, Session};
use node::Tunnel;
use node::config::{self, Config, ConfigError, Coordination, Flags};

use super::args::StoreArgs;
use super::failure::Failure;
use crate::exit::Exit;

/// Default address and root path of the coordination service, which is then on this machine.
const DEFAULT: &str = "127.0.0.1:2181/taskd";

/// Timeout of opening a session.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// Pause between two attempts to connect.
const RETRY: Duration = Duration::from_millis(200);

/// Timeout of closing a session.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);

/// Opens a session with the coordination service, and runs `action` with it on the calling thread.
pub(super) fn on_store<T>(
    args: &StoreArgs,
    action: impl AsyncFnOnce(&Link, &Layout) -> Result<T, Failure>,
) -> Result<T, Failure> {
    on_store_with(args, async |link, options| action(link, &Layout::of(options)).await)
}

/// Does the same as [`on_store`], and passes the options of the session on.
pub(super) fn on_store_with<T>(
    args: &StoreArgs,
    action: impl AsyncFnOnce(&Link, &coord::Options) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let config = config(args.config.as_deref(), args.coordination.as_deref())?;
    let mut options = options(&config.coordination)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::Failure, format!("cannot start the async runtime: {error}")))?;
    let done = runtime.block_on(async {
        let tunnel = Tunnel::of(&config).await;
        let tunnel = tunnel.map_err(|problem| Failure::new(Exit::Usage, problem.to_string()))?;
        if let Some(tunnel) = &tunnel {
            options.hosts = tunnel.hosts();
        }
        let session = connect(&options).await?;
        let done = action(&session.link(), &options).await;
        // The result is valid even if the session is not closed in time.
        drop(session.close(CLOSE_WITHIN).await);
        done
    });
    runtime.shutdown_background();
    done
}

async fn connect(options: &coord::Options) -> Result<Session, Failure> {
    let threads = ClientRuntime::start().map_err(|error| {
        Failure::new(Exit::Failure, format!("cannot start the ZooKeeper client: {error}"))
    })?;
    let deadline = Instant::now() + CONNECT_WITHIN;
    loop {
        match Session::connect(options, Arc::clone(&threads), BootClock::shared()).await {
            Ok(session) => return Ok(session),
            Err(error) if error.is_transient() && Instant::now() < deadline => {}
            Err(error) => return Err(Failure::new(Exit::Unavailable, text::with_causes(&error))),
        }
        tokio::time::sleep(RETRY).await;
    }
}

fn options(coordination: &Coordination) -> Result<coord::Options, Failure> {
    let hosts = coordination.servers();
    let auth = coordination.auth().map_err(|problem| Failure::new(Exit::Usage, problem.to_string()))?;
    Ok(coord::Options {
        session_timeout: coordination.session_timeout,
        tick: coordination.tick,
        margin: coordination.margin(),
        call_deadline: coordination.call_deadline,
        auth,
        ..coord::Options::new(hosts, coordination.root.clone())
    })
}

/// Returns the settings for connecting to the coordination service: from the command line's `flag`, otherwise from a node's
/// configuration `file`. Without both, the service is expected on this machine.
fn config(file: Option<&Path>, flag: Option<&str>) -> Result<Config, Failure> {
    let given = flag.or_else(|| file.is_none().then_some(DEFAULT));
    let mut flags = Flags { coordination: given.map(str::to_owned), ..Flags::default() };
    let mut config = config::load(file, &flags);
    if config.as_ref().is_err_and(|ConfigError(problems)| problems.iter().any(|one| one.key == "node.id")) {
        // The name is not used, and this machine's host name may not be a valid one.
        flags.node_id = Some("reader".to_owned());
        config = config::load(file, &flags);
    }
    config.map_err(|error| Failure::new(Exit::Usage, error.to_string()))
}
