//! Examines the local node's users, files and running configuration. Every function can block.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use access::Rules;
use node_config::{Applied, Config};

use crate::checks;
use crate::checks::exec::TaskUser;
use crate::checks::permissions::Users;
use crate::facts::daemon::{self, Daemon};
use crate::facts::directory::{self, Directory};
use crate::facts::unit::{self, Unit};
use crate::facts::{permissions, relays, users};
use crate::protected::{self, Kind, Protected};
use crate::report::Report;
use crate::settings::{Settings, is_same_file};

/// Facts about the node of this machine that more than one check needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Own {
    pub(crate) daemon: Option<Daemon>,
    pub(crate) directory: Option<Directory>,
    /// All units that run a node.
    pub(crate) units: Vec<Unit>,
    /// The unit that runs the node with these settings.
    pub(crate) unit: Option<Unit>,
    /// True if a node has run with this data directory.
    pub(crate) has_run: bool,
}

impl Own {
    pub(crate) fn read(settings: &Settings) -> Self {
        let (dir, file) = (&settings.config.node.data_dir, settings.file.as_deref().ok());
        let units = unit::find(Path::new("/"));
        // The node uses another directory if it was started with --data-dir, or if node.data_dir has changed since.
        let by_file = || {
            let file = file?;
            daemon::find(|dir| Applied::load(dir).is_ok_and(|applied| is_same_file(&applied.file, file)))
        };
        Self {
            daemon: daemon::read(dir).or_else(by_file),
            directory: directory::read(dir).ok().flatten(),
            unit: file.and_then(|file| units.iter().find(|unit| crate::settings::runs(unit, file))).cloned(),
            units,
            has_run: dir.join("lock").exists(),
        }
    }

    /// Returns the ID and name of the user that the node runs as, or that its unit will run it as.
    pub(crate) fn user(&self) -> Option<(u32, String)> {
        let of_unit = || {
            let unit = self.unit.as_ref().filter(|unit| !unit.is_on("DynamicUser"))?;
            unit.value("User").map_or(Some(0), users::number_of)
        };
        let uid = self.daemon.as_ref().map(|daemon| daemon.user).or_else(of_unit)?;
        Some((uid, users::name_of(uid)))
    }

    /// Returns true if the node is stopped, and systemd will set the owner of `dir` when it starts the node.
    fn is_managed(&self, dir: &Path) -> bool {
        let is_dir = |name: &String| Path::new("/var/lib").join(name) == dir;
        self.daemon.is_none() && self.unit.iter().any(|unit| unit.all("StateDirectory").iter().any(is_dir))
    }

    /// Examines the owner and the origin of the data directory.
    pub(crate) fn data(&self) -> Report {
        let Some(directory) = &self.directory else { return Report::default() };
        let user = self.user().filter(|_| !self.is_managed(&directory.path));
        checks::data::directory(directory, user.as_ref().map(|(uid, name)| (*uid, name.as_str())))
    }

    /// Examines the users of tasks, and the permissions of everything that grants access.
    pub(crate) fn access(&self, settings: &Settings) -> Report {
        let config = &settings.config;
        let user = self.user();
        let node = user.as_ref().map(|(uid, name)| (*uid, name.as_str()));
        let task_users = if settings.is_known() { self.task_users(config, node) } else { Vec::new() };
        let tasks: Vec<_> =
            task_users.iter().filter_map(|user| user.account.clone().ok().flatten()).collect();
        let rules = config.access.file.as_deref().and_then(|file| Rules::load(file).ok());
        let has_submitters = config.exec.allow && rules.as_ref().is_some_and(Rules::has_submitters);
        let mut webhooks = rules.map(|rules| rules.webhooks().clone()).unwrap_or_default();

        let dir = self.daemon.as_ref().map_or(&config.node.data_dir, |daemon| &daemon.data_dir);
        let mut paths: Vec<_> = settings.file.iter().map(|file| Protected::new(Kind::Config, file)).collect();
        if settings.is_known() {
            paths.extend(protected::of_config(config));
        }
        if settings.is_known() || self.directory.is_some() {
            paths.extend(protected::of_data(dir, self.is_managed(dir)));
        }
        paths.extend(webhooks.secret_files().map(|file| Protected::new(Kind::WebhookSecret, file)));
        paths.extend(self.unit.iter().flat_map(protected::of_unit));
        let variable =
            |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        paths.extend(protected::of_commands(variable));
        let has_webhooks = webhooks.secret_files().next().is_some();
        let of_webhooks = has_webhooks.then(|| {
            let unusable = webhooks.read_secrets(config.exec.secrets.as_deref());
            let named = tasks.iter().find(|user| user.uid == 0 || node.is_some_and(|it| it.0 == user.uid));
            let is_root = config.exec.allow && self.default_user(config).is_some_and(|name| name == "root");
            let privileged = named.map(|user| user.name.as_str()).or(is_root.then_some("root"));
            checks::webhooks::webhooks(&unusable, privileged)
        });
        Report::all([
            of_webhooks.unwrap_or_default(),
            checks::exec::users(&task_users, node, has_submitters),
            checks::permissions::permissions(&permissions::read(paths), Users { node, tasks: &tasks }),
        ])
    }

