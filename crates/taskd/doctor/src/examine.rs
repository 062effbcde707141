//! Runs the readers concurrently, each with its own deadline, and passes their facts to the checks.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use ::clock::Clock as _;
use client::{CallError, Client};
use node_config::{Config, Coordination, Tls};
use proto::status::ClusterStatus;

use crate::checks;
use crate::checks::addresses::Right;
use crate::checks::permissions::Users;
use crate::coordination;
use crate::facts::archive::{self, Archive};
use crate::facts::unit::Unit;
use crate::facts::{certificate, clock, network, packages, permissions, sync, volume};
use crate::node::Own;
use crate::report::Report;
use crate::schedule_owners;
use crate::settings::{Settings, is_denied};

/// The timeout for reading one fact about this machine, so that an unresponsive disk does not block the other checks.
const READ_WITHIN: Duration = Duration::from_millis(1_800);

/// The timeout for requesting the cluster status from a node, which in turn queries the other nodes.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Examines this machine, without contacting a node or the coordination service.
///
/// A reader that hangs in the kernel blocks its thread, so stop the runtime with `shutdown_background`.
pub async fn machine(settings: &Settings) -> Report {
    let ((machine, own), archive) = tokio::join!(Box::pin(look(settings)), read_archive(settings));
    Report::all([machine, examine_archive(archive, settings, &own, None).await])
}

/// Examines this machine, its coordination service, and the cluster that `client` reaches.
pub async fn everything(settings: &Settings, client: &Client) -> Report {
    let ((machine, own), archive, cluster, seen) =
        tokio::join!(Box::pin(look(settings)), read_archive(settings), fetch_status(client), async {
            Some(coordination::look(&settings.ensemble()?, &settings.config).await)
        });
    let status = cluster.as_ref().ok();
    let seen = match (seen, status.and_then(coordination::of_status)) {
        (Some(seen), _) => Some(seen),
        (None, Some(options)) => Some(coordination::look(&options, &settings.config).await),
        (None, None) => None,
    };
    let key_stores = seen.as_ref().map(|seen| seen.key_stores(&settings.config)).unwrap_or_default();
    let key_stores =
        read(move || checks::permissions::permissions(&permissions::read(key_stores), Users::default()));
    // The machine's report already lists this check.
    let key_stores = Report { findings: key_stores.await.unwrap_or_default().findings, ..Report::default() };
    let is_private = own.directory.as_ref().is_some_and(|found| found.is_private);
    let coordination = seen.map(|seen| coordination::evaluate(&seen, settings, status, is_private));
    let archive = examine_archive(archive, settings, &own, status).await;
    let owners = match &settings.config.access.file {
        Some(file) if status.is_some_and(|status| status.leader.is_some()) => {
            tokio::time::timeout(STATUS_TIMEOUT, Box::pin(examine_schedules(file, settings, &own, client)))
                .await
                .unwrap_or_else(|_| Err("timed out reading the schedules".to_owned()))
                .unwrap_or_else(|reason| Report::unchecked(schedule_owners::CHECK, reason))
        }
        _ => Report::default(),
    };
    let tokens = match status {
        Some(_) => examine_tokens(client, settings.config.access.file.is_some()).await,
        None => Report::default(),
    };
    let cluster = match &cluster {
        Ok(status) => Report::all([
            checks::cluster::cluster(status),
            checks::certificate::client_facing(&status.members, ::clock::BootClock.wall().0),
        ]),
        Err(_) if settings.is_known() && own.has_run && own.daemon.is_none() => {
            checks::cluster::down(&settings.name(), own.unit.as_ref().map(|unit| unit.name.as_str()))
        }
        Err(why) => Report::unchecked("cluster", why),
    };
    Report::all([cluster, coordination.unwrap_or_default(), machine, archive, key_stores, owners, tokens])
}

/// Checks the expiry of the tokens. Only an operator can list them, and only on a node of release 0.5 or later. A failure is
/// reported only if this machine `has_rules`.
async fn examine_tokens(client: &Client, has_rules: bool) -> Report {
    match tokio::time::timeout(STATUS_TIMEOUT, client::maintenance::tokens(client)).await {
        Ok(Ok(list)) => checks::tokens::tokens(&list, ::clock::BootClock.wall().0),
        _ if !has_rules => Report::default(),
        Ok(Err(error)) => Report::unchecked(checks::tokens::CHECK, error.to_string()),
        Err(_) => Report::unchecked(checks::tokens::CHECK, timed_out()),
    }
}

