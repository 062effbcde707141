//! `taskd cluster join`: adds this machine to a cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::action::Action;
use super::admission::{self, Admission};
use super::facts::{Facts, Observation};
use super::host::{self, Host, Options, START_OVER};
use super::join_file::JoinFile;
use super::peers::{self, Reports};
use super::phase::Command;
use super::plan::{Plan, Progress, Stage};
use super::server::{self, Disk};
use super::servers::Servers;
use super::settings::Settings;
use super::survey::{self, Survey};
use super::{Outcome, bundle, node, paths};
use crate::Error;
use crate::files::Scratch;
use crate::node_file::ACCESS;

/// The time for which a failed check of the cluster is repeated. It covers an election or a restart.
const CHECK_TIMEOUT: Duration = Duration::from_secs(40);

/// Configures and starts this machine's node, and its server if the join file at `path` lists one.
///
/// # Errors
/// A check or a step failed, or a wait timed out. The command can then be repeated.
pub async fn join(path: &Path, options: Options) -> Result<Outcome, Error> {
    Command::Join(Box::new(Request { file: JoinFile::read(path)?, path: path.to_owned() })).run(options).await
}

#[derive(Clone)]
pub(super) struct Request {
    pub(super) file: JoinFile,
    pub(super) path: PathBuf,
}

pub(super) struct Observed {
    pub(super) request: Request,
    pub(super) facts: Facts,
    pub(super) now_ms: u64,
    /// Whether the port of a node that has never run is free.
    pub(super) node_port: Result<(), Error>,
    pub(super) server_prerequisites: Result<(), Error>,
    /// The servers. Observed until this machine's server has joined them.
    pub(super) survey: Option<Survey>,
    /// Whether the host that the quorum still lists under this server's ID runs a server.
    pub(super) is_predecessor_running: bool,
    /// The connections between the servers. Observed while this machine's disk is empty.
    pub(super) paths: Vec<paths::Path>,
    /// The other nodes. Observed until one of them has reported the cluster.
    pub(super) peers: Reports,
}

/// The conclusions from the local checks.
struct Role<'a> {
    /// The bundle that the node should use.
    bundle: String,
    /// The server list and the index in it, if this machine runs a server.
    server: Option<(&'a Servers, usize)>,
    /// Whether an earlier command has stored the settings, which may now be newer than the file.
    has_joined: bool,
}

impl Request {
    pub(super) async fn observe(&self, host: &Host, progress: &Progress) -> Result<Observed, Error> {
        let machine = &self.file.machine;
        let checks_units = !progress.has_begun();
        if checks_units {
            node::check(host).await?;
        }
        let facts = Facts::observe()?;
        machine.require_local().await?;
        let is_unused = facts.config.coordination.embedded && !facts.has_keeper_data;
        let mut observed = Observed {
            request: self.clone(),
            facts,
            now_ms: host.now_ms(),
            node_port: match is_unused {
                true => host::require_free_ports(&machine.host, &[proto::DEFAULT_PORT]),
                false => Ok(()),
            },
            server_prerequisites: match checks_units && self.file.server().is_some() {
                true => server::check_prerequisites(host, &machine.host).await,
                false => Ok(()),
            },
            survey: None,
            is_predecessor_running: false,
            paths: Vec::new(),
            peers: Reports::default(),
        };
        if !progress.is_pending(Stage::Cluster) {
            return Ok(observed);
        }
        let Role { bundle, server, has_joined } = observed.role(progress)?;
        let tls = bundle::tls(Scratch::new("node.pem", &bundle)?.path())?;
        let peers = peers::connect(machine, &tls);
        if let Some((servers, own)) = server.filter(|_| progress.is_pending(Stage::Quorum)) {
            let survey = Survey::take(servers, &tls).await;
            if observed.facts.server.disk == Disk::Empty {
                if let Ok(Some(other)) = admission::compare_lists(&survey, own) {
                    observed.is_predecessor_running = survey::is_listening(&other).await;
                }
                observed.paths = paths::probe(&survey, own, &peers).await;
            }
            observed.survey = Some(survey);
        }
        if !has_joined {
            observed.peers = Reports::collect(&self.file, &peers).await;
        }
        peers.close().await;
        Ok(observed)
    }
}

