//! Reads a configuration from the defaults, the file, the environment and the command line.

use std::path::{Path, PathBuf};

use figment::value::Value;
use proto::NodeId;

use crate::config::DATA_DIR;
use crate::extract::{extract, extract_ignoring, reference};
use crate::file::File;
use crate::layers::{Given, Layers};
use crate::{Config, ConfigError};

/// Command-line flags of `taskd serve`. They override the configuration file and the environment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// `--node-id`
    pub node_id: Option<String>,
    /// `--listen`
    pub listen: Option<String>,
    /// `--coordination`, `HOSTS[/root]`
    pub coordination: Option<String>,
    /// `--embedded`
    pub embedded: bool,
    /// `--data-dir`
    pub data_dir: Option<PathBuf>,
    /// `--allow-exec`
    pub allow_exec: bool,
    /// `--on-stop`
    pub on_stop: Option<String>,
}

/// Loads the configuration from the defaults, `file`, the environment and `flags`, in increasing order of precedence. If `file`
/// is `None`, no configuration file is read.
///
/// # Errors
/// Returns every problem, each with its key, the source of its value and a hint.
pub fn load(file: Option<&Path>, flags: &Flags) -> Result<Config, ConfigError> {
    load_for(file, flags, None)
}

/// Loads the configuration like [`load`]. If this process runs as root and `exec.user` is not set, commands run as `exec_user`.
///
/// # Errors
/// Returns every problem, each with its key, the source of its value and a hint.
pub fn load_for(file: Option<&Path>, flags: &Flags, exec_user: Option<&str>) -> Result<Config, ConfigError> {
    extract(&layers(file, flags, exec_user)?, std::env::home_dir().as_deref())
}

/// Loads the configuration like [`load_for`], for a command that only connects to the coordination service. Ignores problems in
/// the sections that such a command does not use, because their files may be readable only by the node.
///
/// # Errors
/// Returns every other problem.
pub fn load_for_coordination(
    file: Option<&Path>,
    flags: &Flags,
    exec_user: Option<&str>,
) -> Result<Config, ConfigError> {
    extract_ignoring(&layers(file, flags, exec_user)?, std::env::home_dir().as_deref(), |config, key| {
        key.starts_with("http.")
            || key.starts_with("access.")
            || key.starts_with("archive.")
            || (key.starts_with("tls.") && !config.coordination.tls)
    })
}

fn layers(file: Option<&Path>, flags: &Flags, exec_user: Option<&str>) -> Result<Layers, ConfigError> {
    let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let id = host_name.trim().split('.').next().unwrap_or_default().to_ascii_lowercase();
    let mut layers = Layers::new(defaults()?);
    if id.parse::<NodeId>().is_ok() {
        layers.add(Given::new("the machine's host name", "node.id", id));
    }
    let data_dir = data_dir().display().to_string();
    layers.add(Given::new("the default for this user", "node.data_dir", data_dir));
    if let Some(user) = exec_user.filter(|_| nix::unistd::Uid::effective().is_root()) {
        layers.add(Given::new("the flag --exec-user-default", "exec.user", user));
    }
    if let Some(path) = file {
        layers.add_file(File::read(path)?);
    }
    layers.add_environment();
    flags.add_to(&mut layers);
    Ok(layers)
}

/// Returns the values in `file` over the built-in defaults, without validation. The result does not depend on the user, the host name
/// or the environment. `None` if the file cannot be parsed.
pub fn declared(file: &Path) -> Option<Config> {
    let mut layers = Layers::new(defaults().ok()?);
    layers.add(Given::new("a placeholder", "node.id", "unset"));
    layers.add_file(File::read(file).ok()?);
    let mut config: Config = layers.figment.extract().ok()?;
    config.coordination = config.coordination.settled(layers.is_given("coordination.root"));
    Some(config)
}

/// Returns the default data directory: `/var/lib/taskd` if the current user can write to it, otherwise a directory under the
/// user's home directory.
pub fn data_dir() -> PathBuf {
    let system = Path::new(DATA_DIR);
    let theirs = nix::unistd::Uid::effective().is_root()
        || nix::unistd::access(system, nix::unistd::AccessFlags::W_OK).is_ok();
    let variable = |name| std::env::var_os(name).map(PathBuf::from);
    data_dir_of(theirs, variable("XDG_STATE_HOME"), variable("HOME"))
}

fn data_dir_of(system_is_theirs: bool, state: Option<PathBuf>, home: Option<PathBuf>) -> PathBuf {
    // The XDG specification requires relative paths to be ignored.
    let whole = |path: &PathBuf| path.is_absolute();
    let state = || state.filter(whole).or_else(|| Some(home.filter(whole)?.join(".local/state")));
    let own = if system_is_theirs { None } else { state() };
    own.map_or_else(|| PathBuf::from(DATA_DIR), |state| state.join("taskd"))
}

/// Returns the defaults as figment values. Keys without a default are left out.
fn defaults() -> Result<Value, ConfigError> {
    let mut defaults = reference()?;
    for (section, key) in [("node", "id"), ("coordination", "hosts")] {
        if let Value::Dict(_, sections) = &mut defaults
            && let Some(Value::Dict(_, keys)) = sections.get_mut(section)
        {
            keys.remove(key);
        }
    }
    Ok(defaults)
}

impl Flags {
    /// Adds a layer with the flags that were given. They override all other sources.
    fn add_to(&self, layers: &mut Layers) {
        let mut give = |origin: &'static str, key: &'static str, value: Option<Value>| {
            if let Some(value) = value {
                layers.add(Given::new(origin, key, value));
            }
        };
        let text = |text: &Option<String>| text.clone().map(Value::from);
        give("the flag --node-id", "node.id", text(&self.node_id));
        give("the flag --listen", "node.listen", text(&self.listen));
        if let Some(coordination) = &self.coordination {
            // A path in the hosts overrides the root of lower layers. `check` rejects hosts that cannot be parsed.
            let (hosts, root) = match coordination.parse::<coord::Hosts>() {
                Ok(hosts) => (hosts.ensemble(), hosts.path.map(Value::from)),
                Err(_) => (coordination.clone(), None),
            };
            give("the flag --coordination", "coordination.hosts", Some(hosts.into()));
            give("the flag --coordination", "coordination.root", root);
        }
        let data_dir = self.data_dir.as_ref().map(|path| path.display().to_string().into());
        give("the flag --data-dir", "node.data_dir", data_dir);
        give("the flag --on-stop", "tasks.on_stop", text(&self.on_stop));
        give("the flag --embedded", "coordination.embedded", self.embedded.then_some(true.into()));
        give("the flag --allow-exec", "exec.allow", self.allow_exec.then_some(true.into()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directories_by_user() {
        let path = |text: &str| Some(PathBuf::from(text)).filter(|_| !text.is_empty());
        let rows = [
            (true, "/state", "/home/u", "/var/lib/taskd"),
            (false, "/state", "/home/u", "/state/taskd"),
            (false, "", "/home/u", "/home/u/.local/state/taskd"),
            (false, "relative", "/home/u", "/home/u/.local/state/taskd"),
            (false, "", "", "/var/lib/taskd"),
        ];
        for (theirs, state, home, expected) in rows {
            let found = data_dir_of(theirs, path(state), path(home));
            assert_eq!(found, Path::new(expected), "{theirs} {state:?} {home:?}");
        }
    }
}
