//! The local ZooKeeper server, from the package `taskd-zookeeper`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use atomic_file::if_exists;
use certificates::{Bundle, ZooKeeperStores, read_credentials};
use ensemble::{Environment, Paths, Plan, Ports, ZooCfg};
use tokio::process::Command;
use tokio::time::sleep;

use super::action::Action;
use super::facts::Facts;
use super::host::{self, COMMAND_TIMEOUT, Host, START_OVER, Service};
use super::servers::Servers;
use super::settings::Settings;
use super::survey::Survey;
use crate::files::{self, Owner, Planned, cannot};
use crate::node_file::{self, BUNDLE};
use crate::{Error, hosts_file, process};

/// The name of the package, its unit and its user.
pub(super) const NAME: &str = "taskd-zookeeper";

pub(super) const PORTS: Ports = Ports { client: 2281, quorum: 2888, election: 3888 };

const CONF: &str = "/etc/taskd-zookeeper";
const ZOO_CFG: &str = "/etc/taskd-zookeeper/zoo.cfg";
const ENVIRONMENT: &str = "/etc/taskd-zookeeper/environment";
const JARS: &str = "/usr/share/taskd-zookeeper/lib";
const DATA: &str = "/var/lib/taskd-zookeeper";
const MYID: &str = "/var/lib/taskd-zookeeper/myid";

/// The link with which `update-alternatives` selects the default Java runtime.
const JAVA_CHOICE: &str = "/etc/alternatives/java";

/// The marker that permits a server with an empty disk to vote. ZooKeeper deletes it at startup.
const INITIALIZE: &str = "/var/lib/taskd-zookeeper/initialize";

/// The interval between reads of a bundle that may be in the process of being replaced, and their number.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
const REFRESH_ATTEMPTS: usize = 50;

/// The contents of the server's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Disk {
    /// The server has no database, and does not vote.
    #[default]
    Empty,
    /// The server votes with an empty database, and has never been part of a quorum.
    Initialized,
    /// The server has been part of a quorum.
    Used,
}

fn disk() -> Result<Disk, Error> {
    let directory = Path::new(DATA).join("version-2");
    let entries = if_exists(fs::read_dir(&directory)).map_err(cannot("read", &directory))?;
    let mut names = entries.into_iter().flatten().flatten().map(|entry| entry.file_name());
    let has_snapshot = names.any(|name| name.as_encoded_bytes().starts_with(b"snapshot."));
    let epoch =
        files::read(&directory.join("currentEpoch"))?.and_then(|text| text.trim().parse::<u32>().ok());
    Ok(match epoch {
        Some(1..) => Disk::Used,
        _ if has_snapshot || Path::new(INITIALIZE).exists() => Disk::Initialized,
        _ => Disk::Empty,
    })
}

/// The state of the server, with the contents of its files.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) disk: Disk,
    pub(super) service: Service,
    pub(super) myid: Option<String>,
    pub(super) environment: Option<String>,
    pub(super) zoo_cfg: Option<String>,
}

/// The actions that configure the server.
pub(super) struct Configuration {
    pub(super) actions: Vec<Action>,
    /// Whether the actions change a file that the server reads only at its start.
    pub(super) changes: bool,
}

impl State {
    pub(super) fn observe() -> Result<Self, Error> {
        Ok(Self {
            disk: disk()?,
            service: Service::observe(NAME, [ZOO_CFG, ENVIRONMENT, INITIALIZE, JARS]),
            myid: files::read(Path::new(MYID))?,
            environment: files::read(Path::new(ENVIRONMENT))?,
            zoo_cfg: files::read(Path::new(ZOO_CFG))?,
        })
    }

    /// Plans the files of the server at `index`, sized for the node's `settings`. Preserves the operator's
    /// additions.
    pub(super) fn configure(
        &self,
        servers: &Servers,
        index: usize,
        settings: &Settings,
    ) -> Result<Configuration, Error> {
        let needs = node_file::needs(Some(&settings.text()));
        let plan = Plan {
            members: servers.members().clone(),
            id: u8::try_from(index + 1).map_err(Error::of)?,
            ports: PORTS,
            paths: Paths { conf: CONF.into(), data: DATA.into(), ..Paths::default() },
            log_bytes_budget: needs.log_bytes_budget,
            tick: needs.tick,
        };
        let heap_mib = Plan::heap_mib(plan.log_bytes_budget);
        let environment = match &self.environment {
            Some(text) if Environment::parse(text).heap_bytes() >= Some(heap_mib << 20) => text.clone(),
            Some(text) => Environment::with_heap(text, heap_mib),
            None => format!("JAVA_OPTS=\"-Xmx{heap_mib}m\"\n"),
        };
        let environment = hosts_file::with_option(&environment, servers.members(), Path::new(CONF));
        let hosts = hosts_file::is_used(&environment, Path::new(CONF)).then_some(Action::InstallHostsFile);
        let zoo_cfg = plan.secure_zoo_cfg(self.zoo_cfg.as_deref().map(ZooCfg::parse).as_ref()).to_string();
        let environment = Action::write(ENVIRONMENT, self.environment.as_deref(), environment);
        let zoo_cfg = Action::write(ZOO_CFG, self.zoo_cfg.as_deref(), zoo_cfg);
        let changes = environment.is_some() || zoo_cfg.is_some();
        let myid = Action::write(MYID, self.myid.as_deref(), plan.myid());
        // The hosts file is derived from `zoo.cfg`, and must exist before the environment names it.
        let actions = [myid, Some(Action::RefreshStores), zoo_cfg, hosts, environment];
        Ok(Configuration { actions: actions.into_iter().flatten().collect(), changes })
    }
}