/// Checks the owners of the schedules against the access rules in `file`. The error is the reason why that is not possible.
async fn examine_schedules(
    file: &Path,
    settings: &Settings,
    own: &Own,
    client: &Client,
) -> Result<Report, String> {
    let schedules = schedule_owners::list(client).await?;
    let owners = schedules.iter().filter_map(|it| it.spec.task.owner.as_deref().map(str::to_owned)).collect();
    let (file, config, own) = (file.to_owned(), settings.config.clone(), own.clone());
    let permits = read(move || {
        let (user, now_ms) = (own.default_user(&config), ::clock::BootClock.wall().0);
        access::Rules::load(&file)
            .map(|rules| schedule_owners::permits(&rules, owners, user.as_deref(), now_ms))
    });
    let permits = permits.await.ok_or_else(timed_out)?.map_err(|error| error.to_string())?;
    schedule_owners::check(client, schedules, &permits).await.map_err(|error| error.to_string())
}

async fn look(settings: &Settings) -> (Report, Own) {
    let config = &settings.config;
    let dir = config.node.data_dir.clone();
    let (of_volume, of_node) = (config.clone(), settings.clone());
    let (clock, disk, speed, packages, network, own) = tokio::join!(
        within("clock", read_clock),
        within("disk", move || read_volume(&of_volume)),
        measure(&dir),
        within("packages", || checks::packages::packages(packages::has_taskwarrior(Path::new("/")))),
        read(network::read),
        read(move || Own::read(&of_node)),
    );
    let mut parts = vec![checks::configuration(settings), clock, disk, speed, packages];
    let Some(own) = own else {
        parts.push(Report::unchecked("data directory", timed_out()));
        return (Report::all(parts), Own::default());
    };
    let run = |check, examine: fn(&Own, &Settings) -> Report, is_possible: bool| {
        let (own, settings) = (own.clone(), settings.clone());
        within(check, move || if is_possible { examine(&own, &settings) } else { Report::default() })
    };
    let is_known = settings.is_known();
    let (data, access, relays, running, credentials, certificate) = tokio::join!(
        run("data directory", |own, _| own.data(), true),
        run(checks::permissions::CHECK, Own::access, true),
        run(checks::relays::CHECK, Own::relays, true),
        run(checks::running::CHECK, Own::running, is_known),
        run("credentials", |_, settings| read_credentials(&settings.config.coordination), is_known),
        run("certificate", |_, settings| read_certificate(&settings.config.tls), is_known),
    );
    parts.extend([running, data]);
    parts.extend(own.units.iter().map(|unit| checks::unit::unit(unit, config)));
    parts.push(match &own.daemon {
        Some(daemon) => checks::limits::limits(daemon, config),
        None => Report::unchecked("limits", format!("no running node uses {}", dir.display())),
    });
    if let Some(network) = network {
        let unit = own.unit.as_ref();
        let program =
            unit.and_then(Unit::program).map(Path::to_owned).or_else(|| std::env::current_exe().ok());
        let program = program.unwrap_or_else(|| "taskd".into());
        let in_program = network::has_file_capabilities(&program).unwrap_or(false);
        let is_root = own.daemon.as_ref().map_or(network.is_root, |daemon| daemon.user == 0);
        let right = Right::of(unit, is_root, &program, in_program);
        parts.push(checks::addresses::addresses(&config.vip, &network, &right));
    }
    parts.extend(is_known.then(|| checks::access::access(settings, own.directory.as_ref())));
    parts.extend([access, relays, credentials, certificate]);
    (Report::all(parts), own)
}

/// Requests the cluster's status from a node. The error is the reason why there is none.
async fn fetch_status(client: &Client) -> Result<ClusterStatus, String> {
    match tokio::time::timeout(STATUS_TIMEOUT, client.status()).await {
        Ok(Ok(status)) => Ok(status),
        Ok(Err(CallError::Unreachable(_))) | Err(_) => {
            Err("cannot reach a node; start the local node, or specify another with --addr HOST:PORT"
                .to_owned())
        }
        Ok(Err(error)) => Err(error.to_string()),
    }
}

