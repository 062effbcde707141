//! `taskd cluster join`: adds this machine to a cluster.

use std::path::Path;
use std::time::Duration;

use node_config::Config;
use tls::Tls;

use super::admission::{self, Admission};
use super::host::{self, Host, Options, START_OVER};
use super::join_file::JoinFile;
use super::server::{self, Disk};
use super::servers::{Machine, Servers};
use super::settings::{self, Settings};
use super::survey::{self, Survey};
use super::{Outcome, bundle, node, peers};
use crate::Error;
use crate::files::{self, Planned, Scratch};
use crate::node_file::{ACCESS, BUNDLE};

/// The time for which a failed check of the cluster is repeated. It covers an election or a restart.
const CHECK_TIMEOUT: Duration = Duration::from_secs(40);

/// Configures and starts this machine's node, and its server if the join file at `path` lists one.
///
/// # Errors
/// A check or a step failed, or a wait timed out. The command can then be repeated.
pub async fn join(path: &Path, options: Options) -> Result<Outcome, Error> {
    let file = JoinFile::read(path)?;
    let name = &file.machine.name;
    let host = Host::lock(options).await?;
    node::check(&host).await?;
    let current = settings::current()?;
    check(&file.machine, &current).await?;
    let bundle = bundle::newest(name, files::read(Path::new(BUNDLE))?, &file.bundle)?;
    let own = file.servers.as_ref().and_then(|servers| servers.position(name));
    if let Some((servers, own)) = file.servers.as_ref().zip(own) {
        server::check(&host, servers, own).await?;
    }

    // The settings of a machine that has joined may be newer than the file.
    let has_joined = !current.coordination.embedded && (own.is_none() || server::disk()? == Disk::Used);
    let settings =
        if has_joined { Settings::read()? } else { configure(&host, &file, &bundle, &current).await? };
    let config = settings.validate()?;

    let mut next = Vec::new();
    if let Some(own) = own {
        host.step("Starting ZooKeeper, and waiting for its quorum");
        host.start(server::NAME, !has_joined && server::is_stale()).await?;
        next.extend(await_server(&host, own).await?);
    }
    if !has_joined {
        host.step("Waiting for the cluster");
        let tls = bundle::tls(Path::new(BUNDLE))?;
        host.wait(async || peers::require_cluster(&file, &tls).await).await?;
        // The node may have been started with its embedded keeper during the wait.
        check(&file.machine, &current).await?;
        settings.store()?;
    } else if files::read_existing(Path::new(BUNDLE))? != bundle {
        bundle::install(&bundle)?;
    }

    host.step("Starting the node");
    host.start(node::NAME, node::is_stale()).await?;
    node::await_member(&host, &config).await?;
    next.push(format!("delete all copies of {}, because it contains secrets", path.display()));
    Ok(Outcome { summary: format!("{name} is a member of the cluster"), files: Vec::new(), next })
}

/// Checks that this is the invited machine, and that it has no cluster of its own.
async fn check(machine: &Machine, current: &Config) -> Result<(), Error> {
    machine.require_local().await?;
    if node::has_keeper_data(current) {
        let data = current.node.data_dir.display();
        return Err(Error::Failed(format!(
            "this machine has a single-node cluster, whose tasks would not be migrated. To give them up, run \
             `sudo systemctl disable --now {} && sudo mv -T {data} {data}.old`, and repeat this command",
            node::NAME
        )));
    }
    if current.coordination.embedded {
        return host::require_free_ports(&machine.host, &[proto::DEFAULT_PORT]);
    }
    if current.tls.cert.is_none() {
        let hosts = current.coordination.servers();
        return Err(Error::Failed(format!(
            "this node already belongs to the cluster on {hosts}. {START_OVER}"
        )));
    }
    Ok(())
}

