//! The examination: starts every reader at once, each with its own deadline, and hands the facts to the judges.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use ::clock::Clock as _;
use client::{CallError, Client};
use nix::unistd::{Uid, User};
use node_config::Tls;
use proto::status::ClusterStatus;
use tunnel::Tunnel;

use crate::coordination;
use crate::facts::daemon::Daemon;
use crate::facts::directory::Directory;
use crate::facts::unit::Unit;
use crate::facts::{
    certificate, clock, credentials, daemon, directory, network, packages, sync, unit, volume,
};
use crate::judge;
use crate::judge::addresses::Right;
use crate::report::Report;
use crate::settings::Settings;

/// Upper bound on reading one fact about this machine. A disk that does not answer must not hold up the rest.
const READ_WITHIN: Duration = Duration::from_millis(1_800);

/// Upper bound on asking a node for the cluster's status, which asks the other nodes in turn.
const ASK_WITHIN: Duration = Duration::from_secs(5);

/// Facts about the node of this machine that more than one check needs.
#[derive(Debug, Default)]
struct Own {
    daemon: Option<Daemon>,
    directory: Option<Directory>,
    units: Vec<Unit>,
    /// True if a node has run with this data directory.
    has_run: bool,
}

impl Own {
    fn read(dir: &Path) -> Self {
        Self {
            daemon: daemon::read(dir),
            directory: directory::read(dir).ok().flatten(),
            units: unit::find(Path::new("/")),
            has_run: dir.join("lock").exists(),
        }
    }

    /// Returns the unit that runs the node with these settings.
    fn unit(&self, settings: &Settings) -> Option<&Unit> {
        let file = settings.file.as_ref().ok()?;
        self.units.iter().find(|unit| unit.flag("--config").is_some_and(|config| Path::new(config) == file))
    }
}

/// Examines this machine, without asking a node or the coordination service.
///
/// A reader that hangs in the kernel keeps its thread: end the runtime with `shutdown_background`.
pub async fn machine(settings: &Settings) -> Report {
    look(settings).await.0
}

/// Examines this machine, its coordination service, and the cluster that `client` reaches.
pub async fn everything(settings: &Settings, client: &Client) -> Report {
    // Without it, its servers are found silent, and the configuration is what says why.
    let tunnel = Tunnel::of(&settings.config).await.ok().flatten();
    let mut named = settings.ensemble();
    if let (Some(named), Some(tunnel)) = (&mut named, &tunnel) {
        named.hosts = tunnel.hosts();
    }
    let ((machine, own), cluster, seen) = tokio::join!(look(settings), ask(client), async {
        match &named {
            Some(options) => Some(coordination::look(options).await),
            None => None,
        }
    });
    let status = cluster.as_ref().ok();
    let seen = match (seen, status.and_then(|status| coordination::of_status(settings, status))) {
        (Some(seen), _) => Some(seen),
        (None, Some(options)) => Some(coordination::look(&options).await),
        (None, None) => None,
    };
    let is_private = own.directory.as_ref().is_some_and(|found| found.is_private);
    let coordination = seen.map(|seen| coordination::judge(&seen, settings, status, is_private));
    let cluster = match &cluster {
        Ok(status) => judge::cluster::cluster(status),
        Err(_) if settings.is_known() && own.has_run && own.daemon.is_none() => {
            judge::cluster::down(&settings.name(), own.unit(settings).map(|unit| unit.name.as_str()))
        }
        Err(why) => Report::unchecked("cluster", why),
    };
    Report::all([cluster, coordination.unwrap_or_default(), machine])
}

async fn look(settings: &Settings) -> (Report, Own) {
    let config = &settings.config;
    let dir = config.node.data_dir.clone();
    let (of_volume, of_node) = (dir.clone(), dir.clone());
    let (clock, disk, speed, packages, network, own) = tokio::join!(
        within("clock", read_clock),
        within("disk", move || read_volume(&of_volume)),
        measure(&dir),
        within("packages", || judge::packages::packages(packages::has_taskwarrior(Path::new("/")))),
        read(network::read),
        read(move || Own::read(&of_node)),
    );
    let mut parts = vec![judge::configuration(settings), clock, disk, speed, packages];
    let Some(own) = own else {
        parts.push(Report::unchecked("data directory", hangs()));
        return (Report::all(parts), Own::default());
    };
    let unit = own.unit(settings);
    if let Some(directory) = &own.directory {
        let running = own.daemon.as_ref().map(|daemon| daemon.user);
        let (unit, found) = (unit.cloned(), directory.clone());
        // Users may be known to a server that does not answer.
        let user = read(move || {
            let id = running.or_else(|| user_of(unit.as_ref()?, &found))?;
            Some((id, name_of(id)))
        });
        let user = user.await.flatten();
        parts.push(judge::data::directory(directory, user.as_ref().map(|(id, name)| (*id, name.as_str()))));
    }
    parts.extend(own.units.iter().map(|unit| judge::unit::unit(unit, config)));
    parts.push(match &own.daemon {
        Some(daemon) => judge::limits::limits(daemon, config),
        None => Report::unchecked("limits", format!("no node runs with {}", dir.display())),
    });
    if let Some(network) = network {
        let program =
            unit.and_then(Unit::program).map(Path::to_owned).or_else(|| std::env::current_exe().ok());
        let program = program.unwrap_or_else(|| "taskd".into());
        let in_program = network::has_file_capabilities(&program).unwrap_or(false);
        let is_root = own.daemon.as_ref().map_or(network.is_root, |daemon| daemon.user == 0);
        let right = Right::of(unit, is_root, &program, in_program);
        parts.push(judge::addresses::addresses(&config.vip, &network, &right));
    }
    if settings.is_known() {
        parts.push(judge::access::access(settings, own.directory.as_ref()));
        parts.extend(read_credentials(config.coordination.auth_file.as_deref(), &own, unit).await);
        parts.extend(read_certificate(&config.tls, &own, unit).await);
    }
    (Report::all(parts), own)
}

