//! The node's configuration, as far as there is one: a machine is examined before it is configured, too.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use node_config::{Config, ConfigError, Flags, Problem};

use crate::facts::unit::{self, Unit};

/// The configuration file that a node's unit names.
const DEFAULT_FILE: &str = "/etc/taskd/taskd.toml";

/// A node's configuration, and where it comes from.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The file, or why none was read. Without one, `config` has defaults, and does not name the coordination service.
    pub(crate) file: Result<PathBuf, String>,
    pub(crate) config: Config,
    /// Description of what makes the file unusable.
    pub(crate) invalid: Option<String>,
}

impl Settings {
    /// Loads the configuration in `file` as `taskd serve` does; without `file`, that of this machine's service, if there is one. If
    /// the values cannot be used, the settings say so, and have defaults.
    ///
    /// # Errors
    /// `file` cannot be read, or a variable in the environment cannot be used.
    pub fn load(file: Option<&Path>) -> Result<Self, ConfigError> {
        let default = Path::new(DEFAULT_FILE);
        let found = match (file, File::open(file.unwrap_or(default))) {
            (Some(file), _) => Ok(file.to_owned()),
            (None, Ok(_)) => Ok(default.to_owned()),
            (None, Err(error)) if error.kind() == ErrorKind::NotFound => {
                Err(format!("there is no {DEFAULT_FILE}: name the node's file with --config FILE"))
            }
            (None, Err(error)) => Err(format!("{DEFAULT_FILE} cannot be read ({error}): ask as root")),
        };
        let defaults = || {
            // Only `serve` is told by flags what a file may leave out.
            let known = Flags { node_id: Some("unnamed".to_owned()), embedded: true, ..Flags::default() };
            node_config::load(None, &known)
        };
        let path = match found {
            Ok(path) => path,
            why => return Ok(Self { file: why, config: defaults()?, invalid: None }),
        };
        let (config, invalid) = match load_incomplete(&path) {
            Ok(config) => (config, None),
            Err(error) if error.0.iter().any(|problem| problem.key == "--config") => return Err(error),
            // The node itself may read its private key.
            Err(error) if error.0.iter().all(is_closed_key) => {
                let why = format!(
                    "only root and the node's user can check {} with its private key",
                    path.display()
                );
                return Ok(Self { file: Err(why), config: defaults()?, invalid: None });
            }
            Err(error) => (defaults()?, Some(error.to_string())),
        };
        Ok(Self { file: Ok(path), config, invalid })
    }

    /// Returns the file's name for messages.
    pub(crate) fn name(&self) -> String {
        self.file.as_ref().map_or_else(|_| DEFAULT_FILE.to_owned(), |file| file.display().to_string())
    }

    /// Returns true if the configuration is the node's own, and not made of defaults.
    pub(crate) fn is_known(&self) -> bool {
        self.file.is_ok() && self.invalid.is_none()
    }

    /// Returns the address at which clients on this machine reach the node, if the configuration names it.
    pub fn address(&self) -> Option<String> {
        let node = &self.config.node;
        let port = node.listen.port();
        let listen = if node.listen.ip().is_unspecified() {
            format!("127.0.0.1:{port}")
        } else {
            node.listen.to_string()
        };
        self.is_known().then_some(listen)
    }

    /// Returns how to reach the coordination service, if the configuration names one outside of the node.
    pub(crate) fn ensemble(&self) -> Option<coord::Options> {
        let coordination = &self.config.coordination;
        let root = coordination.root.clone();
        (self.is_known() && !coordination.embedded).then(|| self.options(coordination.servers(), root))
    }

    /// Returns the options of a session with `hosts`.
    pub(crate) fn options(&self, hosts: String, root: String) -> coord::Options {
        self.config.coordination.options(hosts, root)
    }
}

/// Returns true if this user may not read the file of the node's certificate or key, as it should be.
fn is_closed_key(problem: &Problem) -> bool {
    problem.key.starts_with("tls.") && problem.message.contains("permission denied")
}

/// Loads a file that may lack what the flags of `taskd serve` can say.
fn load_incomplete(file: &Path) -> Result<Config, ConfigError> {
    let mut flags = Flags::default();
    let mut exec_user = None;
    if let Err(ConfigError(problems)) = node_config::load(Some(file), &flags) {
        for problem in &problems {
            match problem.key.as_str() {
                "node.id" if problem.origin.is_empty() => {
                    flags.node_id = id_of_unit(file).or(Some("unnamed".to_owned()));
                }
                // It may be that of the node that the unit names.
                "tls.cert" if flags.node_id.is_none() => flags.node_id = id_of_unit(file),
                "coordination.hosts" if problem.origin.is_empty() => flags.embedded = true,
                "exec.user" => exec_user = exec_user_of_unit(&unit::find(Path::new("/")), file),
                _ => {}
            }
        }
    }
    node_config::load_for(Some(file), &flags, exec_user.as_deref())
}

/// Returns the id that the unit of the node with this file gives it.
fn id_of_unit(file: &Path) -> Option<String> {
    let units = unit::find(Path::new("/"));
    units.iter().filter(|unit| runs(unit, file)).find_map(|unit| unit.flag("--node-id")).map(str::to_owned)
}

fn runs(unit: &Unit, file: &Path) -> bool {
    unit.flag("--config").is_some_and(|config| Path::new(config) == file)
}

/// Returns the user that commands have by the unit of the node with this file, since this process can be another one than the node's.
fn exec_user_of_unit(units: &[Unit], file: &Path) -> Option<String> {
    let user = |unit: &Unit| {
        let own = unit.value("User").filter(|_| !unit.is_root());
        own.or_else(|| unit.flag("--exec-user-default")).map(str::to_owned)
    };
    units.iter().filter(|unit| runs(unit, file)).find_map(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_says_who_runs_commands() {
        let root = tempfile::tempdir().unwrap();
        let units = root.path().join("usr/lib/systemd/system");
        std::fs::create_dir_all(&units).unwrap();
        let file = Path::new("/etc/taskd/taskd.toml");
        let rows = [
            (include_str!("../../../etc/taskd-node.service"), "taskd-task"),
            (include_str!("../../../etc/taskd.service"), "taskd"),
        ];
        for (delivered, user) in rows {
            std::fs::write(units.join("node.service"), delivered).unwrap();
            let found = unit::find(root.path());
            assert_eq!(exec_user_of_unit(&found, file).as_deref(), Some(user));
            assert_eq!(exec_user_of_unit(&found, Path::new("/etc/other.toml")), None);
        }
    }

    #[test]
    fn an_unusable_file_is_named_and_the_rest_is_examined_with_defaults() {
        let dir = tempfile::tempdir().unwrap();
        let load = |text: &str| {
            let file = dir.path().join("taskd.toml");
            std::fs::write(&file, text).unwrap();
            Settings::load(Some(&file)).unwrap()
        };
        let good = load("[coordination]\nhosts = \"zk1,zk2\"\n");
        let hosts = good.ensemble().map(|options| options.hosts);
        assert_eq!((good.invalid.clone(), hosts), (None, Some("zk1:2181,zk2:2181".to_owned())));
        let incomplete = load("[exec]\nallow = true\n");
        assert!(
            incomplete.invalid.is_none() && incomplete.ensemble().is_none(),
            "a flag of serve names them"
        );
        let bad = load("[node]\nslots = 0\n");
        assert!(bad.invalid.as_ref().is_some_and(|why| why.contains("node.slots")), "{bad:?}");
        assert!(Settings::load(Some(&dir.path().join("none"))).is_err());
        assert_eq!(good.address().as_deref(), Some("127.0.0.1:10601"));
    }
}