    /// Examines the local proxies, unless the node is open to everyone.
    pub(crate) fn relays(&self, settings: &Settings) -> Report {
        let (config, access) = (&settings.config, &settings.config.access);
        let is_private =
            access.open.map_or(self.directory.as_ref().is_some_and(|it| it.is_private), |open| !open);
        let rules = match &access.file {
            Some(file) => Rules::load(file).ok(),
            None => is_private.then(|| Rules::private(self.user().map_or(0, |(uid, _)| uid))),
        };
        let Some(rules) = rules else { return Report::default() };
        let found = relays::read();
        if settings.is_known() {
            return checks::relays::relays(&found, config, &rules);
        }
        // A node that was started with flags uses the default ports, unless a flag has changed them.
        let mut assumed = config.clone();
        assumed.http.listen = Some(format!("127.0.0.1:{}", node_config::HTTP_PORT));
        assumed.node.socket = Some("/taskd.sock".into());
        let report = checks::relays::relays(&found, &assumed, &rules);
        if report.findings.is_empty() && !found.is_empty() {
            let reason =
                "only the default ports were checked; specify the node configuration file with --config FILE";
            return Report::unchecked(checks::relays::CHECK, reason);
        }
        report
    }

    /// Returns the user that commands run as by default, if it is known.
    pub(crate) fn default_user(&self, config: &Config) -> Option<String> {
        let flag = || self.unit.as_ref()?.flag("--exec-user-default").map(str::to_owned);
        config.exec.user.clone().or_else(|| match self.user()? {
            (0, name) => flag().or(Some(name)),
            (_, name) => Some(name),
        })
    }

    fn task_users(&self, config: &Config, node: Option<(u32, &str)>) -> Vec<TaskUser> {
        let exec = &config.exec;
        // A root node can have a default from a flag that this process does not see.
        let default = exec.user.as_deref().or_else(|| match node? {
            (0, _) => self.unit.as_ref()?.flag("--exec-user-default"),
            (_, name) => Some(name).filter(|name| name.parse::<u32>().is_err()),
        });
        let default = default.filter(|_| exec.allow || config.vip.scripts).map(|name| (true, name));
        let others = exec.users.iter().filter(|_| exec.allow).map(|name| (false, name.as_str()));
        let look_up = |(is_default, name): (bool, &str)| TaskUser {
            is_default,
            name: name.to_owned(),
            account: users::find(name, exec.supplementary_groups).map_err(|error| error.to_string()),
        };
        default.into_iter().chain(others).map(look_up).collect()
    }

    /// Compares the running node with its configuration file.
    pub(crate) fn running(&self, settings: &Settings) -> Report {
        let (Some(daemon), Ok(file)) = (&self.daemon, &settings.file) else { return Report::default() };
        let unchecked = |reason: String| Report::unchecked(checks::running::CHECK, reason);
        let (pid, name) = (daemon.pid, settings.name());
        let applied = match Applied::load(&daemon.data_dir) {
            Ok(applied) => applied,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return unchecked(format!(
                    "process {pid} has not recorded its configuration; it may be running an older release, or it may have been started without --config"
                ));
            }
            Err(error) => {
                let dir = daemon.data_dir.display();
                return unchecked(format!("cannot read {dir}: {error}; run taskd doctor as root"));
            }
        };
        if !is_same_file(&applied.file, file) {
            return unchecked(format!(
                "process {pid} was started with {}, not {name}",
                applied.file.display()
            ));
        }
        let Some(current) = Applied::of(file) else { return unchecked(format!("cannot parse {name}")) };
        let unit = self.unit.as_ref().map(|unit| unit.name.as_str());
        checks::running::running(&applied.changes(&current), &name, pid, unit)
    }
}
