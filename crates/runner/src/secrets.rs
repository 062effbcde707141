//! Secrets of commands: files of the node whose content becomes an environment variable, or that
//! contain several variables.
//!
//! The daemon only lists the names, so that leaders know which node has which secret. The task's process reads the content
//! immediately before it executes the command's program. The shim also reads it if it has to mask the output, and is then not
//! reused. No other process, file or message ever contains it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clock::Instant;
use nix::fcntl::OFlag;
use proto::message::READ_ENV_FILE;
use proto::task::{ResourceLimits, secret};
use serde::{Deserialize, Serialize};

use crate::env_file;
use crate::fault::{Fault, Step};
use crate::service::TaskOptions;

/// Upper bound on the size of a secret, in bytes. The kernel passes variables of up to 128 KiB to a program.
pub(crate) const BYTES_MAX: u64 = 64 * 1024;
/// The minimum length of a masked value from a file of variables, in bytes. Such files also contain settings
/// like `DEBUG=1`, whose masking would make the output unreadable.
const MASKED_BYTES_MIN: usize = 4;
/// Upper bound on the secrets that a node offers, because each heartbeat lists them.
const LISTED_MAX: usize = 128;
/// Upper bound on the directory entries that are scanned.
const ENTRIES_MAX: usize = 4096;
/// Interval between two scans of the directory. Shorter than the time after which a leader fails a task that no node can run, so
/// that a new secret can be used immediately.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// The secrets that this node offers.
#[derive(Debug)]
pub(crate) struct Secrets {
    dir: Option<PathBuf>,
    listed: Listed,
    look_at: Option<Instant>,
    /// Files for which a warning was logged.
    warned: BTreeSet<String>,
}

/// The directory's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listed {
    /// Names of the secrets.
    names: BTreeSet<String>,
    /// The secrets that are world-readable.
    exposed: BTreeSet<String>,
    /// The reason why a file is not in the list, with a hint.
    why_not: String,
}

impl Secrets {
    /// Creates an empty list. The directory has yet to be scanned.
    pub(crate) fn new(dir: Option<PathBuf>, now: Instant) -> Self {
        let why_not = match &dir {
            Some(dir) => format!("{} has not been scanned yet", dir.display()),
            None => "exec.secrets is not set: set it to a directory and add the secret file there".to_owned(),
        };
        let look_at = dir.as_ref().map(|_| now);
        Self { dir, listed: Listed { why_not, ..Listed::default() }, look_at, warned: BTreeSet::new() }
    }

    /// Returns the time at which [`take_due`](Self::take_due) must be called.
    pub(crate) fn look_at(&self) -> Option<Instant> {
        self.look_at
    }

    /// Returns the directory if a scan is due. Pass its [`list`] to [`looked_up`](Self::looked_up).
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<PathBuf> {
        self.look_at.take_if(|at| now >= *at)?;
        self.dir.clone()
    }

    /// Stores the result of a scan. Returns true if it has changed. Logs one warning for each world-readable file.
    pub(crate) fn looked_up(&mut self, now: Instant, listed: Listed) -> bool {
        self.look_at = Some(now + SCAN_INTERVAL);
        let new: Vec<_> = listed.exposed.difference(&self.warned).cloned().collect();
        if let Some(dir) = self.dir.as_ref().filter(|_| !new.is_empty()) {
            let (names, dir) = (new.join(", "), dir.display());
            tracing::warn!("secrets in {dir} are world-readable: {names}; restrict them with chmod 600");
            self.warned.extend(new);
        }
        std::mem::replace(&mut self.listed, listed.clone()) != listed
    }

    /// Returns the secrets as the node reports them to leaders, in the form of
    /// [capabilities](proto::runner::Capacity::abilities).
    pub(crate) fn capabilities(&self) -> impl Iterator<Item = (String, String)> {
        let names = self.listed.names.iter().map(|name| (secret::ability(name), String::new()));
        names.chain([(secret::FLAG.to_owned(), self.listed.why_not.clone())])
    }

    /// Returns the files that a command gets, or the reason why it cannot get any. `env` contains the
    /// command's own variables.
    pub(crate) fn wanted(
        &self,
        options: &TaskOptions,
        env: &BTreeMap<String, String>,
        node: &str,
    ) -> Result<Wanted, String> {
        match &self.dir {
            _ if options.secrets.is_empty() && options.env_files.is_empty() => Ok(Wanted::default()),
            Some(dir) => Ok(Wanted {
                dir: dir.clone(),
                node: node.to_owned(),
                files: options.secrets.clone(),
                env_files: options.env_files.clone(),
                overridden: env.keys().filter(|_| !options.env_files.is_empty()).cloned().collect(),
            }),
            None => Err(format!("node {node} has no secrets: {}", self.listed.why_not)),
        }
    }
}

