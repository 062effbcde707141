//! The settings that a running node has applied from its configuration file. `taskd serve` records them in the data directory, and
//! `taskd doctor` compares them with the current file.
//!
//! Both sides read the file with [`declared`], which ignores flags and the environment, so the comparison does not depend on how
//! either process was started.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use access::Rules;
use atomic_file::if_exists;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::keys::{is_encryption_key, is_vip_key, leaves};
use crate::load::declared;

/// Name of the record in the data directory.
const RECORD: &str = "applied-config";

/// Upper bound on the size of the record, in bytes.
const BYTES_MAX: usize = 8 << 20;

/// The contents of a configuration file and of the files that it references, except certificates, which a node rereads every minute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// Absolute path of the configuration file.
    pub file: PathBuf,
    /// ID of the process that read the file.
    pid: u32,
    /// Fingerprint of the rules in `access.file`.
    rules: Option<String>,
    /// Digest of the credentials in `coordination.auth_file`.
    credentials: Option<String>,
    values: BTreeMap<String, String>,
}

/// A difference between the applied settings and the current ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Full name of the setting.
    pub key: String,
    /// The applied and the current value. `None` if the value is the same, and the file that it references has changed.
    pub values: Option<(String, String)>,
    /// True if a reload does not apply the change completely.
    pub needs_restart: bool,
}

/// The parts of a reloaded configuration that a node has accepted. It keeps the previous settings for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// The access rules.
    pub access: bool,
    /// The TLS settings.
    pub encryption: bool,
}

impl Applied {
    /// Reads the configuration in `file`. Returns `None` if it cannot be parsed.
    pub fn of(file: &Path) -> Option<Self> {
        let config = declared(file)?;
        let rules = config.access.file.as_deref().and_then(|path| Rules::load(path).ok());
        let credentials = config.coordination.auth().ok().flatten().map(|(scheme, secret)| {
            let digest = Sha256::new().chain_update(scheme).chain_update(secret).finalize();
            text::hex(&digest[..6])
        });
        Some(Self {
            file: std::path::absolute(file).ok()?,
            pid: std::process::id(),
            rules: rules.map(|rules| rules.fingerprint()),
            credentials,
            values: leaves(&config),
        })
    }

    /// Returns the differences between these settings and `current`, sorted by key.
    pub fn changes(&self, current: &Self) -> Vec<Change> {
        let keys: BTreeSet<_> = self.values.keys().chain(current.values.keys()).collect();
        let differ =
            |old: &Option<String>, new: &Option<String>| old.is_some() && new.is_some() && old != new;
        let show = |value: Option<&str>| value.unwrap_or("unset").to_owned();
        let change = |key: &String| {
            let (old, new) = (self.value(key), current.value(key));
            let values = (old != new).then(|| (show(old), show(new)));
            let is_changed = match key.as_str() {
                _ if values.is_some() => true,
                "access.file" => differ(&self.rules, &current.rules),
                "coordination.auth_file" => differ(&self.credentials, &current.credentials),
                _ => false,
            };
            is_changed.then(|| Change {
                key: key.clone(),
                values,
                needs_restart: !self.reloads(key, current),
            })
        };
        keys.into_iter().filter_map(change).collect()
    }

    /// Records the changes in `current` that a reload has applied.
    pub fn reload(&mut self, current: &Self, accepted: Accepted) {
        for Change { key, needs_restart, .. } in self.changes(current) {
            let is_rejected = (!accepted.access && key.starts_with("access."))
                || (!accepted.encryption && is_encryption_key(&key));
            if needs_restart || is_rejected {
                continue;
            }
            match current.values.get(&key) {
                Some(value) => self.values.insert(key, value.clone()),
                None => self.values.remove(&key),
            };
        }
        if accepted.access {
            self.rules.clone_from(&current.rules);
        }
    }

    fn reloads(&self, key: &str, current: &Self) -> bool {
        if key.starts_with("access.") {
            // An embedded keeper decides at startup whether its port is open to all users.
            return self.value("coordination.embedded") != Some("true")
                || self.is_open() == current.is_open();
        }
        let manages_vips = self.value("vip.backend") != Some("\"off\"");
        is_encryption_key(key) || (manages_vips && is_vip_key(key) && !key.starts_with("node.labels."))
    }

    fn is_open(&self) -> bool {
        self.value("access.file").is_none() && self.value("access.open") != Some("false")
    }

    fn value(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Writes the record to `data_dir`. It is only valid while this process runs, so it is not synced.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self, data_dir: &Path) -> io::Result<()> {
        let path = data_dir.join(RECORD);
        if_exists(fs::remove_file(&path))?;
        let text = serde_json::to_vec(self)?;
        File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(&text)
    }