/// Checks that the package is installed, and that a new server can use its ports at `address`.
pub(super) async fn check_prerequisites(host: &Host, address: &str) -> Result<(), Error> {
    host.require_package(NAME).await?;
    if Path::new(ZOO_CFG).exists() {
        return Ok(());
    }
    host::require_free_ports(address, &[PORTS.client, PORTS.quorum, PORTS.election])
}

/// Checks that this machine can run the server at `index`.
pub(super) fn check(facts: &Facts, index: usize, prerequisites: &Result<(), Error>) -> Result<(), Error> {
    let id = facts.server.myid.as_deref().and_then(|text| ensemble::parse_id(text).ok());
    let is_own = facts.bundle.is_some() && id.map(usize::from) == Some(index + 1);
    // Even a server that has never had a quorum votes without the checks for an empty disk.
    if facts.server.disk != Disk::Empty && facts.servers.is_none() {
        return Err(Error::Failed(format!(
            "{DATA} contains the data of another server. A purge leaves it if the directory is a mount point \
             or a link. To discard it, run `sudo systemctl stop {NAME}; sudo find {DATA}/ -mindepth 1 \
             -delete`, and repeat this command"
        )));
    }
    if facts.server.disk == Disk::Used && !is_own {
        return Err(Error::Failed(format!("{DATA} contains the data of another server. {START_OVER}")));
    }
    prerequisites.clone()
}

/// Writes the key stores, and lets the server read their directory, whatever the operator's umask.
pub(super) async fn install_stores() -> Result<(), Error> {
    fs::create_dir_all(CONF)
        .and_then(|()| fs::set_permissions(CONF, fs::Permissions::from_mode(0o755)))
        .map_err(cannot("change", Path::new(CONF)))?;
    refresh_certificates().await
}

/// Writes the servers' addresses to a file, and starts the unit that keeps them current.
pub(super) async fn install_hosts_file(host: &Host) -> Result<(), Error> {
    let conf = Path::new(CONF);
    let files = [hosts_file::script(conf)?, hosts_file::unit(NAME, conf)?];
    files.iter().try_for_each(Planned::write)?;
    hosts_file::refresh(conf).await?;
    host.start(&hosts_file::unit_name(NAME), files.iter().any(Planned::changes)).await
}

/// Returns the operator's step that lets the running servers resolve a new name of the server at `own`.
///
/// A server closes a connection from one with a lower ID, and connects back to the name that the other has
/// announced. Its hosts file lacks that name until `update`, which in turn needs the new server for a quorum.
pub(super) fn name_instruction(survey: &Survey, own: usize) -> Option<String> {
    let machines = survey.servers.machines();
    let host = &machines[own].host;
    let lacks_name = |index: &usize| {
        let list = survey.running_list(*index).unwrap_or_default();
        !list.contains(host) && list.iter().any(|host| hosts_file::is_name(host))
    };
    let callers: Vec<_> =
        (own + 1..machines.len()).filter(lacks_name).map(|index| machines[index].name.to_string()).collect();
    (hosts_file::is_name(host) && !callers.is_empty()).then(|| {
        format!(
            "the new server needs this step once on {}, so that ZooKeeper can resolve its name: echo {host} \
             | sudo tee -a {CONF}/{}",
            text::and(&callers),
            hosts_file::NAMES
        )
    })
}

/// Returns true if Java, or a library that the running server has loaded, was updated since its start.
pub(super) async fn has_outdated_runtime() -> Result<bool, Error> {
    let mut show = Command::new("systemctl");
    let output =
        process::output(show.args(["show", "--value", "--property=MainPID", NAME]), COMMAND_TIMEOUT).await?;
    let pid = String::from_utf8_lossy(&output.stdout);
    // The file does not exist while the server is restarting.
    let maps = fs::read(format!("/proc/{}/maps", pid.trim())).unwrap_or_default();
    let maps = String::from_utf8_lossy(&maps);
    let loaded = installed_files(&maps);
    // RPM installs each release of Java in a new directory, and removes the old one.
    let is_removed = loaded.iter().any(|path| !Path::new(path).exists());
    Ok(is_removed || Service::observe(NAME, loaded.into_iter().chain([JAVA_CHOICE])) == Service::Stale)
}