/// Lists the secrets in a directory. Blocking.
pub(crate) fn list(dir: &Path) -> Listed {
    let shown = dir.display();
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) => {
            let why_not = format!("cannot read {shown} (exec.secrets): {error}");
            return Listed { why_not, ..Listed::default() };
        }
    };
    let mut listed = Listed::default();
    let readable = |metadata: &fs::Metadata, bit| metadata.mode() & bit != 0;
    let passable = fs::metadata(dir).is_ok_and(|dir| readable(&dir, 0o001));
    for entry in entries.take(ENTRIES_MAX).flatten() {
        let Ok(name) = entry.file_name().into_string() else { continue };
        // Follow symbolic links: a secret is often a link to its latest version.
        let metadata = fs::metadata(entry.path()).ok().filter(fs::Metadata::is_file);
        if let Some(metadata) = metadata.filter(|_| secret::check_file(&name).is_ok()) {
            if passable && readable(&metadata, 0o004) {
                listed.exposed.insert(name.clone());
            }
            listed.names.insert(name);
        }
    }
    listed.why_not = if listed.names.len() > LISTED_MAX {
        format!(
            "{shown} (exec.secrets) contains more than {LISTED_MAX} files, and the rest are ignored: \
             remove unused files"
        )
    } else {
        format!("file not found in {shown} (exec.secrets): add it to that directory")
    };
    listed.names = listed.names.into_iter().take(LISTED_MAX).collect();
    listed
}

/// The secrets that a command gets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Wanted {
    dir: PathBuf,
    /// Name of the node, for messages.
    node: String,
    /// File of each environment variable.
    files: BTreeMap<String, String>,
    /// Files of variables, in the order in which they apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    env_files: Vec<String>,
    /// The variables that the command sets itself, so that the files of variables do not.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    overridden: BTreeSet<String>,
}

impl Wanted {
    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty() && self.env_files.is_empty()
    }

    /// Reads the variables with their values. Blocking.
    pub(crate) fn read(&self) -> Result<BTreeMap<String, OsString>, Fault> {
        let fault = |action: &str, file: &str, error: io::Error| {
            let what = format!("{action} {file:?} from {} on node {}", self.dir.display(), self.node);
            Fault::new(Step::Program, what, &error, &ResourceLimits::default())
        };
        let mut values = BTreeMap::new();
        for file in &self.env_files {
            let variables =
                read_env_file(&self.dir.join(file)).map_err(|error| fault(READ_ENV_FILE, file, error))?;
            let variables = variables.into_iter().filter(|(name, _)| !self.overridden.contains(name));
            values.extend(variables.map(|(name, value)| (name, value.into())));
        }
        for (variable, file) in &self.files {
            let value = read_file(&self.dir.join(file)).map_err(|error| fault("read secret", file, error))?;
            values.insert(variable.clone(), value);
        }
        Ok(values)
    }

    /// Reads the values that must not appear in forwarded output. Blocking.
    pub(crate) fn read_masked(&self) -> Result<Vec<OsString>, Fault> {
        let variables = self.read()?.into_iter();
        let masked = variables
            .filter(|(name, value)| self.files.contains_key(name) || value.len() >= MASKED_BYTES_MIN);
        Ok(masked.map(|(_, value)| value).collect())
    }

    /// Returns the versions of the files without reading them, or `None` if one is missing. Blocking.
    pub(crate) fn versions(&self) -> Option<Vec<Version>> {
        let versions = self.files.values().chain(&self.env_files).map(|file| {
            let metadata = fs::metadata(self.dir.join(file)).ok()?;
            Some(Version {
                inode: metadata.ino(),
                changed_s: metadata.ctime(),
                changed_ns: metadata.ctime_nsec(),
                bytes: metadata.len(),
            })
        });
        versions.collect()
    }
}

/// The attributes of a file that change when it is modified or replaced.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Version {
    inode: u64,
    changed_s: i64,
    changed_ns: i64,
    bytes: u64,
}

