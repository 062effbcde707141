//! `taskd cluster init`: creates a cluster on its first machine.

use std::path::Path;

use node_config::Config;

use super::archive::{self, Location};
use super::host::{self, Host, Options, START_OVER};
use super::join_file::JoinFile;
use super::server::{self, Disk};
use super::servers::{Machine, Servers};
use super::settings::{self, Settings};
use super::survey::{self, Survey};
use super::{Outcome, bundle, migration, node};
use crate::node_file::BUNDLE;
use crate::{Error, files};

/// The choices about the archive of a new cluster.
#[derive(Clone, Debug)]
pub struct Storage {
    /// The location of the archive. `None` retains that of the node's settings, or of an unfinished `init`.
    pub location: Option<Location>,
    /// Whether a single node is migrated even if tasks need large values that remain in its old archive.
    pub abandons_values: bool,
}

/// Creates the CA, this machine's server and node, and a join file for each other machine. Migrates the data of
/// a single-node cluster.
///
/// # Errors
/// A check or a step failed, or a wait timed out. The command can then be repeated.
pub async fn init(machines: Vec<Machine>, storage: Storage, options: Options) -> Result<Outcome, Error> {
    let servers = Servers::try_from(machines)?;
    let host = Host::lock(options).await?;
    node::check(&host).await?;
    let own = servers.local().await?;
    let me = &servers.machines()[own];
    let current = settings::current()?;
    let disk = server::disk()?;
    check(&servers, me, &current, disk).await?;
    server::check(&host, &servers, own).await?;

    let migrates = node::has_keeper_data(&current) || migration::has_begun();
    let location = choose_location(storage.location, &current, disk)?;
    let target = archive_settings(&current, location.as_ref());
    let protects_values = !storage.abandons_values && archive::is_left_behind(&current, &target);
    if migrates {
        migration::check(&current, &target)?;
        if protects_values && !migration::has_begun() {
            match archive::count_live_values(&current).await {
                Ok(count) => archive::require_no_live_values(count)?,
                Err(error) => host.detail(&format!("large values will be checked before the move: {error}")),
            }
        }
    }
    let mut settings = Settings::read()?;
    if current.coordination.embedded || disk != Disk::Used {
        settings.set_identity(me)?;
        settings.set_ensemble(&servers)?;
    }
    if let Some(location) = &location {
        location.apply(&mut settings)?;
    }
    let mut outcome = Outcome::default();
    if disk != Disk::Used {
        location.as_ref().map_or_else(Location::clear_pending, Location::install)?;
        outcome = prepare(&host, &servers, own, &settings, migrates).await?;
    }
    let config = settings.validate()?;

    host.step("Starting ZooKeeper");
    host.start(server::NAME, disk != Disk::Used && server::is_stale()).await?;
    let tls = bundle::tls(Path::new(BUNDLE))?;
    host.wait(async || {
        let survey = Survey::take(&servers, &tls).await;
        if survey.responses[own].srvr.is_ok() { Ok(()) } else { survey.require_serving(own) }
    })
    .await?;

    if migrates {
        host.step("Waiting for the other machines to join");
        outcome.next.extend(archive::missing_instruction(&config));
        outcome.next.drain(..).for_each(|instruction| host.detail(&instruction));
        host.wait(async || Survey::take(&servers, &tls).await.require_serving(own)).await?;
        migration::migrate(&host, &current, &settings, protects_values).await?;
    } else {
        settings.store()?;
    }
    Location::clear_pending()?;

    host.step("Starting the node");
    host.start(node::NAME, disk != Disk::Used && node::is_stale()).await?;
    if migrates || disk == Disk::Used {
        node::await_member(&host, &config).await?;
        outcome.next.extend(migration::finish(&host, &config).await?);
        outcome.summary = format!("the cluster is running, and {} is a member", me.name);
    } else {
        outcome.summary = format!(
            "{} is ready; the cluster starts when {} of its machines have joined, including this one",
            me.name,
            servers.majority()
        );
    }
    outcome.next.extend(archive::missing_instruction(&config));
    outcome.next.push("back up /etc/taskd/ca securely: adding and replacing machines requires it".to_owned());
    Ok(outcome)
}

