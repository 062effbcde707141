//! Local database of the addresses that this node may have added. An address is recorded before it is added to the kernel, and
//! until after it was removed.
//!
//! ```text
//! <data_dir>/vips.json     {"version":1,"addresses":[{"service":"iscsi","interface":"eth1",…},…]}
//!                          crc32 8d3f00a1
//! ```
//!
//! **Invariant:** an address is in the file, on disk, before it is added, and stays there until it is known to be gone. A crash
//! can leave an entry without an address, which is harmless. The opposite would leave an address behind on kernels that keep no
//! tags.
//!
//! The checksum protects against a damaged file: a single changed digit would name another machine's address. A damaged file is
//! renamed, and only the tags in the kernel then identify the addresses to remove.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use atomic_file::if_exists;
use ipnet::IpNet;
use lifecycle::Mutex;
use proto::vip::ServiceName;
use serde::{Deserialize, Serialize};

/// Name of the database's file in the data directory.
pub const FILE: &str = "vips.json";
/// Name to which a damaged database file is renamed, so that an operator can examine it. Replaces an earlier damaged file.
pub const UNREADABLE: &str = "vips.json.unreadable";

const VERSION: u32 = 1;
/// Upper bound on the database's file, enough for about ten thousand addresses. A longer file cannot have been written by taskd.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Address that this node may have added, as recorded on disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// Service that the address belongs to.
    pub service: ServiceName,
    /// Name of the address's interface, which stays the same after a reboot.
    pub interface: String,
    /// Index of the address's interface when the entry was written. It may differ after a reboot.
    pub link: u32,
    /// The virtual IP, with the prefix length of its network.
    pub address: IpNet,
}

/// Error of opening the database of addresses: the file could not be read, or is damaged and could not be renamed.
#[derive(Debug, thiserror::Error)]
#[error("{doing} {path}", path = path.display())]
pub struct OpenError {
    doing: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// Error of writing the database of addresses. The file has either the old content or the new.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {path}", path = path.display())]
pub struct WriteError {
    path: PathBuf,
    source: io::Error,
}

/// Database on disk of the addresses that this node may have added. Open it only once; clones share it.
///
/// Changes take effect in the order in which [`add`](Self::add) and [`remove`](Self::remove) are *called*, regardless of when
/// their futures are polled. Waiting changes are written together.
#[derive(Clone, Debug)]
pub struct LocalDb(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    lost: Option<String>,
    /// Content that the file should have. Never locked during I/O.
    wanted: Mutex<Wanted>,
    /// Number of the version that is in the file. Locked while writing.
    writer: Mutex<u64>,
}

/// Content that the file should have, with the number of its version.
#[derive(Debug)]
struct Wanted {
    version: u64,
    entries: Arc<BTreeSet<Entry>>,
}

impl LocalDb {
    /// Opens the database in `data_dir`, whose lock the caller has to hold. A file that is damaged or of another version is
    /// renamed and replaced by an empty database; [`lost`](Self::lost) reports that.
    ///
    /// # Errors
    /// The file cannot be read or renamed.
    pub async fn open(data_dir: &Path) -> Result<Self, OpenError> {
        let path = data_dir.join(FILE);
        blocking(move || open(path)).await
    }

    /// Returns the addresses that this node may have added, as recorded in the database.
    pub fn entries(&self) -> Arc<BTreeSet<Entry>> {
        Arc::clone(&self.0.wanted.lock().entries)
    }

    /// Returns the reason why the existing file could not be used, as a sentence, or `None` if there was no problem.
    pub fn lost(&self) -> Option<&str> {
        self.0.lost.as_deref()
    }

    /// Adds addresses, before the caller adds them to the kernel. They are on disk when the future resolves.
    ///
    /// # Errors
    /// The file could not be written. The addresses must not be added to the kernel.
    ///
    /// # Cancel safety
    /// The entries may stay in the database although the addresses were never added.
    pub fn add(&self, entries: Vec<Entry>) -> impl Future<Output = Result<(), WriteError>> + Send + use<> {
        self.written(self.change(|all| all.extend(entries)))
    }

    /// Removes addresses that are no longer in the kernel. The change is on disk when the future resolves.
    ///
    /// # Errors
    /// The file could not be written. That is harmless: the next write omits the entries, or the next start checks for the
    /// addresses.
    ///
    /// # Cancel safety
    /// Safe: the effect is that of an error.
    pub fn remove(&self, entries: Vec<Entry>) -> impl Future<Output = Result<(), WriteError>> + Send + use<> {
        self.written(self.change(|all| all.retain(|entry| !entries.contains(entry))))
    }