fn read_env_file(path: &Path) -> io::Result<BTreeMap<String, String>> {
    env_file::parse(&read_bytes(path)?).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Reads a secret, without its trailing line break.
fn read_file(path: &Path) -> io::Result<OsString> {
    let value = read_bytes(path)?;
    if value.contains(&0) {
        let message = "the file contains a NUL character, which is not allowed in an environment variable";
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(OsString::from_vec(value))
}

/// Reads a file of up to [`BYTES_MAX`] bytes, without its trailing line break.
fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let invalid = |what: String| Err(io::Error::new(io::ErrorKind::InvalidData, what));
    // Without `O_NONBLOCK`, opening a named pipe would wait for a writer.
    let file = File::options().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path)?;
    if !file.metadata()?.is_file() {
        return invalid("not a regular file".to_owned());
    }
    let mut value = Vec::new();
    // Read two more bytes, to distinguish a trailing line break from an oversized value.
    file.take(BYTES_MAX + 2).read_to_end(&mut value)?;
    if value.last() == Some(&b'\n') {
        value.pop();
    }
    if value.len() as u64 > BYTES_MAX {
        return invalid(format!("the file is larger than {BYTES_MAX} bytes"));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn write(dir: &Path, name: &str, content: &[u8], mode: u32) {
        fs::write(dir.join(name), content).unwrap();
        fs::set_permissions(dir.join(name), Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn a_value_is_the_content_without_the_last_line_break() {
        let dir = tempfile::tempdir().unwrap();
        let largest = vec![b'x'; BYTES_MAX as usize];
        let read = |content: &[u8]| {
            write(dir.path(), "it", content, 0o600);
            read_file(&dir.path().join("it")).map(OsString::into_vec).map_err(|error| error.to_string())
        };
        let with = |end: &[u8]| [largest.as_slice(), end].concat();
        for (content, value) in [
            (&b"word\n"[..], &b"word"[..]),
            (b"word", b"word"),
            (b"two\nlines\n\n", b"two\nlines\n"),
            (b"", b""),
            (b"\xff\n", b"\xff"),
            (&with(b"\n"), &largest),
        ] {
            assert_eq!(read(content).unwrap(), value);
        }
        for content in [with(b"x"), with(b"\nx"), with(b"\n\n")] {
            assert_eq!(read(&content).unwrap_err(), "the file is larger than 65536 bytes");
        }
        assert!(read(b"a\0b").unwrap_err().contains("NUL"));
        assert_eq!(read_file(dir.path()).unwrap_err().to_string(), "not a regular file");
        nix::unistd::mkfifo(&dir.path().join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert_eq!(read_file(&dir.path().join("pipe")).unwrap_err().to_string(), "not a regular file");
    }

    #[test]
    fn what_a_node_offers() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "mine", b"", 0o600);
        write(dir.path(), "theirs", b"", 0o644);
        write(dir.path(), ".hidden", b"", 0o600);
        fs::create_dir(dir.path().join("folder")).unwrap();
        symlink("mine", dir.path().join("link")).unwrap();
        symlink("nothing", dir.path().join("broken")).unwrap();
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o700)).unwrap();
        let listed = list(dir.path());
        assert_eq!(listed.names, names(&["link", "mine", "theirs"]));
        assert_eq!(listed.exposed, names(&[]), "nobody else can enter the directory");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o711)).unwrap();
        assert_eq!(list(dir.path()).exposed, names(&["theirs"]));

        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let mut secrets = Secrets::new(Some(dir.path().to_owned()), at(0));
        assert_eq!(secrets.take_due(at(0)).as_deref(), Some(dir.path()));
        assert!(secrets.looked_up(at(0), list(dir.path())));
        assert_eq!((secrets.take_due(at(0)), secrets.look_at()), (None, Some(at(1))));
        assert!(!secrets.looked_up(at(1), list(dir.path())));
        let offered: BTreeMap<_, _> = secrets.capabilities().collect();
        assert_eq!(offered["--secret mine"], "");
        assert!(offered["--secret"].ends_with("(exec.secrets): add it to that directory"), "{offered:?}");
        for n in 0..LISTED_MAX {
            write(dir.path(), &format!("more{n}"), b"", 0o600);
        }
        let many = list(dir.path());
        assert!(many.names.len() == LISTED_MAX && many.why_not.contains("more than 128 files"), "{many:?}");
    }

    #[test]
    fn a_node_without_secrets_says_what_to_do() {
        let secrets = Secrets::new(None, Instant::default());
        let (mut options, env) = (TaskOptions::default(), BTreeMap::new());
        assert_eq!((secrets.look_at(), secrets.wanted(&options, &env, "n1")), (None, Ok(Wanted::default())));
        options.secrets.insert("P".to_owned(), "vault-db".to_owned());
        let why = secrets.wanted(&options, &env, "n1").unwrap_err();
        assert!(why.contains("node n1") && why.contains("exec.secrets is not set"), "{why}");

        let dir = tempfile::tempdir().unwrap();
        let secrets = Secrets::new(Some(dir.path().to_owned()), Instant::default());
        let fault = secrets.wanted(&options, &env, "n1").unwrap().read().unwrap_err();
        let place = format!("cannot read secret \"vault-db\" from {}", dir.path().display());
        assert!(
            fault.words.starts_with(&place) && fault.words.contains("on node n1: No such file"),
            "{fault:?}"
        );
        assert_eq!(fault.owner, crate::fault::Owner::Task);
    }
}