/// Returns the location that replaces the one in the node's settings, if any.
fn choose_location(given: Option<Location>, current: &Config, disk: Disk) -> Result<Option<Location>, Error> {
    // An abandoned migration leaves the pending location behind, but not the list of servers.
    let pending = if Servers::read()?.is_some() { Location::pending()? } else { None };
    let Some(given) = given else { return Ok(pending) };
    if disk == Disk::Used {
        given.require_unchanged(pending.as_ref(), current)?;
        return Ok(pending);
    }
    given.check()?;
    Ok(Some(given))
}

/// Returns the node's configuration with the archive that it will have in the cluster.
fn archive_settings(current: &Config, location: Option<&Location>) -> Config {
    let mut target = current.clone();
    target.coordination.embedded = false;
    if let Some(location) = location {
        target.archive.url = Some(location.url.clone());
        target.archive.endpoint.clone_from(&location.endpoint);
    }
    target
}

/// Fails if the command would replace a cluster, or create a second one.
async fn check(servers: &Servers, me: &Machine, current: &Config, disk: Disk) -> Result<(), Error> {
    let invite = "To add or replace a machine, run `taskd cluster invite` on the machine that has the CA";
    let stored = Servers::read()?;
    if let Some(stored) = stored.as_ref().filter(|stored| disk == Disk::Used && *stored != servers) {
        return Err(Error::Failed(format!("this machine already belongs to the cluster {stored}. {invite}")));
    }
    // The node's settings are stored after its server has started, so an empty disk has lost its data.
    if !current.coordination.embedded && (stored.is_none() || disk == Disk::Empty) {
        return Err(Error::Failed(format!(
            "this node already belongs to the cluster on {}. {invite}. {START_OVER}",
            current.coordination.servers()
        )));
    }
    if stored.is_some() {
        // A machine that has begun to join must not create the cluster.
        bundle::require_ca()?;
    }
    if node::has_keeper_data(current) && current.node.id != me.name {
        return Err(Error::Usage(format!(
            "this machine's node must keep its name, because tasks and settings can refer to it: list it as {}={}",
            current.node.id, me.host
        )));
    }
    if disk == Disk::Empty {
        for other in servers.machines().iter().filter(|machine| *machine != me) {
            if survey::is_listening(&other.host).await {
                return Err(Error::Failed(format!(
                    "{} ({}) already runs a ZooKeeper server. Run `taskd cluster init` on only one machine, and \
                     `taskd cluster join` on the others. {invite}",
                    other.name, other.host
                )));
            }
        }
    }
    if stored.is_none() && !node::has_keeper_data(current) {
        host::require_free_ports(&me.host, &[proto::DEFAULT_PORT])?;
    }
    Ok(())
}

/// Writes the certificates, the join files and the server's configuration.
async fn prepare(
    host: &Host,
    servers: &Servers,
    own: usize,
    settings: &Settings,
    migrates: bool,
) -> Result<Outcome, Error> {
    let me = &servers.machines()[own];
    host.step("Creating the certificates");
    bundle::create_ca(host).await?;
    let issued = bundle::issue(host, &me.name).await?;
    bundle::install(&bundle::newest(&me.name, files::read(Path::new(BUNDLE))?, &issued)?)?;
    let config = settings.validate()?;

    host.step("Writing the join files");
    let mut outcome = Outcome::default();
    if Servers::read()?.is_some_and(|stored| stored != *servers) {
        outcome.next.push("replace all earlier join files, because the list has changed".to_owned());
    }
    outcome.next.extend(settings::archive_instruction(&config));
    for machine in servers.machines().iter().filter(|machine| *machine != me) {
        let others = servers.machines().iter().filter(|other| *other != machine);
        let file = JoinFile {
            machine: machine.clone(),
            servers: Some(servers.clone()),
            founder: Some(me.name.clone()),
            migration_ms: migrates.then(|| host.now_ms()),
            nodes: others.map(Machine::node_address).collect(),
            settings: settings.shared()?,
            access: config.access.file.as_deref().map(files::read_existing).transpose()?,
            archive: archive::Files::of(&config)?,
            bundle: bundle::issue(host, &machine.name).await?,
        };
        outcome.files.push(file.write()?);
        outcome.next.push(file.instruction());
    }

    host.step("Configuring ZooKeeper");
    servers.store()?;
    server::configure(servers, own, &config).await?;
    if server::disk()? == Disk::Empty {
        server::initialize()?;
    }
    Ok(outcome)
}