impl Observation for Observed {
    fn plan(&self, progress: &Progress) -> Result<Plan, Error> {
        let Self { request: Request { file, path }, facts, .. } = self;
        let Role { bundle, server, has_joined } = self.role(progress)?;
        let settings = if has_joined { facts.settings.clone() } else { self.new_settings()? };
        let surveyed = self.survey.as_ref().zip(server.map(|(_, own)| own));
        let may_vote = match surveyed {
            Some((survey, own)) if facts.server.disk == Disk::Empty => self.admit(survey, own),
            _ => Ok(false),
        };
        let cluster = self.peers.require_cluster(file);

        let mut plan = Plan::default();
        let mut changes_server = false;
        if !has_joined {
            let admitted = if server.is_some() { may_vote.clone().map(drop) } else { cluster.clone() };
            plan.step(Stage::Check, "Checking the cluster").require(admitted, CHECK_TIMEOUT);
            let step = plan.step(Stage::Configuration, "Installing the certificate and the configuration");
            step.then([Action::InstallBundle(bundle.clone())]);
            if facts.config.coordination.embedded {
                let path = facts.config.access.file.clone().unwrap_or(ACCESS.into());
                step.then(file.access.clone().map(|text| Action::Write { path, text }));
                step.then(file.archive.install_action());
            }
            step.then([Action::CheckSettings(settings.clone())]);
            step.then(file.servers.as_ref().and_then(|servers| facts.store_servers(servers)));
            if let Some((servers, own)) = server {
                let files = facts.server.configure(servers, own, &settings)?;
                changes_server = files.changes;
                step.then(files.actions);
            }
        }
        if let Some((servers, own)) = server {
            let votes = may_vote == Ok(true);
            let restart = !has_joined && facts.server.service.is_outdated(changes_server || votes);
            plan.step(Stage::ServerStart, "Starting ZooKeeper, and waiting for its quorum")
                .require(may_vote, CHECK_TIMEOUT)
                .then(paths::unchecked(&self.paths).map(Action::Note))
                .then(self.survey.as_ref().and_then(|it| server::name_instruction(it, own)).map(Action::Note))
                .then(votes.then_some(Action::GrantVote))
                .then([
                    Action::Start { unit: server::NAME, restart },
                    Action::AwaitServer { servers: servers.clone(), own, needs_quorum: true },
                ]);
        }
        // A founder reports its list only when it has a quorum.
        if let Some((survey, own)) = surveyed.filter(|_| progress.has_completed(Stage::ServerStart)) {
            let agreed = survey.require_serving(own).and_then(|()| admission::compare_lists(survey, own));
            plan.step(Stage::Quorum, "")
                .require(agreed, CHECK_TIMEOUT)
                .then(update_instruction(survey, own).map(Action::Remind));
        }
        if has_joined {
            let is_renewed = facts.bundle.as_ref() != Some(&bundle);
            plan.step(Stage::Switch, "").then(is_renewed.then_some(Action::InstallBundle(bundle)));
        } else {
            plan.step(Stage::Cluster, "Waiting for the cluster").require(cluster, Duration::MAX);
            plan.step(Stage::Switch, "").then(facts.store_settings(&settings));
        }
        plan.step(Stage::NodeStart, "Starting the node").then([
            Action::Start { unit: node::NAME, restart: facts.is_node_outdated(&settings) },
            Action::AwaitMember,
            Action::Remind(format!("delete all copies of {}, because it contains secrets", path.display())),
        ]);
        let verify = "when all machines are ready, run: taskd cluster status --redundant --wait 2m";
        plan.step(Stage::Report, "").then(server.map(|_| Action::Remind(verify.to_owned())));
        plan.summary = format!("{} is a member of the cluster", file.machine.name);
        Ok(plan)
    }
}

