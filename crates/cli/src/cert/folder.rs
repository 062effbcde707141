//! The CA's folder: its key with its certificates in `ca.pem`, and a copy of each certificate that it signed in `issued/`.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use certificates::{Authority, Facts, NODE_NAME, Participant};

use super::files;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output;

/// Folder of root's CA.
const SYSTEM: &str = "/etc/taskd/ca";
/// Others hold the folder for some milliseconds, but a script may start many at once.
const LOCK_WITHIN: Duration = Duration::from_secs(5);

/// A CA's folder that nobody else changes until this is dropped.
#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    /// What a command line needs to name it: empty for the user's own folder.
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

/// Returns the folder that `--dir` names, or else the user's.
pub(super) fn path(dir: Option<&Path>) -> PathBuf {
    match dir {
        Some(dir) => dir.to_owned(),
        None if access::own_user() == Some(0) => SYSTEM.into(),
        None => super::own_bundle().with_file_name("ca"),
    }
}

impl Folder {
    /// Opens the folder, and creates it if `create` is set.
    pub(super) fn open(dir: Option<&Path>, create: bool) -> Result<Self, Failure> {
        let path = path(dir);
        if create {
            files::create_dir(&path)?;
        }
        // Others than its owner cannot tell what is in the folder.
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

    /// Reads the CA. `None` if there is none yet.
    pub(super) fn authority(&self) -> Result<Option<Authority>, Failure> {
        let file = self.path.join("ca.pem");
        if fs::metadata(&file).is_ok_and(|file| file.mode() & 0o077 != 0) {
            let file = file.display();
            output::say(&format!(
                "taskd: warning: other users can read {file} and impersonate nodes; run chmod 600 {file}"
            ));
        }
        authority(&self.path)
    }

    /// Stores the CA in place of the former one.
    pub(super) fn store(&self, authority: &Authority) -> Result<(), Failure> {
        files::write(&self.path.join("ca.pem"), &authority.to_pem())
    }

    /// Reads the latest certificate of each node and client, sorted by name.
    pub(super) fn issued(&self) -> Result<Vec<Issued>, Failure> {
        issued(&self.path)
    }

    /// Remembers the latest certificate of a node or client.
    pub(super) fn remember(&self, to: &Participant, facts: &Facts) -> Result<(), Failure> {
        files::create_dir(&self.path.join("issued"))?;
        files::write(&self.copy_of(to.name()), &facts.to_pem())
    }

    /// Forgets a node or client that is gone.
    pub(super) fn forget(&self, name: &str) -> Result<(), Failure> {
        let copy = self.copy_of(name);
        fs::remove_file(&copy).map_err(|error| files::failure("remove", &copy, &error))
    }

    fn copy_of(&self, name: &str) -> PathBuf {
        self.path.join("issued").join(format!("{name}.pem"))
    }
}

/// Reads the CA in the folder `path`. `None` if there is none.
pub(super) fn authority(path: &Path) -> Result<Option<Authority>, Failure> {
    let path = path.join("ca.pem");
    let Some(file) = files::read(&path)? else { return Ok(None) };
    let unusable = |error| {
        let advice = "restore the file from a backup";
        Failure::new(Exit::Failure, format!("cannot load the CA from {}: {error}; {advice}", path.display()))
    };
    Authority::read(&file).map(Some).map_err(unusable)
}

/// Returns the certificates that the CA in the folder `path` has signed, the latest one of each name.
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
        // A copy that somebody damaged says nothing, and the next certificate of that name replaces it.
        if let Some(facts) = certificates.ok().and_then(|found| found.into_iter().next()) {
            issued.push(Issued { name: name.to_owned(), facts });
        }
    }
    issued.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(issued)
}

/// Describes that there is no CA in the folder `path`.
pub(super) fn no_authority(path: &Path) -> Failure {
    let elsewhere = match path == Path::new(SYSTEM) || !Path::new(SYSTEM).exists() {
        true => "run this command on the machine that has the CA, or create one for a new cluster with `taskd cert ca`"
            .to_owned(),
        false => format!("use sudo for the CA in {SYSTEM}, or create your own with `taskd cert ca`"),
    };
    Failure::new(Exit::Failure, format!("no CA found in {}; {elsewhere}", path.display()))
}
