//! Loads the node's configuration, or defaults if there is none, so that a machine can be examined before it is configured.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use node_config::{Config, ConfigError, Flags, Problem};
use rustix::fs::Access;
use rustix::io::Errno;

use crate::facts::unit::{self, Unit};

/// The configuration file that the packaged unit uses.
const DEFAULT_FILE: &str = "/etc/taskd/taskd.toml";

/// A node's configuration, and where it comes from.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The file, or the reason why none was read. Without a file, `config` has defaults and does not identify the coordination
    /// service.
    pub(crate) file: Result<PathBuf, String>,
    pub(crate) config: Config,
    /// The reason why the file is invalid, if it is.
    pub(crate) invalid: Option<String>,
}

impl Settings {
    /// Loads the configuration in `file` as `taskd serve` does, or else that of this machine's service, if there is one. If the
    /// values are invalid, the settings record the reason and use defaults.
    ///
    /// # Errors
    /// `file` cannot be read, or an environment variable is invalid.
    pub fn load(file: Option<&Path>) -> Result<Self, ConfigError> {
        let default = Path::new(DEFAULT_FILE);
        let found = match (file, File::open(file.unwrap_or(default))) {
            (Some(file), _) => Ok(file.to_owned()),
            (None, Ok(_)) => Ok(default.to_owned()),
            (None, Err(error)) if error.kind() == ErrorKind::NotFound => Err(format!(
                "{DEFAULT_FILE} does not exist; specify the node configuration file with --config FILE"
            )),
            (None, Err(error)) => {
                Err(format!("cannot read {DEFAULT_FILE}: {error}; run taskd doctor as root"))
            }
        };
        let defaults = || {
            // Supply placeholders for the required values that `taskd serve` would get from flags.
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
            Err(error) => match denied_file(&path, &error.0) {
                // The file is not invalid, because the node's own user may be able to read it.
                Some(denied) => {
                    let why = format!(
                        "cannot read {}, which {} references; run taskd doctor as root or as the node's user",
                        denied.display(),
                        path.display()
                    );
                    return Ok(Self { file: Err(why), config: defaults()?, invalid: None });
                }
                None => (defaults()?, Some(error.to_string())),
            },
        };
        Ok(Self { file: Ok(path), config, invalid })
    }

    /// Returns the file's name for messages.
    pub(crate) fn name(&self) -> String {
        self.file.as_ref().map_or_else(|_| DEFAULT_FILE.to_owned(), |file| file.display().to_string())
    }

    /// Returns true if the configuration was loaded from the node's file rather than from defaults.
    pub(crate) fn is_known(&self) -> bool {
        self.file.is_ok() && self.invalid.is_none()
    }

    /// Returns the address at which local clients reach the node, if the configuration is known.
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

    /// Returns the connection options for the coordination service, if the configuration specifies an external one. The timeouts
    /// are the defaults, because the configured ones may be arbitrarily long.
    pub(crate) fn ensemble(&self) -> Option<coord::Options> {
        let coordination = &self.config.coordination;
        let options = || coord::Options::new(coordination.servers(), &coordination.root);
        (self.is_known() && !coordination.embedded).then(options)
    }
}

/// Returns true if this user lacks the permission to read `path`.
pub(crate) fn is_denied(path: &Path) -> bool {
    rustix::fs::access(path, Access::READ_OK) == Err(Errno::ACCESS)
}

/// Returns true if both paths lead to the same file.
pub(crate) fn is_same_file(one: &Path, other: &Path) -> bool {
    one == other || matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}

/// Returns a file that the configuration references and this user cannot read, if such files explain all `problems`.
fn denied_file(file: &Path, problems: &[Problem]) -> Option<PathBuf> {
    let Config { tls, http, access, .. } = node_config::declared(file)?;
    let denied = |problem: &Problem| {
        let paths = match problem.key.as_str() {
            "tls.cert" | "tls.key" | "tls.ca" => vec![&tls.cert, &tls.key, &tls.ca],
            "http.cert" | "http.key" => vec![&http.cert, &http.key],
            "access.file" => vec![&access.file],
            _ => Vec::new(),
        };
        paths.into_iter().flatten().find(|path| is_denied(path)).cloned()
    };
    problems.iter().map(denied).collect::<Option<Vec<_>>>()?.pop()
}

/// Loads a file that may omit values that the flags of `taskd serve` can supply.
fn load_incomplete(file: &Path) -> Result<Config, ConfigError> {
    let mut flags = Flags::default();
    let mut exec_user = None;
    if let Err(ConfigError(problems)) = node_config::load(Some(file), &flags) {
        for problem in &problems {
            match problem.key.as_str() {
                "node.id" if problem.origin.is_empty() => {
                    flags.node_id = id_of_unit(file).or(Some("unnamed".to_owned()));
                }
                // The certificate may be issued for the node ID that the unit passes as a flag.
                "tls.cert" if flags.node_id.is_none() => flags.node_id = id_of_unit(file),
                "coordination.hosts" if problem.origin.is_empty() => flags.embedded = true,
                "exec.user" => exec_user = exec_user_of_unit(&unit::find(Path::new("/")), file),
                _ => {}
            }
        }
    }
    node_config::load_for(Some(file), &flags, exec_user.as_deref())
}

/// Returns the `--node-id` of the unit that uses this configuration file.
fn id_of_unit(file: &Path) -> Option<String> {
    let units = unit::find(Path::new("/"));
    units.iter().filter(|unit| runs(unit, file)).find_map(|unit| unit.flag("--node-id")).map(str::to_owned)
}

/// Returns true if `unit` runs a node with this configuration file.
pub(crate) fn runs(unit: &Unit, file: &Path) -> bool {
    unit.flag("--config").is_some_and(|config| is_same_file(Path::new(config), file))
}

/// Returns the default user of commands according to the unit that uses this file. This process may run as a different user than
/// the node.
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
            (include_str!("../../../../etc/taskd-node.service"), "taskd-task"),
            (include_str!("../../../../etc/taskd.service"), "taskd"),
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
        for key in ["coordination.tick", "tasks.heartbeat", "tasks.kill_grace"] {
            let huge = load(&format!("coordination.embedded = true\n{key} = '{}s'", u64::MAX));
            assert!(huge.invalid.as_ref().is_some_and(|why| why.contains(key)), "{huge:?}");
        }
        assert!(Settings::load(Some(&dir.path().join("none"))).is_err());
        assert_eq!(good.address().as_deref(), Some("127.0.0.1:10601"));
    }
}