/// Checks the cluster, and writes all files except the node's settings, which it returns.
async fn configure(host: &Host, file: &JoinFile, bundle: &str, current: &Config) -> Result<Settings, Error> {
    host.step("Checking the cluster");
    let tls = bundle::tls(Scratch::beside(BUNDLE, bundle)?.path())?;
    let server =
        file.servers.as_ref().and_then(|servers| Some((servers, servers.position(&file.machine.name)?)));
    let disk = server::disk()?;
    let votes = host
        .wait_up_to(CHECK_TIMEOUT, async || match server {
            Some((servers, own)) if disk == Disk::Empty => admit(host, file, servers, own, &tls).await,
            Some(_) => Ok(false),
            None => peers::require_cluster(file, &tls).await.map(|()| false),
        })
        .await?;

    host.step("Installing the certificate and the configuration");
    bundle::install(bundle)?;
    let mut settings = Settings::read()?;
    if current.coordination.embedded {
        if let Some(rules) = &file.access {
            Planned::new(current.access.file.clone().unwrap_or(ACCESS.into()), rules.clone())?.write()?;
        }
        file.archive.install()?;
        settings.set_identity(&file.machine)?;
        settings.set_shared(&file.settings)?;
    }
    if let Some(servers) = &file.servers {
        settings.set_servers(servers)?;
    }
    let config = settings.validate()?;
    file.servers.iter().try_for_each(Servers::store)?;
    if let Some((servers, own)) = server {
        server::configure(servers, own, &config).await?;
    }
    if votes {
        server::initialize()?;
    }
    Ok(settings)
}

/// Checks that the empty server at `own` may start. Returns true if it may vote immediately.
async fn admit(
    host: &Host,
    file: &JoinFile,
    servers: &Servers,
    own: usize,
    tls: &Tls,
) -> Result<bool, Error> {
    let survey = Survey::take(servers, tls).await;
    let mut founder = file.founder.as_ref().and_then(|name| servers.position(name));
    if let Some(index) = founder
        && !survey.has_quorum()
        && !peers::is_new_cluster(file, &servers.machines()[index], tls, host.now_ms()).await?
    {
        founder = None;
    }
    match admission::decide(&survey, own, founder)? {
        Admission::Synchronize { predecessor: Some(other) } if survey::is_listening(&other).await => {
            Err(Error::Failed(format!(
                "{other} is running as the server that this machine would replace: power it off, or create a new \
                 join file with `taskd cluster invite`"
            )))
        }
        admission => Ok(admission == Admission::Vote),
    }
}

/// Waits until the local server has the data. Returns the instruction for updating other machines, if needed.
async fn await_server(host: &Host, own: usize) -> Result<Option<String>, Error> {
    let servers = Servers::require()?;
    if own >= servers.machines().len() {
        return Err(Error::Usage(format!("the join file does not match this machine's servers, {servers}")));
    }
    let tls = bundle::tls(Path::new(BUNDLE))?;
    let survey = host
        .wait(async || {
            let survey = Survey::take(&servers, &tls).await;
            survey.require_serving(own).map(|()| survey)
        })
        .await?;
    // A founder reports its list only now that it has a quorum.
    host.wait_up_to(CHECK_TIMEOUT, async || {
        admission::compare_lists(&Survey::take(&servers, &tls).await, own)
    })
    .await?;
    let is_outdated =
        |index: &usize| survey.running_list(*index).is_some_and(|list| list != servers.members().hosts());
    // With the leader last, there is only one election, and all voters know each other by then.
    let (leader, followers): (Vec<_>, Vec<_>) =
        survey.others(own).filter(is_outdated).partition(|index| survey.is_leader(*index));
    let names: Vec<_> =
        followers.into_iter().chain(leader).map(|index| servers.machines()[index].name.to_string()).collect();
    Ok((!names.is_empty()).then(|| {
        format!(
            "run on {}, and then on any nodes without a server: sudo taskd cluster update {servers}",
            names.join(", then on ")
        )
    }))
}