    /// Changes the content that the file should have; returns the number of the version that includes the change.
    fn change(&self, change: impl FnOnce(&mut BTreeSet<Entry>)) -> u64 {
        let mut wanted = self.0.wanted.lock();
        let mut entries = BTreeSet::clone(&wanted.entries);
        change(&mut entries);
        if entries != *wanted.entries {
            *wanted = Wanted { version: wanted.version + 1, entries: Arc::new(entries) };
        }
        wanted.version
    }

    fn written(&self, version: u64) -> impl Future<Output = Result<(), WriteError>> + Send + use<> {
        let inner = Arc::clone(&self.0);
        // The blocking task takes the lock itself, so that a dropped caller cannot cause two writes at the same time.
        async move { blocking(move || inner.write(version)).await }
    }
}

impl Inner {
    fn write(&self, version: u64) -> Result<(), WriteError> {
        let mut written = self.writer.lock();
        if *written >= version {
            return Ok(());
        }
        let (newest, entries) = {
            let wanted = self.wanted.lock();
            (wanted.version, Arc::clone(&wanted.entries))
        };
        atomic_file::replace_with_spare(&self.path, &self.path.with_extension("tmp"), &encode(&entries))
            .map_err(|source| WriteError { path: self.path.clone(), source })?;
        *written = newest;
        Ok(())
    }
}

fn open(path: PathBuf) -> Result<LocalDb, OpenError> {
    let failed = |doing| {
        let path = path.clone();
        move |source| OpenError { doing, path, source }
    };
    let (entries, lost) = match read(&path).map_err(failed("cannot read"))? {
        None => (BTreeSet::new(), None),
        Some(bytes) => match decode(&bytes) {
            Ok(entries) => (entries, None),
            Err(why) => {
                let aside = path.with_file_name(UNREADABLE);
                let renamed = fs::rename(&path, &aside).and_then(|()| atomic_file::sync_parent(&path));
                renamed.map_err(failed("cannot rename the unreadable file"))?;
                let lost = format!(
                    "{} {why}: renamed it to {}; cleanup will rely on address tags only",
                    path.display(),
                    aside.display()
                );
                tracing::warn!("{lost}");
                (BTreeSet::new(), Some(lost))
            }
        },
    };
    // A takeover on a full disk needs both the file and its spare. If this write fails, the next one reports the cause.
    if !path.exists() || !path.with_extension("spare").exists() {
        let _ = atomic_file::replace_with_spare(&path, &path.with_extension("tmp"), &encode(&entries));
    }
    let wanted = Mutex::new(Wanted { version: 0, entries: Arc::new(entries) });
    Ok(LocalDb(Arc::new(Inner { path, lost, wanted, writer: Mutex::new(0) })))
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let Some(file) = if_exists(File::open(path))? else { return Ok(None) };
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    version: u32,
    addresses: BTreeSet<Entry>,
}

fn encode(entries: &BTreeSet<Entry>) -> Vec<u8> {
    let content = Content { version: VERSION, addresses: entries.clone() };
    let mut bytes = serde_json::to_vec(&content).expect("strings, numbers and lists are always JSON");
    let sum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(format!("\ncrc32 {sum:08x}\n").as_bytes());
    bytes
}

/// Decodes the file. The error is a clause that follows the file's name.
fn decode(bytes: &[u8]) -> Result<BTreeSet<Entry>, String> {
    #[derive(Deserialize)]
    struct Versioned {
        version: u32,
    }
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let content = lines.next().unwrap_or_default();
    let sum = lines.next().and_then(|line| std::str::from_utf8(line).ok()?.strip_prefix("crc32 "));
    // Requires the second line's terminator too, so that a truncated file is rejected.
    if sum != Some(&format!("{:08x}", crc32fast::hash(content)))
        || lines.next() != Some(b"")
        || lines.next().is_some()
    {
        return Err("is truncated or corrupt".to_owned());
    }
    match serde_json::from_slice::<Versioned>(content) {
        Ok(Versioned { version: VERSION }) => {}
        Ok(Versioned { version }) => {
            return Err(format!("has unsupported version {version}, written by another taskd release"));
        }
        Err(error) => return Err(format!("is not a valid address database ({error})")),
    }
    match serde_json::from_slice::<Content>(content) {
        Ok(content) => Ok(content.addresses),
        Err(error) => Err(format!("is not a valid address database ({error})")),
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match lifecycle::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(service: &str, address: &str) -> Entry {
        Entry {
            service: service.parse().unwrap(),
            interface: "eth1".to_owned(),
            link: 3,
            address: address.parse().unwrap(),
        }
    }

    fn two() -> Vec<Entry> {
        vec![entry("iscsi", "172.0.20.241/24"), entry("management", "fd00::241/64")]
    }

    #[tokio::test]
    async fn what_was_added_is_there_after_a_crash_until_it_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let db = LocalDb::open(dir.path()).await.unwrap();
        assert!(db.entries().is_empty() && db.lost().is_none());
        db.add(two()).await.unwrap();
        // A crash while the next content was being written.
        fs::write(dir.path().join(FILE).with_extension("tmp"), b"{\"vers").unwrap();
        drop(db);
        let db = LocalDb::open(dir.path()).await.unwrap();
        assert!(db.entries().iter().eq(&two()));
        db.remove(vec![two().remove(0)]).await.unwrap();
        drop(db);
        let db = LocalDb::open(dir.path()).await.unwrap();
        assert!(db.entries().iter().eq(&two()[1..]));
    }

    #[tokio::test]
    async fn changes_follow_the_order_of_their_calls_and_none_is_lost() {
        let dir = tempfile::tempdir().unwrap();
        let db = LocalDb::open(dir.path()).await.unwrap();
        let all: Vec<Entry> = (1..20).map(|n| entry("iscsi", &format!("10.0.0.{n}/24"))).collect();
        let adds = all.iter().map(|entry| db.add(vec![entry.clone()]));
        futures::future::try_join_all(adds).await.unwrap();
        // An address is released and taken again, and the write for the take runs first.
        let (removed, added) = (db.remove(all.clone()), db.add(vec![all[0].clone()]));
        added.await.unwrap();
        removed.await.unwrap();
        drop(db);
        assert!(LocalDb::open(dir.path()).await.unwrap().entries().iter().eq(&all[..1]));
    }

    #[tokio::test]
    async fn a_write_that_failed_is_not_taken_for_done_the_next_time() {
        let dir = tempfile::tempdir().unwrap();
        let db = LocalDb::open(dir.path()).await.unwrap();
        // A directory at the path of the temporary file makes the write fail.
        let temporary = dir.path().join(FILE).with_extension("tmp");
        fs::create_dir(&temporary).unwrap();
        db.add(two()).await.unwrap_err();
        db.add(two()).await.unwrap_err();
        fs::remove_dir(&temporary).unwrap();
        db.add(two()).await.unwrap();
        assert_eq!(decode(&fs::read(dir.path().join(FILE)).unwrap()).unwrap().len(), 2);
    }

    /// A file that is truncated anywhere, or has any bit flipped, is rejected instead of being misread.
    #[test]
    fn a_file_that_is_not_whole_is_never_believed() {
        let whole = encode(&two().into_iter().collect());
        assert_eq!(decode(&whole).unwrap().len(), 2);
        for length in 0..whole.len() {
            decode(&whole[..length]).unwrap_err();
        }
        for (at, bit) in (0..whole.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut changed = whole.clone();
            changed[at] ^= 1 << bit;
            assert!(decode(&changed).is_err(), "byte {at}, bit {bit}");
        }
    }

    #[tokio::test]
    async fn an_unreadable_file_is_put_aside_and_said() {
        let newer = {
            let content = br#"{"version":2,"addresses":{}}"#;
            [&content[..], format!("\ncrc32 {:08x}\n", crc32fast::hash(content)).as_bytes()].concat()
        };
        for (bytes, said) in [(&b""[..], "corrupt"), (b"\xff\x00{}", "corrupt"), (&newer, "version 2")] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(FILE), bytes).unwrap();
            let db = LocalDb::open(dir.path()).await.unwrap();
            let lost = db.lost().unwrap();
            assert!(lost.contains(said) && lost.contains("rely on address tags only"), "{lost}");
            assert_eq!(fs::read(dir.path().join(UNREADABLE)).unwrap(), bytes);
            db.add(two()).await.unwrap();
            assert_eq!(LocalDb::open(dir.path()).await.unwrap().entries().len(), 2);
        }
    }
}
