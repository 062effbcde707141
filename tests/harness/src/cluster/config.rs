//! A node's configuration file.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::path::{Path, PathBuf};

/// Sections of keys with TOML values. `Display` renders the file.
#[derive(Clone, Debug, Default)]
pub struct NodeConfig {
    /// The node's id.
    pub id: String,
    /// The node's `IP:PORT`.
    pub listen: String,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// Name of the node's configuration and log files without the extension; the id by default.
    pub file: String,
    /// Path of the test's chroot in a shared coordination service, or empty.
    chroot: String,
    sections: BTreeMap<String, BTreeMap<String, String>>,
}

impl NodeConfig {
    /// Returns the product's defaults, except that the node leaves this machine's addresses alone. `hosts` is `HOSTS[/ROOT]`.
    pub fn standard(id: &str, listen: &str, hosts: &str, data_dir: &Path) -> Self {
        let mut config = Self::default().renamed(id, listen, data_dir);
        config.set_quoted("coordination.hosts", hosts);
        config.set_quoted("vip.backend", "dry-run");
        config
    }

    /// Returns the configuration for tests: commands are allowed, and timeouts are short for a service with a tick of 500 ms.
    /// `hosts` is `HOSTS[/CHROOT]`.
    pub fn new(id: &str, listen: &str, hosts: &str, data_dir: &Path) -> Self {
        let (hosts, chroot) = hosts.split_at(hosts.find('/').unwrap_or(hosts.len()));
        let mut config = Self { chroot: chroot.to_owned(), ..Self::standard(id, listen, hosts, data_dir) };
        config.set_root("/taskd");
        config.set("node.slots", "8");
        config.set_quoted("coordination.session_timeout", "2s");
        config.set_quoted("coordination.tick", "500ms");
        config.set_quoted("coordination.margin", "600ms");
        config.set_quoted("election.hold_down", "1s");
        config.set("exec.allow", "true");
        config.set_quoted("log.level", "info");
        // On the default port, root's node would take this machine's default socket, even in a network namespace.
        if listen.ends_with(":10601") {
            config.set_quoted("node.socket", "");
        }
        config
    }

    /// Returns the configuration for tests with an [embedded](Self::embed) coordination service.
    pub fn embedded(id: &str, listen: &str, data_dir: &Path) -> Self {
        let mut config = Self::new(id, listen, "", data_dir);
        config.embed();
        config
    }

    /// Returns the same settings for another node.
    #[must_use]
    pub fn renamed(&self, id: &str, listen: &str, data_dir: &Path) -> Self {
        let mut config = Self {
            id: id.to_owned(),
            listen: listen.to_owned(),
            data_dir: data_dir.to_owned(),
            file: id.to_owned(),
            ..self.clone()
        };
        config.set_quoted("node.id", id);
        config.set_quoted("node.listen", listen);
        config.set_quoted("node.data_dir", data_dir);
        config
    }

    /// Replaces all coordination settings with a keeper inside the node, on a free port.
    pub fn embed(&mut self) {
        self.sections.remove("coordination");
        self.set("coordination.embedded", "true");
        self.set_quoted("coordination.embedded_listen", "127.0.0.1:0");
    }

    /// Sets the cluster's root within the test's chroot.
    pub fn set_root(&mut self, root: &str) {
        self.set_quoted("coordination.root", format!("{}{root}", self.chroot));
    }

    /// Sets `SECTION.KEY` to a TOML value.
    ///
    /// # Panics
    /// The key has no section.
    pub fn set(&mut self, key: &str, value: &str) {
        let (section, key) = split(key);
        self.sections.entry(section.to_owned()).or_default().insert(key.to_owned(), value.to_owned());
    }

    /// Sets `SECTION.KEY` to a string or a path.
    pub fn set_quoted(&mut self, key: &str, value: impl Debug) {
        self.set(key, &format!("{value:?}"));
    }

    /// Restores the default of `SECTION.KEY`.
    ///
    /// # Panics
    /// The key is not set.
    pub fn unset(&mut self, key: &str) {
        let (section, name) = split(key);
        let removed = self.sections.get_mut(section).and_then(|keys| keys.remove(name));
        assert!(removed.is_some(), "{key} is not set");
    }

    /// Returns the value of a key that was set to a string without special characters.
    pub(super) fn unquoted(&self, key: &str) -> Option<&str> {
        let (section, key) = split(key);
        Some(self.sections.get(section)?.get(key)?.trim_matches('"'))
    }
}

fn split(key: &str) -> (&str, &str) {
    key.split_once('.').expect("a key is SECTION.KEY")
}

impl fmt::Display for NodeConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (section, keys) in &self.sections {
            writeln!(f, "[{section}]")?;
            keys.iter().try_for_each(|(key, value)| writeln!(f, "{key} = {value}"))?;
        }
        Ok(())
    }
}