/// Reads the facts about the archive. Returns `None` on a timeout, for example if a file server is down.
async fn read_archive(settings: &Settings) -> Option<Archive> {
    if !settings.is_known() {
        return Some(Archive::Unknown);
    }
    let config = settings.config.clone();
    read(move || archive::read(&config)).await
}

async fn examine_archive(
    archive: Option<Archive>,
    settings: &Settings,
    own: &Own,
    status: Option<&ClusterStatus>,
) -> Report {
    let of_user = own.clone();
    let user = read(move || of_user.user()).await.flatten();
    let context = checks::archive::Context {
        user: user.as_ref().map(|(uid, name)| (*uid, name.as_str())),
        unit: own.unit.as_ref(),
        is_running: own.daemon.is_some(),
        cluster: status.map(checks::archive::Cluster::of),
    };
    let unchecked = archive.is_none().then(|| Report::unchecked(checks::archive::CHECK, timed_out()));
    let report = checks::archive::archive(&archive.unwrap_or_default(), &settings.config, context);
    Report::all([report, unchecked.unwrap_or_default()])
}

/// Examines the ZooKeeper credentials file, if the configuration specifies one.
fn read_credentials(settings: &Coordination) -> Report {
    let Some(file) = &settings.auth_file else { return Report::default() };
    if is_denied(file) {
        return Report::unchecked(
            "credentials",
            format!("cannot read {}; run taskd doctor as root", file.display()),
        );
    }
    checks::access::credentials(file, settings.auth().err())
}

/// Examines the node's certificate, if it has one.
fn read_certificate(tls: &Tls) -> Report {
    match certificate::read(tls) {
        Ok(Some(found)) => checks::certificate::certificate(&found, ::clock::BootClock.wall().0),
        Ok(None) => Report::default(),
        Err(why) => Report::unchecked("certificate", why),
    }
}

fn read_clock() -> Report {
    match clock::read() {
        Ok(state) => Report::all([checks::clock::clock(&state), checks::clock::zone(&state)]),
        Err(error) => {
            Report::unchecked("clock", format!("cannot read the state of the kernel clock: {error}"))
        }
    }
}

fn read_volume(config: &Config) -> Report {
    let dir = &config.node.data_dir;
    let keeper = config.coordination.embedded.then(|| checks::data::Keeper {
        budget_bytes: config.tasks.log_bytes_budget,
        reserve_bytes: config.tasks.log_bytes_reserve,
        used_bytes: volume::keeper_bytes(dir),
    });
    match volume::read(dir) {
        Ok(volume) => checks::data::volume(&volume, keeper),
        Err(error) => Report::unchecked("disk", format!("cannot inspect {}: {error}", dir.display())),
    }
}

/// Measures the sync latency of the data directory's disk. A timeout is reported as a slow disk.
async fn measure(dir: &Path) -> Report {
    const CHECK: &str = "disk speed";
    let wanted = dir.to_owned();
    let measured = read(move || {
        let place = volume::existing(&wanted).to_owned();
        (sync::median(&place), place)
    });
    match measured.await {
        Some((Ok(median), place)) => checks::data::speed(&place, median),
        Some((Err(error), place)) if error.kind() == ErrorKind::PermissionDenied => Report::unchecked(
            CHECK,
            format!("cannot write to {}; run taskd doctor as root or as the node's user", place.display()),
        ),
        Some((Err(error), place)) => {
            Report::unchecked(CHECK, format!("cannot write to {}: {error}", place.display()))
        }
        None => checks::data::speed(dir, READ_WITHIN),
    }
}

/// Runs a check on a blocking thread, and reports it as unchecked on a timeout.
async fn within(check: &'static str, evaluate: impl FnOnce() -> Report + Send + 'static) -> Report {
    read(evaluate).await.unwrap_or_else(|| Report::unchecked(check, timed_out()))
}

/// Reads facts on a blocking thread. Returns `None` on a timeout.
async fn read<T: Send + 'static>(facts: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tokio::time::timeout(READ_WITHIN, lifecycle::spawn_blocking(facts)).await.ok()?.ok()
}

fn timed_out() -> String {
    format!("timed out after {} waiting for a disk or the user database", text::seconds(READ_WITHIN))
}