/// Returns the files in `/proc/PID/maps` that a package manager may replace.
fn installed_files(maps: &str) -> BTreeSet<&str> {
    let paths = maps
        .lines()
        .filter_map(|line| Some(line[line.find('/')?..].trim_end_matches("(deleted)").trim_end()));
    paths.filter(|path| ["/usr/", "/lib", "/opt/"].iter().any(|root| path.starts_with(root))).collect()
}

/// Permits the server to vote although its disk is empty. Only the creation of a cluster may do that.
pub(super) fn initialize() -> Result<(), Error> {
    // A server that has started without the marker has stored an epoch of -1, and would now reject it.
    for name in ["currentEpoch", "acceptedEpoch"] {
        files::remove(&Path::new(DATA).join("version-2").join(name))?;
    }
    Planned::new(INITIALIZE, String::new())?.write()
}

/// Rewrites the server's key stores from the node's bundle. ZooKeeper reloads them without a restart.
///
/// # Errors
/// The bundle remains invalid for ten seconds, or a file cannot be written.
pub async fn refresh_certificates() -> Result<(), Error> {
    // systemd starts this command when a replacement of the bundle begins, and ignores changes while it runs.
    for _ in 1..REFRESH_ATTEMPTS {
        if write_stores() == Ok(false) {
            return Ok(());
        }
        sleep(REFRESH_INTERVAL).await;
    }
    write_stores().map(drop)
}

/// Returns true if a store has changed.
fn write_stores() -> Result<bool, Error> {
    let _lock = files::lock(Path::new(CONF))?;
    let invalid = |reason: String| Error::Failed(format!("{BUNDLE}: {reason}"));
    let bytes = fs::read(BUNDLE).map_err(cannot("read", Path::new(BUNDLE)))?;
    let bundle = Bundle::read(&bytes).map_err(|error| invalid(error.to_string()))?;
    let credentials = read_credentials(&bytes)
        .ok_or_else(|| invalid("the ZooKeeper password is missing: use `taskd cert node`".to_owned()))?;
    let stores = ZooKeeperStores::derive(&bundle, &credentials).map_err(Error::of)?;
    let user = nix::unistd::User::from_name(NAME).map_err(Error::of)?;
    let user =
        user.ok_or_else(|| Error::Failed(format!("user {NAME} not found: install the package {NAME}")))?;
    let owner = Owner { uid: user.uid.as_raw(), gid: user.gid.as_raw() };
    let mut changed = false;
    for (name, text) in
        [("ca.pem", stores.trusted), ("server.pem", stores.server), ("quorum.pem", stores.quorum)]
    {
        let path = Path::new(CONF).join(name);
        if files::read(&path)?.as_ref() != Some(&text) {
            files::write_secret(&path, &text, Some(owner))?;
            changed = true;
        }
    }
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::survey;

    #[test]
    fn servers_with_a_higher_id_must_learn_a_new_name() {
        for (list, states, own, expected) in [
            ("d=w b=y c=z", ["off", "xyz", "xyz"], 0, Some("on b and c,")),
            ("d=w b=y c=z", ["off", "wyz", "xyz"], 0, Some("on c,")),
            ("a=x d=w c=z", ["xyz", "off", "xyz"], 1, Some("on c,")),
            ("a=x b=y d=w", ["xyz", "xyz", "off"], 2, None),
            ("d=x b=y c=z", ["off", "xyz", "xyz"], 0, None),
            ("d=10.0.0.4 b=y c=z", ["off", "xyz", "xyz"], 0, None),
            ("a=x b=y c=z", ["off", "looking", "off"], 0, None),
        ] {
            match (name_instruction(&survey(list, states), own), expected) {
                (Some(text), Some(part)) => assert!(text.contains(part), "{list}: {text}"),
                (text, part) => assert_eq!(text.as_deref(), part, "{list}"),
            }
        }
    }

    #[test]
    fn only_installed_files_count_as_the_runtime() {
        let maps = "7f00-7f01 r-xp 00000000 fe:01 12   /usr/lib/jvm/java 17/libjvm.so (deleted)\n\
                    7f01-7f02 r-xp 00000000 fe:01 13   /lib64/libc.so.6\n\
                    7f02-7f03 r-xp 00000000 fe:01 14   /tmp/libnetty.so (deleted)\n\
                    7f03-7f04 rw-p 00000000 00:00 0    [heap]\n";
        assert_eq!(installed_files(maps), ["/lib64/libc.so.6", "/usr/lib/jvm/java 17/libjvm.so"].into());
    }
}
