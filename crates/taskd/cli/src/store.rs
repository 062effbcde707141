//! Sessions with the coordination service, for commands that bypass the nodes.

use std::io::ErrorKind;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clock::BootClock;
use coord::{CallFailure, ClientRuntime, Layout, Link, Session};
use ensemble::{Mode, Ports, Silence, Srvr, Word, query};
use node::Tunnel;
use node::config::{Config, ConfigError, Coordination, Flags};
use tokio::runtime::Runtime;

use super::args::StoreArgs;
use super::failure::Failure;
use super::output;
use crate::exit::Exit;

/// The default address and root path of the coordination service.
const DEFAULT: &str = "127.0.0.1:2181/taskd";

/// Configuration file of the node that the package installs.
pub(super) const NODE_FILE: &str = "/etc/taskd/taskd.toml";

/// The timeout for querying the server at the default address.
const PROBE_WITHIN: Duration = Duration::from_secs(2);

/// The timeout for opening a session.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// Pause between two attempts to connect.
const RETRY: Duration = Duration::from_millis(200);

/// The timeout for closing a session.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);

/// Whether a command deletes or exposes a cluster's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Ordinary,
    Destructive,
}

/// The kind of server that is listening at the [`DEFAULT`] address.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Listener {
    Nothing,
    /// A member of a ZooKeeper ensemble.
    Member,
    /// A server that may be unrelated to the installed node, such as a keeper that was started to test a restore. For
    /// compatibility, commands without options use such a server.
    Separate,
    /// A server that does not respond, and may still be starting.
    Silent(Silence),
}

/// Opens a session with the coordination service, and runs `action` with it on the calling thread.
pub(super) fn on_store<T>(
    args: &StoreArgs,
    action: impl AsyncFnOnce(&Link, &Layout) -> Result<T, Failure>,
) -> Result<T, Failure> {
    on_configured(&settings(args, Effect::Ordinary)?, action)
}

/// Like [`on_store`], but with settings that are already loaded.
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

/// Like [`on_store`], but passes the session's options to `action`.
pub(super) fn on_store_with<T>(
    args: &StoreArgs,
    effect: Effect,
    action: impl AsyncFnOnce(&Link, &coord::Options) -> Result<T, Failure>,
) -> Result<T, Failure> {
    in_session(&settings(args, effect)?, action)
}

/// Returns the settings that the options select. Without options, they are those of the node that is installed on this machine.
pub(super) fn settings(args: &StoreArgs, effect: Effect) -> Result<Config, Failure> {
    let file = Path::new(NODE_FILE);
    if args.config.is_none() && args.coordination.is_none() && is_readable(file) {
        let response =
            runtime()?.block_on(query("127.0.0.1", Ports::default().client, Word::Srvr, PROBE_WITHIN));
        if let Some(config) = installed(file, &listener(response), effect)? {
            output::eprint_line(&format!("using {NODE_FILE}"));
            return Ok(config);
        }
    }
    config(args.config.as_deref(), args.coordination.as_deref())
}

fn is_readable(file: &Path) -> bool {
    file.exists() && !is_denied(file)
}

