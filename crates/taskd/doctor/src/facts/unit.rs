//! Finds the systemd units that run a node. Parses their files, which works without systemd and before a unit is loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The unit directories in order of precedence. A file overrides those with the same name in later directories.
const DIRECTORIES: [&str; 4] =
    ["etc/systemd/system", "run/systemd/system", "usr/local/lib/systemd/system", "usr/lib/systemd/system"];

/// Upper bound on the number of unit files that are read.
const FILES_MAX: usize = 4_096;

/// Upper bound on the size of a unit file, in bytes.
const BYTES_MAX: usize = 1 << 20;

/// A unit that runs `taskd serve`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unit {
    /// The unit's name without `.service`.
    pub(crate) name: String,
    /// The unit file and its drop-ins.
    pub(crate) files: Vec<PathBuf>,
    /// All values of each setting in the `[Service]` section, including those of drop-ins.
    settings: BTreeMap<String, Vec<String>>,
}

impl Unit {
    /// Returns the effective value of a single-valued setting.
    pub(crate) fn value(&self, key: &str) -> Option<&str> {
        self.all(key).last().map(String::as_str)
    }

    /// Returns all values of a multi-valued setting.
    pub(crate) fn all(&self, key: &str) -> &[String] {
        self.settings.get(key).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns true if a setting that is off by default is enabled.
    pub(crate) fn is_on(&self, key: &str) -> bool {
        // `Delegate=` also takes a list of controllers.
        self.value(key).is_some_and(|value| !matches!(value, "no" | "false" | "off" | "0"))
    }

    /// Parses a duration setting. Returns `None` if it is missing or invalid, and `Duration::MAX` for `infinity`.
    pub(crate) fn time(&self, key: &str) -> Option<Duration> {
        let value = self.value(key)?;
        match value.parse() {
            Ok(seconds) => Some(Duration::from_secs(seconds)),
            Err(_) if value == "infinity" => Some(Duration::MAX),
            Err(_) => text::parse_duration(value).ok(),
        }
    }

    /// Returns the arguments of the `ExecStart` command, starting with the binary.
    fn command(&self) -> impl Iterator<Item = &str> {
        self.all("ExecStart").iter().flat_map(|line| line.split_whitespace())
    }

    /// Returns the value of a flag in the unit's command, such as `--on-stop`.
    pub(crate) fn flag(&self, name: &str) -> Option<&str> {
        let mut tokens = self.command();
        while let Some(word) = tokens.next() {
            match word.strip_prefix(name) {
                Some("") => return tokens.next(),
                Some(rest) if rest.starts_with('=') => return rest.get(1..),
                _ => {}
            }
        }
        None
    }

    /// Returns the unit's capability bounding set, or `None` if it is not restricted to a list.
    pub(crate) fn bound(&self) -> Option<String> {
        let values = self.all("CapabilityBoundingSet");
        // A list that starts with `~` specifies the capabilities to remove, so `~` alone removes none.
        let is_whole = values.is_empty() || values.iter().any(|value| value.starts_with('~'));
        (!is_whole).then(|| values.join(" ").to_ascii_uppercase())
    }

    /// Returns true if the unit runs its processes as root.
    pub(crate) fn is_root(&self) -> bool {
        matches!(self.value("User"), None | Some("root" | "0"))
    }

    /// Returns the binary that the unit starts.
    pub(crate) fn program(&self) -> Option<&Path> {
        // Prefixes such as `-` and `+` change how systemd treats the command.
        self.command().next().map(|word| Path::new(word.trim_start_matches(['-', '+', '!', '@', ':'])))
    }

    fn runs_a_node(&self) -> bool {
        let is_taskd = |program: &Path| program.file_name().is_some_and(|name| name == "taskd");
        self.program().is_some_and(is_taskd) && self.command().nth(1) == Some("serve")
    }

    /// Adds the settings of a unit file or drop-in.
    fn read(&mut self, text: &str) {
        let mut in_service = false;
        for line in text.replace("\\\n", " ").lines().map(str::trim) {
            if line.starts_with('[') {
                in_service = line == "[Service]";
            }
            let Some((key, value)) = line.split_once('=').filter(|_| in_service) else { continue };
            if line.starts_with(['#', ';']) {
                continue;
            }
            let values = self.settings.entry(key.trim().to_owned()).or_default();
            match value.trim() {
                // An empty value resets the setting.
                "" => values.clear(),
                value => values.push(value.to_owned()),
            }
        }
    }
}

/// Finds the units under `root` that run a node, regardless of their names.
pub(crate) fn find(root: &Path) -> Vec<Unit> {
    let mut seen = BTreeSet::new();
    let mut units = Vec::new();
    for directory in DIRECTORIES {
        let entries = fs::read_dir(root.join(directory)).into_iter().flatten().flatten();
        for entry in entries.take(FILES_MAX) {
            let file = entry.file_name().to_string_lossy().into_owned();
            let Some(name) = file.strip_suffix(".service").map(str::to_owned) else { continue };
            // A file in an earlier directory overrides this one, even if it is a link to `/dev/null`.
            if !seen.insert(file.clone()) {
                continue;
            }
            let Ok(text) = text::read_utf8(&entry.path(), BYTES_MAX) else { continue };
            let mut unit = Unit { name, files: vec![entry.path()], ..Unit::default() };
            unit.read(&text);
            for (path, text) in drop_ins(root, &file).into_values() {
                unit.read(&text);
                unit.files.push(path);
            }
            units.extend(unit.runs_a_node().then_some(unit));
        }
    }
    units.sort_by(|one, other| one.name.cmp(&other.name));
    units
}

/// Returns the paths and texts of a unit's drop-ins by file name, which is the order in which they apply.
fn drop_ins(root: &Path, unit: &str) -> BTreeMap<String, (PathBuf, String)> {
    let mut texts = BTreeMap::new();
    for directory in DIRECTORIES {
        let entries = fs::read_dir(root.join(directory).join(format!("{unit}.d"))).into_iter().flatten();
        for entry in entries.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.ends_with(".conf")
                && !texts.contains_key(&name)
                && let Ok(text) = text::read_utf8(&entry.path(), BYTES_MAX)
            {
                texts.insert(name, (entry.path(), text));
            }
        }
    }
    texts
}

