//! The changes and waits that a plan consists of, and their execution.

use std::path::{Path, PathBuf};

use proto::NodeId;

use super::archive::{self, Location};
use super::host::Host;
use super::join_file::JoinFile;
use super::servers::Servers;
use super::settings::{self, Settings};
use super::survey::Survey;
use super::{Outcome, bundle, migration, node, server};
use crate::Error;
use crate::files::{self, Planned};
use crate::node_file::{BUNDLE, FILE};

/// An operation on this machine or its cluster. Each one can be repeated.
pub(super) enum Action {
    /// Writes a file without secrets, and retains the previous version.
    Write {
        path: PathBuf,
        text: String,
    },
    /// Checks that a node can start with these settings, which may name files that earlier actions write.
    CheckSettings(Settings),
    /// Checks the settings, and stores them.
    StoreSettings(Settings),
    CreateCa,
    /// Issues a bundle for the next [`InstallIssued`](Self::InstallIssued) or
    /// [`WriteJoinFile`](Self::WriteJoinFile).
    Issue(NodeId),
    /// Installs the issued bundle, unless the installed one is at least as new.
    InstallIssued(NodeId),
    InstallBundle(String),
    /// Adds the issued bundle and the files that `settings` name to a join file, and writes it.
    WriteJoinFile {
        file: Box<JoinFile>,
        settings: Settings,
    },
    InstallLocation(Location),
    ClearLocation,
    InstallArchiveFiles(archive::Files),
    RefreshStores,
    InstallHostsFile,
    /// Permits the server to vote although its disk is empty.
    GrantVote,
    Start {
        unit: &'static str,
        restart: bool,
    },
    /// Waits until the server at `own` responds, and with `needs_quorum` until it is serving.
    AwaitServer {
        servers: Servers,
        own: usize,
        needs_quorum: bool,
    },
    AwaitMember,
    RemoveNode(NodeId),
    MarkReplaced(NodeId),
    Migrate(migration::Action),
    /// Reports a message immediately.
    Note(String),
    /// Adds a step for the operator to the outcome.
    Remind(String),
    /// Reports the operator's steps immediately instead, because the following wait depends on them.
    ShowReminders,
}

/// The results of the actions that a command has applied.
#[derive(Default)]
pub(super) struct Results {
    pub(super) outcome: Outcome,
    issued: Option<String>,
}

impl Results {
    fn take_issued(&mut self) -> Result<String, Error> {
        self.issued.take().ok_or_else(|| Error::Failed("no bundle was issued".to_owned()))
    }
}

impl Action {
    /// Returns the action that writes `text` to `path`, unless it equals the `present` contents.
    pub(super) fn write(path: impl Into<PathBuf>, present: Option<&str>, text: String) -> Option<Self> {
        (present != Some(&text)).then(|| Self::Write { path: path.into(), text })
    }

    /// Returns true if the action waits for another process, so that the rest of the plan becomes stale.
    pub(super) fn waits(&self) -> bool {
        match self {
            Self::AwaitServer { .. } | Self::AwaitMember | Self::RemoveNode(_) => true,
            Self::Migrate(action) => action.waits(),
            _ => false,
        }
    }

    /// Describes a change or a wait, without the contents of any file.
    pub(super) fn describe(&self) -> Option<String> {
        Some(match self {
            Self::Write { path, .. } => format!("write {}", path.display()),
            Self::StoreSettings(_) => format!("write {FILE}"),
            Self::CreateCa => "create the CA, unless it exists".to_owned(),
            Self::Issue(name) => format!("issue a certificate for {name}"),
            Self::InstallIssued(_) | Self::InstallBundle(_) => format!("write {BUNDLE}"),
            Self::WriteJoinFile { file, .. } => format!("write {}.join", file.machine.name),
            Self::InstallLocation(_) | Self::InstallArchiveFiles(_) => {
                "copy the archive's settings and files to /etc/taskd".to_owned()
            }
            Self::RefreshStores => "update ZooKeeper's certificates, if they have changed".to_owned(),
            Self::InstallHostsFile => "keep the addresses of the servers' names in a file".to_owned(),
            Self::GrantVote => "let the empty ZooKeeper server vote".to_owned(),
            Self::Start { unit, restart: true } => format!("restart {unit}"),
            Self::Start { unit, restart: false } => format!("start {unit}, unless it is running"),
            Self::AwaitServer { needs_quorum: true, .. } => "wait for ZooKeeper's quorum".to_owned(),
            Self::AwaitServer { needs_quorum: false, .. } => "wait until ZooKeeper responds".to_owned(),
            Self::AwaitMember => "wait until the node is a member".to_owned(),
            Self::RemoveNode(name) => {
                format!("reschedule the tasks of {name}, and remove it from the cluster")
            }
            Self::MarkReplaced(name) => format!("record in the CA that {name} was replaced"),
            Self::Migrate(action) => action.describe(),
            Self::CheckSettings(_)
            | Self::ClearLocation
            | Self::Note(_)
            | Self::Remind(_)
            | Self::ShowReminders => return None,
        })
    }

    pub(super) async fn apply(self, host: &Host, results: &mut Results) -> Result<(), Error> {
        match self {
            Self::Write { path, text } => Planned::new(path, text)?.write()?,
            Self::CheckSettings(settings) => drop(settings.validate()?),
            Self::StoreSettings(settings) => {
                settings.validate()?;
                Planned::new(FILE, settings.text())?.write()?;
            }
            Self::CreateCa => bundle::create_ca(host).await?,
            Self::Issue(name) => results.issued = Some(bundle::issue(host, &name).await?),
            Self::InstallIssued(name) => {
                let installed = files::read(Path::new(BUNDLE))?;
                bundle::install(&bundle::newest(&name, installed, &results.take_issued()?)?)?;
            }
            Self::InstallBundle(text) => bundle::install(&text)?,
            Self::WriteJoinFile { mut file, settings } => {
                let config = settings.validate()?;
                file.access = config.access.file.as_deref().map(files::read_existing).transpose()?;
                file.archive = archive::Files::of(&config)?;
                file.bundle = results.take_issued()?;
                results.outcome.files.push(file.write()?);
                results.outcome.next.push(file.instruction());
            }
            Self::InstallLocation(location) => location.install()?,
            Self::ClearLocation => Location::clear_pending()?,
            Self::InstallArchiveFiles(files) => files.install()?,
            Self::RefreshStores => server::install_stores().await?,
            Self::InstallHostsFile => server::install_hosts_file(host).await?,
            Self::GrantVote => server::initialize()?,
            Self::Start { unit, restart } => host.start(unit, restart).await?,
            Self::AwaitServer { servers, own, needs_quorum } => {
                let tls = bundle::tls(Path::new(BUNDLE))?;
                let attempt = async || {
                    let survey = Survey::take(&servers, &tls).await;
                    let is_enough = !needs_quorum && survey.responses[own].srvr.is_ok();
                    if is_enough { Ok(()) } else { survey.require_serving(own) }
                };
                host.wait(attempt).await?;
            }
            Self::AwaitMember => node::await_member(host, &settings::current()?).await?,
            Self::RemoveNode(name) => node::remove(host, &settings::current()?, &name).await?,
            Self::MarkReplaced(name) => bundle::mark_replaced(&name)?,
            Self::Migrate(action) => action.apply(host, &settings::current()?).await?,
            Self::Note(text) => host.detail(&text),
            Self::Remind(text) => results.outcome.next.push(text),
            Self::ShowReminders => results.outcome.next.drain(..).for_each(|text| host.detail(&text)),
        }
        Ok(())
    }
}