fn is_denied(file: &Path) -> bool {
    std::fs::File::open(file).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

/// Classifies the response to `srvr`.
fn listener(response: Result<String, Silence>) -> Listener {
    match response.map(|text| Srvr::parse(&text)) {
        Err(Silence::NotListening) => Listener::Nothing,
        Err(silence) => Listener::Silent(silence),
        Ok(Srvr::NoQuorum | Srvr::Serves { mode: Mode::Leader | Mode::Follower | Mode::Observer, .. }) => {
            Listener::Member
        }
        Ok(_) => Listener::Separate,
    }
}

/// Returns the settings in the installed node's `file` for a command without options, or `None` if [`DEFAULT`] applies.
fn installed(file: &Path, listener: &Listener, effect: Effect) -> Result<Option<Config>, Failure> {
    let path = file.display();
    let choose =
        format!("specify --config {path} for the installed node's cluster, or --coordination HOSTS/ROOT");
    match listener {
        Listener::Separate => return Ok(None),
        Listener::Silent(silence) => {
            let message = format!("cannot identify the server at 127.0.0.1:2181 ({silence}): {choose}");
            return Err(Failure::new(Exit::Unavailable, message));
        }
        Listener::Nothing | Listener::Member => {}
    }
    // A user who cannot read the credentials can still use the same cluster if its data is open.
    if node_config::declared(file).is_some_and(|Config { coordination, .. }| {
        coordination.auth_file.as_deref().is_some_and(is_denied) && is_default(&coordination, listener)
    }) {
        return Ok(None);
    }
    let config = config(Some(file), None)?;
    if effect == Effect::Destructive && !is_default(&config.coordination, listener) {
        let message = format!(
            "this operation is destructive, and {path} specifies a cluster other than {DEFAULT}: {choose}"
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    Ok(Some(config))
}

/// Returns true if `coordination` selects the same data as [`DEFAULT`]: by that address, or by the ensemble of the server there.
fn is_default(coordination: &Coordination, listener: &Listener) -> bool {
    // The data of a stopped embedded keeper is opened directly, not through an address.
    if coordination.embedded {
        return false;
    }
    let (servers, root) = (coordination.servers(), &coordination.root);
    if format!("{servers}{root}") == DEFAULT {
        return true;
    }
    // With TLS, the file lists the secure ports.
    let is_listener = |address: SocketAddr| {
        (coordination.tls || address.port() == Ports::default().client) && coord::is_local(address)
    };
    *listener == Listener::Member
        && *root == Coordination::default().root
        && servers.split(',').filter_map(|server| server.to_socket_addrs().ok()).flatten().any(is_listener)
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
        let session = connect(&options, tunnel.as_ref()).await?;
        let done = action(&session.link(), &options).await;
        // The result is valid even if the session is not closed in time.
        drop(session.close(CLOSE_WITHIN).await);
        done
    });
    runtime.shutdown_background();
    done
}

async fn connect(options: &coord::Options, tunnel: Option<&Tunnel>) -> Result<Session, Failure> {
    let threads = ClientRuntime::start().map_err(|error| {
        Failure::new(Exit::Failure, format!("cannot start the ZooKeeper client: {error}"))
    })?;
    threads.set_routes(&tunnel.map(tunnel::routes).unwrap_or_default());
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

/// Returns the settings for connecting to the coordination service: from the command line's `flag`, or else from a node's
/// configuration `file`. If both are missing, the service is expected on this machine.
fn config(file: Option<&Path>, flag: Option<&str>) -> Result<Config, Failure> {
    let given = flag.or_else(|| file.is_none().then_some(DEFAULT));
    let mut flags = Flags { coordination: given.map(str::to_owned), ..Flags::default() };
    // The package's unit supplies a default for exec.user, so a file without that key is valid. No task runs here.
    let load = |flags: &Flags| node_config::load_for_coordination(file, flags, Some("nobody"));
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

    fn select(text: &str, listener: &Listener, effect: Effect) -> Result<Option<Config>, Failure> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("taskd.toml");
        std::fs::write(&file, text).unwrap();
        installed(&file, listener, effect)
    }

    #[test]
    fn the_server_at_the_default_address_is_classified() {
        let serves = |mode| Ok(format!("Zookeeper version: 3.8.0\nZxid: 0x1\nMode: {mode}\n"));
        let rows = [
            (Err(Silence::NotListening), Listener::Nothing),
            (serves("follower"), Listener::Member),
            (serves("leader"), Listener::Member),
            (serves("standalone"), Listener::Separate),
            (Err(Silence::Closed), Listener::Silent(Silence::Closed)),
            (Err(Silence::Late), Listener::Silent(Silence::Late)),
        ];
        for (response, expected) in rows {
            assert_eq!(listener(response.clone()), expected, "{response:?}");
        }
    }

    #[test]
    fn a_separate_server_takes_precedence_and_a_silent_one_is_an_error() {
        let text = "coordination.hosts = '127.0.0.1:2181'";
        assert!(matches!(select(text, &Listener::Separate, Effect::Destructive), Ok(None)));
        assert!(select(text, &Listener::Silent(Silence::Late), Effect::Ordinary).is_err());
    }

    #[test]
    fn a_destructive_command_uses_the_installed_file_only_for_the_default_target() {
        let rows = [
            ("hosts = '127.0.0.1:2181'", Listener::Nothing, true),
            ("hosts = '127.0.0.1:2181,127.0.0.2:2181'", Listener::Member, true),
            ("hosts = '127.0.0.1:2181,127.0.0.2:2181'", Listener::Nothing, false),
            ("hosts = '127.0.0.1:2182'", Listener::Member, false),
            ("hosts = '127.0.0.1:2181/production'", Listener::Member, false),
            ("embedded = true", Listener::Nothing, false),
        ];
        for (line, listener, is_allowed) in rows {
            let text = format!("coordination.{line}");
            assert!(matches!(select(&text, &listener, Effect::Ordinary), Ok(Some(_))), "{line}");
            assert_eq!(select(&text, &listener, Effect::Destructive).is_ok(), is_allowed, "{line}");
        }
    }

    #[test]
    fn files_that_the_connection_does_not_need_are_ignored() {
        let text =
            "coordination.hosts = '127.0.0.1:2181'\ntls.cert = '/missing/n.pem'\naccess.file = '/missing/a'";
        assert!(matches!(select(text, &Listener::Member, Effect::Ordinary), Ok(Some(_))));
        assert!(
            select(&format!("{text}\ncoordination.tls = true"), &Listener::Member, Effect::Ordinary).is_err()
        );
    }

    #[test]
    fn an_unreadable_file_is_not_selected() {
        use std::os::unix::fs::PermissionsExt as _;
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(is_readable(file.path()));
        std::fs::set_permissions(file.path(), std::fs::Permissions::from_mode(0o000)).unwrap();
        assert_eq!(is_readable(file.path()), std::fs::read(file.path()).is_ok());
    }
}