#[cfg(test)]
pub(crate) fn parsed(name: &str, text: &str) -> Unit {
    let mut unit = Unit { name: name.to_owned(), ..Unit::default() };
    unit.read(text);
    unit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_found_by_what_they_run() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let ours = include_str!("../../../../../etc/taskd.service");
        write("usr/lib/systemd/system/taskd-node.service", ours);
        write("etc/systemd/system/taskd-node.service.d/override.conf", "[Service]\nKillMode=mixed\nUser=\n");
        write(
            "usr/lib/systemd/system/taskd.service",
            "[Service]\nExecStart=/usr/bin/taskd server --data x\n",
        );
        write(
            "usr/lib/systemd/system/blue.service",
            "[Service]\nExecStart=-/opt/taskd serve \\\n --on-stop=drain",
        );
        write("etc/systemd/system/blue.service.d/10.conf", "[Unit]\nRestart=no\n[Service]\n#Restart=no\n");
        write("usr/lib/systemd/system/masked.service", "[Service]\nExecStart=/usr/bin/taskd serve\n");
        write("etc/systemd/system/masked.service", "");
        let units = find(root.path());
        assert_eq!(units.iter().map(|unit| unit.name.as_str()).collect::<Vec<_>>(), ["blue", "taskd-node"]);
        let [blue, node] = units.as_slice() else { panic!("two") };
        assert_eq!((blue.flag("--on-stop"), blue.value("Restart")), (Some("drain"), None));
        assert_eq!((node.flag("--on-stop"), node.value("KillMode")), (Some("leave"), Some("mixed")));
        assert!(node.is_root() && node.is_on("Delegate"));
        assert_eq!((node.bound().as_deref(), blue.bound()), (Some("CAP_NET_ADMIN CAP_NET_RAW"), None));
        assert_eq!(node.time("TimeoutStopSec"), Some(Duration::from_secs(15)));
        assert_eq!(node.program(), Some(Path::new("/usr/bin/taskd")));
    }

    #[test]
    fn times_as_systemd_reads_them() {
        let time = |text: &str| parsed("x", &format!("[Service]\nT={text}")).time("T");
        assert_eq!(time("90"), Some(Duration::from_secs(90)));
        assert_eq!(time("1min 30s"), Some(Duration::from_secs(90)));
        assert_eq!(time("infinity"), Some(Duration::MAX));
        assert_eq!(time(""), None);
        assert_eq!(time(&format!("{}s 1000ms", u64::MAX)), None);
    }
}
