//! `taskd cluster init`: creates a cluster on its first machine.

use node_config::Config;

use super::action::Action;
use super::archive::{self, Location};
use super::facts::{Facts, Observation};
use super::host::{self, Host, Options, START_OVER};
use super::join_file::JoinFile;
use super::phase::Command;
use super::plan::{Plan, Progress, Stage};
use super::server::{self, Disk};
use super::servers::{Machine, Servers};
use super::settings::{self, Settings};
use super::{Outcome, bundle, migration, node, survey};
use crate::Error;

/// The choices about the archive of a new cluster.
#[derive(Clone, Debug, Default)]
pub struct Storage {
    /// The location of the archive. `None` retains that of the node's settings, or of an unfinished `init`.
    pub location: Option<Location>,
    /// Whether a single node is migrated even if tasks need large values that remain in its old archive.
    pub abandons_values: bool,
}

/// Creates the CA, this machine's server and node, and a join file for each other machine. Migrates the data of
/// a single-node cluster. With `https`, every member serves HTTPS to other machines.
///
/// # Errors
/// A check or a step failed, or a wait timed out. The command can then be repeated.
pub async fn init(
    machines: Vec<Machine>,
    storage: Storage,
    https: bool,
    options: Options,
) -> Result<Outcome, Error> {
    Command::Init(Request { servers: machines.try_into()?, storage, https }).run(options).await
}

#[derive(Clone)]
pub(super) struct Request {
    pub(super) servers: Servers,
    pub(super) storage: Storage,
    pub(super) https: bool,
}

pub(super) struct Observed {
    pub(super) request: Request,
    pub(super) facts: Facts,
    /// The index of this machine in the requested list.
    pub(super) own: usize,
    pub(super) now_ms: u64,
    /// Whether this machine has the CA of its bundle.
    pub(super) ca: Result<(), Error>,
    /// Another listed machine that runs a server. Observed only if this machine's disk is empty.
    pub(super) running: Option<Machine>,
    /// Whether the port of a node that has never run is free.
    pub(super) node_port: Result<(), Error>,
    pub(super) server_prerequisites: Result<(), Error>,
    /// Whether the requested location of the archive is usable.
    pub(super) location: Result<(), Error>,
    /// The location that an earlier step or command has installed.
    pub(super) pending: Option<Location>,
    pub(super) migration: migration::State,
}

impl Request {
    pub(super) async fn observe(&self, host: &Host, progress: &Progress) -> Result<Observed, Error> {
        // Each query of an inactive unit makes systemd load it, and log its warnings again.
        let checks_units = !progress.has_begun();
        if checks_units {
            node::check(host).await?;
        }
        let own = self.servers.local().await?;
        let me = &self.servers.machines()[own];
        let facts = Facts::observe()?;
        let mut running = None;
        for other in self.servers.machines().iter().filter(|machine| *machine != me) {
            if facts.server.disk == Disk::Empty
                && running.is_none()
                && survey::is_listening(&other.host).await
            {
                running = Some(other.clone());
            }
        }
        let has_run = facts.servers.is_some() || facts.has_keeper_data;
        let given = self.storage.location.as_ref().filter(|_| !progress.has_begun());
        let counts_values = !progress.has_begun() && !self.storage.abandons_values;
        Ok(Observed {
            request: self.clone(),
            own,
            now_ms: host.now_ms(),
            ca: bundle::require_ca(),
            running,
            node_port: if has_run {
                Ok(())
            } else {
                host::require_free_ports(&me.host, &[proto::DEFAULT_PORT])
            },
            server_prerequisites: match checks_units {
                true => server::check_prerequisites(host, &me.host).await,
                false => Ok(()),
            },
            location: given.map_or(Ok(()), Location::check),
            // An abandoned migration leaves the pending location behind, but not the list of servers.
            pending: if facts.servers.is_some() { Location::pending()? } else { None },
            migration: migration::State::observe(&facts, counts_values).await?,
            facts,
        })
    }
}

