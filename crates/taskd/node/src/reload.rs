//! Reloads a node's configuration file. Some values apply immediately, and the others at the next start.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use client::net::Peers;
use lifecycle::Mutex;
use node_config::{Accepted, is_confidential_key, is_encryption_key, is_vip_key, leaves};
use tokio::sync::watch;

use crate::config::{Access, Config, Exec, VipBackend};
use crate::data_dir;
use crate::encryption::Encryption;
use crate::guard::{Gate, Mode};
use crate::vips;

/// Applies a changed configuration file to a running node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Reloader {
    /// The configuration in effect: its reloadable values are from the last reload, all other values from the node's start.
    running: Arc<Mutex<Config>>,
    facts: watch::Sender<vip::Facts>,
    gate: Gate,
    encryption: Encryption,
    /// The connection pools, which are emptied when the TLS settings change.
    pools: Vec<Peers>,
}

// The state stays consistent after a panic. The first release implemented these traits, so applications may rely on them.
impl UnwindSafe for Reloader {}
impl RefUnwindSafe for Reloader {}

/// The result of a reload. Each entry describes one changed value, such as `vip.interfaces.storage "eth1" → "eth2"`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reloaded {
    /// Changes that have taken effect.
    pub now: Vec<String>,
    /// Changes that take effect when the node restarts.
    pub at_next_start: Vec<String>,
}

impl Reloader {
    pub(crate) fn new(
        config: Config,
        facts: watch::Sender<vip::Facts>,
        gate: Gate,
        encryption: Encryption,
        pools: Vec<Peers>,
    ) -> Self {
        Self { running: Arc::new(Mutex::new(config)), facts, gate, encryption, pools }
    }

    /// Applies the changes in `new` that do not require a restart: the labels, interfaces, hooks and script permission used for
    /// virtual IPs. Also rereads the access rules and certificates. Returns all changes, including those that require a restart.
    ///
    /// Obtain `new` from [`load`](crate::config::load), which validates the file.
    pub fn reload(&self, new: &Config) -> Reloaded {
        self.reload_reporting(new).0
    }

    fn reload_reporting(&self, new: &Config) -> (Reloaded, Accepted) {
        // Plain data, consistent even after a panic.
        let mut running = self.running.lock();
        let mut new = new.clone();
        if new.access == Access::default() && data_dir::was_private(&running.node.data_dir) {
            // Apply the same rule as at startup.
            new.access.open = Some(false);
        }
        let (before, after) = (leaves(&running), leaves(&new));
        let was_open = *self.gate.mode() == Mode::Open;
        let mut reloaded = Reloaded::default();
        let mode = Mode::of(&new.access, running.exec.secrets.as_deref());
        let access = match mode.map(|mode| self.reload_access(mode, runs_as_root(&running.exec))) {
            Ok(None) => true,
            Ok(Some(Ok(line))) => {
                reloaded.now.push(line);
                true
            }
            Ok(Some(Err(line))) => {
                reloaded.at_next_start.push(line);
                false
            }
            Err(error) => {
                tracing::error!(
                    "cannot reload the access rules; keeping the current ones: {}",
                    text::with_causes(&error)
                );
                false
            }
        };
        if new.coordination.embedded && was_open != (*self.gate.mode() == Mode::Open) {
            reloaded.at_next_start.push("access to the embedded keeper's port".to_owned());
        }
        running.access.clone_from(&new.access);
        // The node's ID and addresses do not change until the next start, so validate the new TLS settings against the current
        // ones.
        let mut wanted = running.clone();
        (wanted.tls, wanted.node.insecure) = (new.tls.clone(), new.node.insecure);
        (wanted.http.cert, wanted.http.key) = (new.http.cert.clone(), new.http.key.clone());
        let is_encrypted = match self.encryption.apply(&wanted) {
            Ok(()) => {
                self.gate.certify(self.encryption.is_required());
                if running.tls != wanted.tls || running.node.insecure != wanted.node.insecure {
                    self.pools.iter().for_each(Peers::forget_all);
                }
                *running = wanted;
                true
            }
            Err(problem) => {
                tracing::error!("cannot reload the TLS settings; keeping the current ones: {problem}");
                false
            }
        };
        let keys: std::collections::BTreeSet<_> = before.keys().chain(after.keys()).collect();
        for key in keys {
            let (old, new) = (before.get(key), after.get(key));
            if old == new || key.starts_with("access.") {
                continue;
            }
            let or_none = |value: Option<&String>| value.map_or("none", String::as_str).to_owned();
            let line = if is_confidential_key(key) {
                format!("{key} changed")
            } else {
                format!("{key} {} → {}", or_none(old), or_none(new))
            };
            if is_encrypted && is_encryption_key(key) {
                reloaded.now.push(line);
            } else if running.vip.backend == VipBackend::Off || !is_vip_key(key) {
                reloaded.at_next_start.push(line);
            } else {
                if key.starts_with("node.labels") {
                    reloaded.at_next_start.push(format!("{line} (for task placement)"));
                }
                reloaded.now.push(line);
            }
        }
        if running.vip.backend != VipBackend::Off {
            running.node.labels.clone_from(&new.node.labels);
            running.vip.interfaces.clone_from(&new.vip.interfaces);
            running.vip.on_take.clone_from(&new.vip.on_take);
            running.vip.on_release.clone_from(&new.vip.on_release);
            running.vip.scripts = new.vip.scripts;
            let facts = vips::facts(&running);
            self.facts.send_if_modified(|known| {
                let changed = *known != facts;
                *known = facts;
                changed
            });
        }
        (reloaded, Accepted { access, encryption: is_encrypted })
    }
}

