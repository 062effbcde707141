//! Sessions with the coordination service, for commands that talk to no node.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clock::BootClock;
use coord::{CallFailure, ClientRuntime, Layout, Link, Session};
use ensemble::{Mode, Ports, Silence, Srvr, Word, ask};
use node::Tunnel;
use node::config::{self, Config, ConfigError, Coordination, Flags};
use tokio::runtime::Runtime;

use super::args::StoreArgs;
use super::failure::Failure;
use crate::exit::Exit;

/// Default address and root path of the coordination service, which is then on this machine.
const DEFAULT: &str = "127.0.0.1:2181/taskd";

/// Configuration file of the node that the package installs.
pub(super) const NODE_FILE: &str = "/etc/taskd/taskd.toml";

/// Timeout of querying the server at the default address.
const PROBE_WITHIN: Duration = Duration::from_secs(2);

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
    on_configured(&settings(args)?, action)
}

/// Does the same as [`on_store`], with settings that are already loaded.
pub(super) fn on_configured<T>(
    config: &Config,
    action: impl AsyncFnOnce(&Link, &Layout) -> Result<T, Failure>,
) -> Result<T, Failure> {
    in_session(config, async |link, options| {
        let layout = Layout::of(options);
        let root = layout.root();
        if options.auth.is_none()
            && link.children(root).await.is_err_and(|error| error.failure == CallFailure::NoAuth)
        {
            let message = format!(
                "access to {root} requires the nodes' credentials: add --config with a node configuration file that sets \
                 coordination.auth_file, such as {NODE_FILE}"
            );
            return Err(Failure::new(Exit::Unavailable, message));
        }
        action(link, &layout).await
    })
}

/// Does the same as [`on_store`], and passes the options of the session on.
pub(super) fn on_store_with<T>(
    args: &StoreArgs,
    action: impl AsyncFnOnce(&Link, &coord::Options) -> Result<T, Failure>,
) -> Result<T, Failure> {
    in_session(&settings(args)?, action)
}

/// Returns the settings that the options select. Without options, they are those of the node that is installed on this machine.
pub(super) fn settings(args: &StoreArgs) -> Result<Config, Failure> {
    let installed = Path::new(NODE_FILE);
    if args.config.is_none() && args.coordination.is_none() && installed.exists() {
        let response =
            runtime()?.block_on(ask("127.0.0.1", Ports::default().client, Word::Srvr, PROBE_WITHIN));
        if !is_separate(response) {
            return config(Some(installed), None);
        }
    }
    config(args.config.as_deref(), args.coordination.as_deref())
}

/// Returns whether the server at the [`DEFAULT`] address, given its response to `srvr`, may be unrelated to the installed node: a
/// keeper that was started to test a restore, for example. Commands without options have always used such a server.
fn is_separate(response: Result<String, Silence>) -> bool {
    !matches!(
        response.map(|text| Srvr::parse(&text)),
        Err(Silence::Refused) | Ok(Srvr::NoQuorum | Srvr::Serves { mode: Mode::Leader | Mode::Follower, .. })
    )
}

pub(super) fn runtime() -> Result<Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::new(Exit::Failure, format!("cannot start the async runtime: {error}")))
}

fn in_session<T>(
    config: &Config,
    action: impl AsyncFnOnce(&Link, &coord::Options) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut options = options(&config.coordination)?;
    let runtime = runtime()?;
    let done = runtime.block_on(async {
        let tunnel = Tunnel::of(config).await;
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
    // The package's unit supplies a default for exec.user, so a file without that key is valid. No task runs here.
    let load = |flags: &Flags| config::load_for(file, flags, Some("nobody"));
    let mut config = load(&flags);
    if config.as_ref().is_err_and(|ConfigError(problems)| problems.iter().any(|one| one.key == "node.id")) {
        // The name is not used, and this machine's host name may not be a valid one.
        flags.node_id = Some("reader".to_owned());
        config = load(&flags);
    }
    config.map_err(|error| Failure::new(Exit::Usage, error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standalone_server_at_the_default_address_takes_precedence_over_the_installed_node() {
        let serves = |mode| Ok(format!("Zookeeper version: 3.8.0\nZxid: 0x1\nMode: {mode}\n"));
        let rows = [
            (Err(Silence::Refused), false),
            (serves("follower"), false),
            (serves("leader"), false),
            (serves("standalone"), true),
            (Err(Silence::Closed), true),
        ];
        for (response, expected) in rows {
            assert_eq!(is_separate(response.clone()), expected, "{response:?}");
        }
    }
}