impl Observation for Observed {
    fn plan(&self, progress: &Progress) -> Result<Plan, Error> {
        let Self { request: Request { servers, storage, https }, facts, own, .. } = self;
        let me = &servers.machines()[*own];
        let disk = facts.server.disk;
        self.check(me)?;
        server::check(facts, *own, &self.server_prerequisites)?;

        // Other machines can form a quorum with this one while the command runs.
        let is_new = disk != Disk::Used || progress.has_completed(Stage::Certificates);
        let migrates = facts.has_keeper_data || facts.is_node_blocked;
        let location = self.choose_location(progress)?;
        let target = archive_settings(&facts.config, location);
        let mut settings = facts.settings.clone();
        if facts.config.coordination.embedded || is_new {
            settings.set_identity(me)?;
            settings.set_ensemble(servers)?;
            if *https {
                settings.enable_https(None)?;
            }
        } else if *https && settings.https_port().is_none() {
            let message = "other machines have already joined without HTTPS: run `taskd cluster update \
                 --https` on each machine";
            return Err(Error::Usage(message.to_owned()));
        }
        if let Some(location) = location {
            location.apply(&mut settings)?;
        }
        let protects_values = !storage.abandons_values && archive::is_left_behind(&facts.config, &target);
        let missing_archive = || archive::missing_instruction(&target).map(Action::Remind);
        let await_server =
            |needs_quorum| Action::AwaitServer { servers: servers.clone(), own: *own, needs_quorum };

        let mut plan = Plan::default();
        if migrates {
            plan.step(Stage::Check, "").then(self.migration.check(facts, &target, protects_values)?);
        }
        let server = facts.server.configure(servers, *own, &settings)?;
        let votes = disk == Disk::Empty;
        let restart = is_new && facts.server.service.is_outdated(server.changes || votes);
        if is_new {
            plan.step(Stage::Certificates, "Creating the certificates").then([
                location.cloned().map_or(Action::ClearLocation, Action::InstallLocation),
                Action::CreateCa,
                Action::Issue(me.name.clone()),
                Action::InstallIssued(me.name.clone()),
                Action::CheckSettings(settings.clone()),
            ]);
            plan.step(Stage::JoinFiles, "Writing the join files")
                .then(self.join_files(&settings, &target, migrates)?);
            plan.step(Stage::Configuration, "Configuring ZooKeeper")
                .then(facts.store_servers(servers))
                .then(server.actions);
        }
        plan.step(Stage::ServerStart, "Starting ZooKeeper")
            .then(votes.then_some(Action::GrantVote))
            .then([Action::Start { unit: server::NAME, restart }, await_server(false)]);

        if migrates {
            plan.step(Stage::Cluster, "Waiting for the other machines to join")
                .then(missing_archive())
                .then([Action::CheckSettings(settings.clone()), Action::ShowReminders, await_server(true)]);
            self.migration.plan(&mut plan, facts, &settings, &target, protects_values);
        } else {
            plan.step(Stage::Switch, "").then(facts.store_settings(&settings)).then([Action::ClearLocation]);
        }

        let has_cluster = migrates || disk == Disk::Used;
        // A migration has stopped the node.
        let restart = is_new && !migrates && facts.is_node_outdated(&settings);
        plan.step(Stage::NodeStart, "Starting the node")
            .then([Action::Start { unit: node::NAME, restart }])
            .then(has_cluster.then_some(Action::AwaitMember));
        if has_cluster {
            self.migration.plan_resumption(&mut plan, migrates, &target);
            plan.summary = format!("the cluster is running, and {} is a member", me.name);
        } else {
            plan.summary = format!(
                "{} is ready; the cluster starts when {} of its machines have joined, including this one",
                me.name,
                servers.majority()
            );
        }
        let backup = "back up /etc/taskd/ca securely: adding and replacing machines requires it";
        plan.step(Stage::Report, "").then(missing_archive()).then([Action::Remind(backup.to_owned())]);
        Ok(plan)
    }
}

impl Observed {
    /// Fails if the command would replace a cluster, or create a second one.
    fn check(&self, me: &Machine) -> Result<(), Error> {
        let invite = "To add or replace a machine, run `taskd cluster invite` on the machine that has the CA";
        let Facts { config: current, servers: stored, .. } = &self.facts;
        let disk = self.facts.server.disk;
        if let Some(stored) = stored.as_ref().filter(|it| disk == Disk::Used && **it != self.request.servers)
        {
            return Err(Error::Failed(format!(
                "this machine already belongs to the cluster {stored}. {invite}"
            )));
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
            self.ca.clone()?;
        }
        if self.facts.has_keeper_data && current.node.id != me.name {
            return Err(Error::Usage(format!(
                "this machine's node must keep its name, because tasks and settings can refer to it: list it \
                 as {}={}",
                current.node.id, me.host
            )));
        }
        if let Some(Machine { name, host }) = &self.running {
            return Err(Error::Failed(format!(
                "{name} ({host}) already runs a ZooKeeper server. Run `taskd cluster init` on only one \
                 machine, and `taskd cluster join` on the others. {invite}"
            )));
        }
        self.node_port.clone()
    }

    /// Returns the location that replaces the one in the node's settings, if any.
    fn choose_location(&self, progress: &Progress) -> Result<Option<&Location>, Error> {
        let pending = self.pending.as_ref();
        let given = self.request.storage.location.as_ref().filter(|_| !progress.has_begun());
        let Some(given) = given else { return Ok(pending) };
        if self.facts.server.disk == Disk::Used {
            given.require_unchanged(pending, &self.facts.config)?;
            return Ok(pending);
        }
        self.location.clone()?;
        Ok(Some(given))
    }

    fn join_files(&self, settings: &Settings, target: &Config, migrates: bool) -> Result<Vec<Action>, Error> {
        let servers = &self.request.servers;
        let me = &servers.machines()[self.own];
        let mut actions = Vec::new();
        if self.facts.servers.as_ref().is_some_and(|stored| stored != servers) {
            let reminder = "replace all earlier join files, because the list has changed";
            actions.push(Action::Remind(reminder.to_owned()));
        }
        actions.extend(settings::archive_instruction(target).map(Action::Remind));
        for machine in servers.machines().iter().filter(|machine| *machine != me) {
            let others = servers.machines().iter().filter(|other| *other != machine);
            let nodes = others.map(Machine::node_address).collect();
            let file = JoinFile {
                founder: Some(me.name.clone()),
                migration_ms: migrates.then_some(self.now_ms),
                ..JoinFile::draft(machine, Some(servers), nodes, settings)?
            };
            actions.push(Action::Issue(machine.name.clone()));
            actions.push(Action::WriteJoinFile { file: Box::new(file), settings: settings.clone() });
        }
        Ok(actions)
    }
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
