//! Facts about this machine that `taskd doctor` compares between nodes.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use proto::status::MachineStatus;
use sha2::{Digest, Sha256};
use tokio::sync::Mutex;

/// Directory with the data of all time zones.
const ZONES: &str = "/usr/share/zoneinfo";

/// Upper bound on a file with the data of a time zone, in bytes. The largest one has about 4 KiB.
const ZONE_BYTES_MAX: u64 = 64 * 1024;

/// Number of hexadecimal digits of a hash. Two of a thousand machines share one with a probability of 1 in 10¹³.
const HASH_DIGITS: usize = 16;

/// The timeout for reading the files, which are usually cached. A status request must not wait for a hung disk.
const READ_WITHIN: Duration = Duration::from_millis(200);

/// Reads the facts. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Machine {
    /// Held during a read, so that a hung disk blocks only one thread.
    reading: Arc<Mutex<()>>,
}

impl Machine {
    /// Reads the machine's properties, which can change while the node runs. `None` if the read times out.
    pub(super) async fn status(&self) -> Option<MachineStatus> {
        self.read(here).await
    }

    async fn read<T: Send + 'static>(&self, facts: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let read = async {
            let turn = Arc::clone(&self.reading).lock_owned().await;
            let facts = move || {
                let _turn = turn;
                facts()
            };
            lifecycle::spawn_blocking(facts).await.ok()
        };
        tokio::time::timeout(READ_WITHIN, read).await.ok().flatten()
    }
}

fn here() -> MachineStatus {
    let (zone, zone_rules) = zone(std::env::var("TZ").ok().as_deref(), Path::new("/etc/localtime"));
    MachineStatus {
        zone,
        zone_rules,
        id: hash("/etc/machine-id"),
        boot: hash("/proc/sys/kernel/random/boot_id"),
    }
}

/// Returns name and rules of the time zone of this process and its tasks, as the C library finds it.
fn zone(variable: Option<&str>, local: &Path) -> (String, String) {
    let utc = || ("UTC".to_owned(), "UTC0".to_owned());
    let given = variable.map(|text| text.trim_start_matches(':')).filter(|text| !text.is_empty());
    let (name, file) = match given {
        Some(name) => (name.to_owned(), Path::new(ZONES).join(name)),
        None => {
            let Ok(file) = fs::canonicalize(local) else { return utc() };
            let name = file.strip_prefix(ZONES).map_or_else(|_| "a local zone".into(), Path::to_string_lossy);
            (name.into_owned(), file)
        }
    };
    match rules(&file) {
        Some(rules) => (name, rules),
        // The variable can contain the rules themselves, such as `CET-1CEST`.
        None if name.contains(|letter: char| letter.is_ascii_digit()) => (name.clone(), name),
        None => utc(),
    }
}

/// Returns the rules in the last line of a zone's file (RFC 9636, section 3.3).
fn rules(file: &Path) -> Option<String> {
    let known = fs::metadata(file).ok().filter(|found| found.is_file() && found.len() <= ZONE_BYTES_MAX);
    let bytes = known.and_then(|_| fs::read(file).ok())?;
    let footer = bytes.strip_suffix(b"\n")?.rsplit(|byte| *byte == b'\n').next()?;
    let rules = std::str::from_utf8(footer).ok()?;
    Some(rules.to_owned()).filter(|_| bytes.starts_with(b"TZif"))
}

/// Returns a hash of the ID in a file, because a machine ID must not be exposed: see `machine-id(5)`.
fn hash(file: &str) -> Option<String> {
    let id = fs::read_to_string(file).ok()?;
    let id = id.trim();
    let digits = text::hex(&Sha256::digest(format!("taskd {id}")));
    (!id.is_empty()).then(|| digits.chars().take(HASH_DIGITS).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_disk_that_hangs_holds_up_one_thread_and_no_status() {
        let machine = Machine::default();
        let (release, hangs) = std::sync::mpsc::channel::<()>();
        assert_eq!(machine.read(move || hangs.recv().is_err()).await, None);
        assert_eq!(machine.status().await, None, "one thread is enough");
        drop(release);
        // The next call waits for the blocked thread to finish.
        assert!(machine.status().await.is_some());
    }

    #[test]
    fn the_zone_of_tasks() {
        let none = Path::new("/nonexistent");
        let zone = |variable| zone(variable, none);
        let pair = |name: &str, rules: &str| (name.to_owned(), rules.to_owned());
        assert_eq!(zone(None), pair("UTC", "UTC0"));
        assert_eq!(zone(Some("CET-1CEST")), pair("CET-1CEST", "CET-1CEST"));
        assert_eq!(zone(Some("Nowhere/Land")), pair("UTC", "UTC0"), "the C library takes UTC");
        if Path::new(ZONES).join("Europe/Berlin").exists() {
            let berlin = pair("Europe/Berlin", "CET-1CEST,M3.5.0,M10.5.0/3");
            assert_eq!(zone(Some(":Europe/Berlin")), berlin);
        } else {
            harness::skip("tzdata is not installed");
        }
    }

    #[test]
    fn a_machines_id_stays_there() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("id");
        let path = file.to_str().unwrap();
        assert_eq!(hash(path), None);
        fs::write(&file, "\n").unwrap();
        assert_eq!(hash(path), None, "a machine without an id");
        fs::write(&file, "3d1219c7c4c5404aaa1f6d2a48adfda4\n").unwrap();
        let hash = hash(path).unwrap();
        assert!(hash.len() == HASH_DIGITS && !hash.contains("3d12"), "{hash}");
    }
}