impl Reloader {
    /// Applies the access rules, and returns a description if they changed. The description is an error if the rules must wait
    /// for the next start. `as_root` means that the commands of submitters would run as root until then.
    fn reload_access(&self, mode: Mode, as_root: bool) -> Option<Result<String, String>> {
        if *self.gate.mode() == mode {
            return None;
        }
        let is_open = *self.gate.mode() == Mode::Open;
        // On an open node, submitters gain no access that they did not already have.
        if as_root && !is_open && matches!(&mode, Mode::File(_, rules) if rules.has_submitters()) {
            return Some(Err(
                "access: the new rules define submitters, whose commands would run as root until \
                 taskd is restarted"
                    .to_owned(),
            ));
        }
        self.encryption.deny(&mode);
        self.gate.set(mode);
        Some(Ok(format!("access: {}", self.gate.status().words)))
    }
}

/// Returns true if commands that name no user run as root.
fn runs_as_root(exec: &Exec) -> bool {
    exec.allow && exec.user.is_none() && nix::unistd::geteuid().is_root()
}

/// Does the same as [`Reloader::reload`], and also returns which parts were accepted. Not a method, to keep it out of the public API.
pub fn reload_reporting(reloader: &Reloader, new: &Config) -> (Reloaded, Accepted) {
    reloader.reload_reporting(new)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use client::net::{Identity, Tcp};

    use super::*;
    use crate::config::Vip;

    /// Returns the configuration of a node with the data directory `dir`, which records whether the node was private.
    fn config(dir: &TempDir, backend: VipBackend) -> Config {
        let mut config = Config::new("n1".parse().unwrap(), "zk:2181");
        config.node.data_dir = dir.path().to_owned();
        config.vip = Vip::new(backend);
        config.vip.interfaces.insert("storage".to_owned(), "eth1".to_owned());
        config
    }

    async fn reloader(running: &Config, facts: watch::Sender<vip::Facts>, mode: Mode) -> Reloader {
        let encryption = Encryption::new(Tcp::shared(), running).unwrap();
        let identity = Identity::node(running.node.id.clone());
        let peers = Peers::new(encryption.network(), identity, std::time::Duration::from_secs(1));
        Reloader::new(running.clone(), facts, Gate::new(mode, running).await, encryption, vec![peers])
    }

    #[tokio::test]
    async fn facts_now_and_the_rest_at_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let running = config(&dir, VipBackend::DryRun);
        let (facts, mut seen) = watch::channel(vips::facts(&running));
        let reloader = reloader(&running, facts, Mode::Open).await;
        assert_eq!(reloader.reload(&running), Reloaded::default());
        assert!(!seen.has_changed().unwrap(), "nothing is handed over that has not changed");

        let mut new = running;
        new.vip.interfaces.insert("storage".to_owned(), "eth2".to_owned());
        new.vip.backend = VipBackend::Netlink;
        new.vip.on_take = Some("/bin/true".into());
        new.vip.scripts = true;
        new.node.labels.insert("zone".to_owned(), "a".to_owned());
        let at_next_start = vec![
            "node.labels.zone none → \"a\" (for task placement)".to_owned(),
            "vip.backend \"dry-run\" → \"netlink\"".to_owned(),
        ];
        let reloaded = reloader.reload(&new);
        assert_eq!(
            reloaded.now,
            [
                "node.labels.zone none → \"a\"",
                "vip.interfaces.storage \"eth1\" → \"eth2\"",
                "vip.on_take none → \"/bin/true\"",
                "vip.scripts false → true",
            ]
        );
        assert_eq!(reloaded.at_next_start, at_next_start);
        let facts = seen.borrow_and_update().clone();
        assert_eq!((facts.interface("storage"), &*facts.labels["zone"], facts.scripts), ("eth2", "a", true));

        // Each reload reports the pending changes again, until the node is restarted.
        let again = reloader.reload(&new);
        assert_eq!((again.now.as_slice(), again.at_next_start.as_slice()), (&[][..], &at_next_start[1..]));
        assert!(!seen.has_changed().unwrap());
    }

    #[tokio::test]
    async fn submitters_wait_until_their_commands_are_not_roots() {
        if !nix::unistd::geteuid().is_root() {
            return harness::skip("only a node that runs as root runs commands as root");
        }
        let dir = tempfile::tempdir().unwrap();
        let mut running = config(&dir, VipBackend::Off);
        running.exec.allow = true;
        let (facts, _seen) = watch::channel(vips::facts(&running));
        let reloader = reloader(&running, facts, Mode::Private).await;
        let rules = dir.path().join("access.toml");
        let mut new = running;
        new.access.file = Some(rules.clone());
        new.exec.user = Some("nobody".to_owned());
        std::fs::write(&rules, "operator = 'user:root'\nsubmitter = 'cert:ada'").unwrap();
        let reloaded = reloader.reload(&new);
        assert!(reloaded.now.is_empty() && *reloader.gate.mode() == Mode::Private, "{reloaded:?}");
        assert!(
            reloaded.at_next_start.iter().any(|line| line.contains("run as root until taskd is restarted"))
        );
        std::fs::write(&rules, "operator = 'user:root'").unwrap();
        assert!(reloader.reload(&new).now[0].starts_with("access: rules from "));
    }

    #[tokio::test]
    async fn encryption_suits_the_ports_and_the_id_until_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let now_ms = u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
        let ca = certificates::Authority::new(now_ms).unwrap();
        let bundle = |id: &str| {
            let node = certificates::Participant::Node(id.parse().unwrap());
            let path = dir.path().join(format!("{id}.pem"));
            std::fs::write(&path, ca.issue(&node, 10, now_ms).unwrap().bundle).unwrap();
            Some(path)
        };
        let mut running = config(&dir, VipBackend::Off);
        running.node.listen = "192.0.2.1:10601".parse().unwrap();
        running.tls.cert = bundle("n1");
        let (facts, _seen) = watch::channel(vips::facts(&running));
        let reloader = reloader(&running, facts, Mode::Open).await;

        // The externally reachable port stays open until a restart, so it must stay encrypted.
        let mut new = running.clone();
        new.node.listen = "127.0.0.1:10601".parse().unwrap();
        new.tls.cert = None;
        let (reloaded, accepted) = reloader.reload_reporting(&new);
        assert_eq!(accepted, Accepted { access: true, encryption: false });
        assert!(reloaded.now.is_empty() && reloaded.at_next_start.len() == 2, "{reloaded:?}");
        assert!(reloader.encryption.is_required());

        let mut new = running.clone();
        new.node.id = "n2".parse().unwrap();
        new.tls.cert = bundle("n2");
        let reloaded = reloader.reload(&new);
        assert!(reloaded.now.is_empty() && reloaded.at_next_start.len() == 2, "{reloaded:?}");

        let mut new = running;
        new.tls.cert = None;
        new.node.insecure = true;
        assert_eq!(reloader.reload(&new).now.len(), 2);
        assert!(!reloader.encryption.is_required());
    }

    #[tokio::test]
    async fn confidential_values_are_not_reported() {
        let dir = tempfile::tempdir().unwrap();
        let mut running = config(&dir, VipBackend::Off);
        running.tasks.on_failure = Some("notify --token old".to_owned());
        let (facts, _seen) = watch::channel(vips::facts(&running));
        let reloader = reloader(&running, facts, Mode::Open).await;
        let mut new = running;
        new.tasks.on_failure = Some("notify --token new".to_owned());
        assert_eq!(reloader.reload(&new).at_next_start, ["tasks.on_failure changed"]);
    }

    #[tokio::test]
    async fn a_node_that_was_private_stays_so() {
        let dir = tempfile::tempdir().unwrap();
        let running = config(&dir, VipBackend::Off);
        let (facts, _seen) = watch::channel(vips::facts(&running));
        let reloader = reloader(&running, facts, Mode::Private).await;
        std::fs::write(dir.path().join("access"), "private\n").unwrap();
        assert_eq!(
            reloader.reload(&running),
            Reloaded::default(),
            "a file without access rules opens nothing"
        );
    }

    #[tokio::test]
    async fn a_node_that_takes_no_part_takes_over_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let running = config(&dir, VipBackend::Off);
        let (facts, seen) = watch::channel(vips::facts(&running));
        let reloader = reloader(&running, facts, Mode::Open).await;
        let mut new = running;
        new.vip.interfaces.clear();
        assert_eq!(reloader.reload(&new).at_next_start, ["vip.interfaces.storage \"eth1\" → none"]);
        assert!(!seen.has_changed().unwrap());
    }
}