impl Observed {
    /// Checks that this machine has no other cluster, and determines its part in this one.
    fn role(&self, progress: &Progress) -> Result<Role<'_>, Error> {
        let file = &self.request.file;
        let facts = &self.facts;
        let current = &facts.config;
        if facts.has_keeper_data {
            let data = current.node.data_dir.display();
            return Err(Error::Failed(format!(
                "this machine has a single-node cluster, whose tasks would not be migrated. To give them up, \
                 run `sudo systemctl disable --now {} && sudo mv -T {data} {data}.old`, and repeat this \
                 command",
                node::NAME
            )));
        }
        self.node_port.clone()?;
        if !current.coordination.embedded && current.tls.cert.is_none() {
            let hosts = current.coordination.servers();
            return Err(Error::Failed(format!(
                "this node already belongs to the cluster on {hosts}. {START_OVER}"
            )));
        }
        let bundle = bundle::newest(&file.machine.name, facts.bundle.clone(), &file.bundle)?;
        let mut server = file.server();
        let has_joined = !current.coordination.embedded
            && (server.is_none() || facts.server.disk == Disk::Used)
            && !progress.has_completed(Stage::Configuration);
        if let Some((servers, own)) = &mut server {
            server::check(facts, *own, &self.server_prerequisites)?;
            if has_joined {
                *servers = facts.require_servers()?;
            }
            if *own >= servers.machines().len() {
                return Err(Error::Usage(format!(
                    "the join file does not match this machine's servers, {servers}"
                )));
            }
        }
        Ok(Role { bundle, server, has_joined })
    }

    fn new_settings(&self) -> Result<Settings, Error> {
        let file = &self.request.file;
        let mut settings = self.facts.settings.clone();
        if self.facts.config.coordination.embedded {
            settings.set_identity(&file.machine)?;
            settings.set_shared(&file.settings)?;
            if file.https_port.is_some() && !settings.has_own_http_certificate() {
                settings.enable_https(file.https_port)?;
            }
        }
        if let Some(servers) = &file.servers {
            settings.set_servers(servers)?;
        }
        Ok(settings)
    }

    /// Checks that the empty server at `own` may start. Returns true if it may vote immediately.
    fn admit(&self, survey: &Survey, own: usize) -> Result<bool, Error> {
        let file = &self.request.file;
        let mut founder = file.founder.as_ref().and_then(|name| survey.servers.position(name));
        if let Some(index) = founder
            && !survey.has_quorum()
            && !self.peers.is_new_cluster(file, &survey.servers.machines()[index], self.now_ms)?
        {
            founder = None;
        }
        match admission::decide(survey, own, founder)? {
            Admission::Synchronize { predecessor: Some(other) } if self.is_predecessor_running => {
                Err(Error::Failed(format!(
                    "{other} is running as the server that this machine would replace: power it off, or \
                     create a new join file with `taskd cluster invite`"
                )))
            }
            admission => paths::require_open(&self.paths).map(|()| admission == Admission::Vote),
        }
    }
}

/// Returns the instruction for updating the other machines, if their servers use another list.
fn update_instruction(survey: &Survey, own: usize) -> Option<String> {
    let servers = &survey.servers;
    let is_outdated =
        |index: &usize| survey.running_list(*index).is_some_and(|list| list != servers.members().hosts());
    // With the leader last, there is only one election, and all voters know each other by then.
    let (leader, followers): (Vec<_>, Vec<_>) =
        survey.others(own).filter(is_outdated).partition(|index| survey.is_leader(*index));
    let names: Vec<_> =
        followers.into_iter().chain(leader).map(|index| servers.machines()[index].name.to_string()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "run on {}, and then on any nodes without a server: sudo taskd cluster update {servers}",
            names.join(", then on ")
        )
    })
}