    /// Reads the record of the process that last locked `data_dir`.
    ///
    /// # Errors
    /// The record cannot be read. `NotFound` if that process has not written a complete one.
    pub fn load(data_dir: &Path) -> io::Result<Self> {
        let read = |name| match text::read_utf8(&data_dir.join(name), BYTES_MAX) {
            Err(text::Unreadable::Io(error)) => Err(error),
            text => text.map_err(|_| io::ErrorKind::NotFound.into()),
        };
        let pid = read("lock")?.trim().parse().ok();
        let record = serde_json::from_str::<Self>(&read(RECORD)?).ok();
        record.filter(|record| Some(record.pid) == pid).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Accepted = Accepted { access: true, encryption: true };

    #[test]
    fn rejected_tls_settings_remain_pending() {
        let dir = tempfile::tempdir().unwrap();
        let mut applied = read(dir.path(), "");
        let current = read(dir.path(), "tls.peers = 'dial'\nvip.scripts = true");
        applied.reload(&current, Accepted { encryption: false, ..ALL });
        assert_eq!(changes(&applied, &current), ["reload tls.peers"]);
    }

    fn read(dir: &Path, text: &str) -> Applied {
        let file = dir.join("taskd.toml");
        fs::write(&file, text).unwrap();
        Applied::of(&file).unwrap()
    }

    fn changes(applied: &Applied, current: &Applied) -> Vec<String> {
        let action = |change: &Change| if change.needs_restart { "restart" } else { "reload" };
        applied.changes(current).iter().map(|change| format!("{} {}", action(change), change.key)).collect()
    }

    #[test]
    fn each_change_needs_a_reload_or_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let rows: [(&str, &str, &[&str]); 11] = [
            ("", "# comment\nstop.deadline = '5000ms'", &[]),
            ("coordination.hosts = 'a,b'", "coordination.hosts = 'a:2181,b:2181'", &[]),
            ("coordination.hosts = 'a,b'", "coordination.hosts = 'a'", &["restart coordination.hosts"]),
            ("", "archive.url = '/mnt/archive'", &["restart archive.url"]),
            ("", "node.id = 'n2'", &["restart node.id"]),
            ("tls.peers = 'dial'", "node.slots = 2", &["restart node.slots", "reload tls.peers"]),
            ("", "vip.scripts = true\nnode.labels.a = 'b'", &["restart node.labels.a", "reload vip.scripts"]),
            ("vip.backend = 'off'", "vip = { backend = 'off', scripts = true }", &["restart vip.scripts"]),
            ("", "access.open = false", &["reload access.open"]),
            (
                "coordination.embedded = true",
                "coordination.embedded = true\naccess.open = false",
                &["restart access.open"],
            ),
            (
                "coordination.embedded = true\naccess.file = '/a'",
                "coordination.embedded = true\naccess.file = '/b'",
                &["reload access.file"],
            ),
        ];
        for (before, after, expected) in rows {
            let (mut applied, current) = (read(dir.path(), before), read(dir.path(), after));
            assert_eq!(changes(&applied, &current), expected, "{after}");
            applied.reload(&current, ALL);
            let pending: Vec<_> = expected.iter().copied().filter(|it| it.starts_with("restart")).collect();
            assert_eq!(changes(&applied, &current), pending, "after a reload of {after}");
        }
    }

    #[test]
    fn referenced_files_are_compared_by_content() {
        let dir = tempfile::tempdir().unwrap();
        let (rules, auth) = (dir.path().join("access.toml"), dir.path().join("auth"));
        let with = |operator: &str, password: &str| {
            fs::write(&rules, format!("operator = 'user:{operator}'")).unwrap();
            fs::write(&auth, format!("digest:taskd:{password}")).unwrap();
            read(dir.path(), &format!("access.file = {rules:?}\ncoordination.auth_file = {auth:?}"))
        };
        let (mut applied, current) = (with("root", "first"), with("ada", "second"));
        assert_eq!(changes(&applied, &current), ["reload access.file", "restart coordination.auth_file"]);
        applied.reload(&current, Accepted { access: false, ..ALL });
        assert_eq!(changes(&applied, &current), ["reload access.file", "restart coordination.auth_file"]);
        applied.reload(&current, ALL);
        assert_eq!(changes(&applied, &current), ["restart coordination.auth_file"]);
        assert!(!format!("{applied:?}").contains("first"));
    }

    #[test]
    fn the_record_of_an_earlier_process_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let applied = read(dir.path(), "node.slots = 2");
        fs::write(dir.path().join("lock"), format!("{}\n", std::process::id())).unwrap();
        for _ in 0..2 {
            applied.save(dir.path()).unwrap();
        }
        assert_eq!(Applied::load(dir.path()).unwrap(), applied);
        fs::write(dir.path().join("lock"), "0\n").unwrap();
        assert_eq!(Applied::load(dir.path()).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
