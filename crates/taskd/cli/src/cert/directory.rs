//! The CA directory: `ca.pem` contains the CA's key and certificates, and `issued/` a copy of each certificate that it signed.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use certificates::{Authority, Facts, NODE_NAME, Participant};

use super::files;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output;

/// The default CA directory for root.
const SYSTEM: &str = "/etc/taskd/ca";
/// The timeout for locking the directory. A command holds the lock for milliseconds, but a script may run many concurrently.
const LOCK_WITHIN: Duration = Duration::from_secs(5);

/// A CA directory that is locked exclusively until this value is dropped.
#[derive(Debug)]
pub(super) struct CaDirectory {
    path: PathBuf,
    /// The `--dir` option to append to suggested commands, or an empty string for the default directory.
    pub(super) flag: String,
    _lock: fs::File,
}

/// A certificate that the CA has signed for a node or client.
#[derive(Debug)]
pub(super) struct Issued {
    pub(super) name: String,
    pub(super) facts: Facts,
}

impl Issued {
    pub(super) fn is_node(&self) -> bool {
        self.facts.has_name(NODE_NAME)
    }
}

/// Returns the `--dir` argument, or else the user's default CA directory.
pub(super) fn path(dir: Option<&Path>) -> PathBuf {
    match dir {
        Some(dir) => dir.to_owned(),
        None if access::own_user() == Some(0) => SYSTEM.into(),
        None => super::own_bundle().with_file_name("ca"),
    }
}

impl CaDirectory {
    /// Opens and locks the directory, and creates it first if `create` is set.
    pub(super) fn open(dir: Option<&Path>, create: bool) -> Result<Self, Failure> {
        let path = path(dir);
        if create {
            files::create_dir(&path)?;
        }
        // Only the owner can search the directory, so a permission error must not be reported as a missing CA.
        let file = path.join("ca.pem");
        let exists = file.try_exists().map_err(|error| files::failure("read", &file, &error))?;
        if !create && !exists {
            return Err(no_authority(&path));
        }
        let lock = fs::File::open(&path).map_err(|error| files::failure("open", &path, &error))?;
        let give_up = Instant::now() + LOCK_WITHIN;
        loop {
            match lock.try_lock() {
                Ok(()) => break,
                Err(fs::TryLockError::WouldBlock) if Instant::now() < give_up => {
                    std::thread::sleep(Duration::from_millis(20));
                }
                Err(fs::TryLockError::WouldBlock) => {
                    let message =
                        format!("{} is locked by another `taskd cert` command; try again", path.display());
                    return Err(Failure::new(Exit::Failure, message));
                }
                Err(fs::TryLockError::Error(error)) => return Err(files::failure("lock", &path, &error)),
            }
        }
        let flag = dir.map(|dir| format!(" --dir {}", dir.display())).unwrap_or_default();
        Ok(Self { path, flag, _lock: lock })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the CA. Returns `None` if there is none yet.
    pub(super) fn authority(&self) -> Result<Option<Authority>, Failure> {
        let file = self.path.join("ca.pem");
        if fs::metadata(&file).is_ok_and(|file| file.mode() & 0o077 != 0) {
            let file = file.display();
            output::eprint_line(&format!(
                "taskd: warning: other users can read {file} and impersonate nodes; run chmod 600 {file}"
            ));
        }
        authority(&self.path)
    }

    /// Replaces the stored CA.
    pub(super) fn store(&self, authority: &Authority) -> Result<(), Failure> {
        files::write(&self.path.join("ca.pem"), &authority.to_pem())
    }

    /// Reads the latest certificate of each node and client, sorted by name.
    pub(super) fn issued(&self) -> Result<Vec<Issued>, Failure> {
        issued(&self.path)
    }

    /// Stores a copy of the latest certificate of a node or client.
    pub(super) fn record(&self, to: &Participant, facts: &Facts) -> Result<(), Failure> {
        files::create_dir(&self.path.join("issued"))?;
        files::write(&self.copy_of(to.name()), &facts.to_pem())
    }

    /// Deletes the stored certificate of a decommissioned node or client.
    pub(super) fn remove_record(&self, name: &str) -> Result<(), Failure> {
        let copy = self.copy_of(name);
        fs::remove_file(&copy).map_err(|error| files::failure("remove", &copy, &error))
    }

    fn copy_of(&self, name: &str) -> PathBuf {
        self.path.join("issued").join(format!("{name}.pem"))
    }
}

/// Reads the CA in the directory `path`. Returns `None` if there is none.
pub(super) fn authority(path: &Path) -> Result<Option<Authority>, Failure> {
    let path = path.join("ca.pem");
    let Some(file) = files::read(&path)? else { return Ok(None) };
    let unusable = |error| {
        let advice = "restore the file from a backup";
        Failure::new(Exit::Failure, format!("cannot load the CA from {}: {error}; {advice}", path.display()))
    };
    Authority::read(&file).map(Some).map_err(unusable)
}

/// Returns the latest certificate for each name that the CA in the directory `path` has signed.
pub(super) fn issued(path: &Path) -> Result<Vec<Issued>, Failure> {
    let path = path.join("issued");
    let entries = match fs::read_dir(&path) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(files::failure("read", &path, &error)),
    };
    let mut issued = Vec::new();
    for entry in entries {
        let path = entry.map_err(|error| files::failure("read", &path, &error))?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".pem")) else {
            continue;
        };
        let certificates = certificates::read(&files::read(&path)?.unwrap_or_default());
        // A corrupt copy is ignored; the next certificate with that name replaces it.
        if let Some(facts) = certificates.ok().and_then(|found| found.into_iter().next()) {
            issued.push(Issued { name: name.to_owned(), facts });
        }
    }
    issued.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(issued)
}

/// Returns the error for a directory without a CA.
pub(super) fn no_authority(path: &Path) -> Failure {
    let elsewhere = match path == Path::new(SYSTEM) || !Path::new(SYSTEM).exists() {
        true => "run this command on the machine that has the CA, or create one for a new cluster with `taskd cert ca`"
            .to_owned(),
        false => format!("use sudo for the CA in {SYSTEM}, or create your own with `taskd cert ca`"),
    };
    Failure::new(Exit::Failure, format!("no CA found in {}; {elsewhere}", path.display()))
}