/// Asks a node for the cluster's status. The error says why there is none.
async fn ask(client: &Client) -> Result<ClusterStatus, String> {
    match tokio::time::timeout(ASK_WITHIN, client.status()).await {
        Ok(Ok(status)) => Ok(status),
        Ok(Err(CallError::Unreachable(_))) | Err(_) => {
            Err("no node answers: start this one, or name another with --addr HOST:PORT".to_owned())
        }
        Ok(Err(error)) => Err(error.to_string()),
    }
}

/// Examines the file with the credentials for ZooKeeper. None if the configuration names none.
async fn read_credentials(file: Option<&Path>, own: &Own, unit: Option<&Unit>) -> Option<Report> {
    let file = file?.to_owned();
    let running = own.daemon.as_ref().map(|daemon| daemon.user.to_string());
    let user = running.or_else(|| unit?.value("User").map(str::to_owned));
    let judge = move || match credentials::read(&file) {
        Ok(found) => judge::access::credentials(&found, user.as_deref()),
        Err(error) => Report::unchecked("credentials", format!("{}: {error}", file.display())),
    };
    Some(within("credentials", judge).await)
}

/// Examines the node's certificate. None if it has none.
async fn read_certificate(tls: &Tls, own: &Own, unit: Option<&Unit>) -> Option<Report> {
    tls.cert.as_ref()?;
    let tls = tls.clone();
    let running = own.daemon.as_ref().map(|daemon| daemon.user);
    let of_unit = unit.and_then(|unit| unit.value("User")).map(str::to_owned);
    let judge = move || {
        // Users may be known to a server that does not answer.
        let user = running.or_else(|| number_of(&of_unit?));
        let user = user.map(|user| (user, name_of(user)));
        let user = user.as_ref().map(|(user, name)| (*user, name.as_str()));
        match certificate::read(&tls) {
            Ok(Some(found)) => judge::certificate::certificate(&found, user, ::clock::BootClock.wall().0),
            Ok(None) => Report::default(),
            Err(why) => Report::unchecked("certificate", why),
        }
    };
    Some(within("certificate", judge).await)
}

fn read_clock() -> Report {
    match clock::read() {
        Ok(state) => Report::all([judge::clock::clock(&state), judge::clock::zone(&state)]),
        Err(error) => Report::unchecked("clock", format!("the kernel does not tell its state: {error}")),
    }
}

fn read_volume(dir: &Path) -> Report {
    match volume::read(dir) {
        Ok(volume) => judge::data::volume(&volume),
        Err(error) => Report::unchecked("disk", format!("{}: {error}", dir.display())),
    }
}

/// Measures the disk of the data directory. One that does not answer within the deadline is slow.
async fn measure(dir: &Path) -> Report {
    const CHECK: &str = "disk speed";
    let wanted = dir.to_owned();
    let measured = read(move || {
        let place = volume::existing(&wanted).to_owned();
        (sync::median(&place), place)
    });
    match measured.await {
        Some((Ok(median), place)) => judge::data::speed(&place, median),
        Some((Err(error), place)) if error.kind() == ErrorKind::PermissionDenied => Report::unchecked(
            CHECK,
            format!("only root and the node's user may write to {}", place.display()),
        ),
        Some((Err(error), place)) => {
            Report::unchecked(CHECK, format!("{} cannot be written: {error}", place.display()))
        }
        None => judge::data::speed(dir, READ_WITHIN),
    }
}

/// Returns the user as whom `unit` runs the node. None if systemd gives that user the directory at each start.
fn user_of(unit: &Unit, directory: &Directory) -> Option<u32> {
    let is_given = |name: &String| Path::new("/var/lib").join(name) == directory.path;
    if unit.all("StateDirectory").iter().any(is_given) {
        return None;
    }
    number_of(unit.value("User")?)
}

fn number_of(user: &str) -> Option<u32> {
    user.parse().ok().or_else(|| Some(User::from_name(user).ok()??.uid.as_raw()))
}

fn name_of(user: u32) -> String {
    let known = User::from_uid(Uid::from_raw(user)).ok().flatten();
    known.map_or_else(|| user.to_string(), |user| user.name)
}

/// Runs a check on a thread that may wait.
async fn within(check: &'static str, judge: impl FnOnce() -> Report + Send + 'static) -> Report {
    read(judge).await.unwrap_or_else(|| Report::unchecked(check, hangs()))
}

/// Reads facts on a thread that may wait. None if that takes too long.
async fn read<T: Send + 'static>(facts: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tokio::time::timeout(READ_WITHIN, tokio::task::spawn_blocking(facts)).await.ok()?.ok()
}

fn hangs() -> String {
    format!("no answer from this machine's disks within {}", text::seconds(READ_WITHIN))
}
