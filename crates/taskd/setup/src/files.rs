//! Files that the setup writes.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use atomic_file::AtomicFile;

use crate::Error;

/// Upper bound on the size of a configuration file.
const BYTES_MAX: usize = 1 << 20;

/// A file's current and desired contents.
#[derive(Debug)]
pub(crate) struct Planned {
    pub(crate) path: PathBuf,
    /// The current text, or `None` if the file does not exist.
    pub(crate) present: Option<String>,
    /// The desired text.
    pub(crate) wanted: String,
}

impl Planned {
    /// Plans to give the file at `path` the contents `wanted`.
    pub(crate) fn new(path: impl Into<PathBuf>, wanted: String) -> Result<Self, Error> {
        let path = path.into();
        Ok(Self { present: read(&path)?, path, wanted })
    }

    pub(crate) fn changes(&self) -> bool {
        self.present.as_ref() != Some(&self.wanted)
    }

    /// Writes the file if it changes, and retains the previous version with the suffix `.old`.
    pub(crate) fn write(&self) -> Result<(), Error> {
        if !self.changes() {
            return Ok(());
        }
        self.replace().map_err(cannot("write", &self.path))
    }

    fn replace(&self) -> io::Result<()> {
        // Replace the target of a symbolic link, not the link.
        let path = fs::canonicalize(&self.path).unwrap_or_else(|_| self.path.clone());
        let directory = path.parent().unwrap_or(Path::new("/"));
        fs::create_dir_all(directory)?;
        let former = if self.present.is_some() { Some(fs::metadata(&path)?) } else { None };
        if former.is_some() {
            fs::copy(&path, unused(&path))?;
        }
        // Replace the file atomically, and make it readable by the server regardless of the user's umask.
        let temporary = beside(&path, ".new");
        let mut file = AtomicFile::new(&path, &temporary).mode(0o644);
        // Preserve the owner and mode, because users may have added passwords.
        if let Some(former) = former {
            file = file.owner(former.uid(), former.gid()).mode(former.mode() & 0o777);
        }
        file.replace(self.wanted.as_bytes())
    }
}

/// The owner of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

/// Writes a file that only its owner can read, and retains no backup. `None` stands for the current user.
pub(crate) fn write_secret(path: &Path, text: &str, owner: Option<Owner>) -> Result<(), Error> {
    let temporary = beside(path, ".new");
    let mut file = AtomicFile::new(path, &temporary);
    if let Some(Owner { uid, gid }) = owner {
        file = file.owner(uid, gid);
    }
    file.replace(text.as_bytes()).map_err(cannot("write", path))
}

/// Durably removes a file if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    let removed = fs::remove_file(path).and_then(|()| atomic_file::sync_parent(path));
    atomic_file::if_exists(removed).map(drop).map_err(cannot("remove", path))
}

/// A temporary file that is removed when this value is dropped. Its name is fixed, so that a repeated command
/// also removes the file of an interrupted one.
#[derive(Debug)]
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    /// Writes `text` to a private file in `/run`, so that even a dry run may use one.
    pub(crate) fn new(name: &str, text: &str) -> Result<Self, Error> {
        let path = PathBuf::from(format!("/run/taskd-setup-{name}"));
        write_secret(&path, text, None)?;
        Ok(Self(path))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A remaining file is private, and nothing reads it.
        let _ = fs::remove_file(&self.0);
    }
}

/// Returns a converter for the error of a file operation. `action` is a verb, such as "write".
pub(crate) fn cannot(action: &str, path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| {
        let advice = match error.kind() {
            io::ErrorKind::PermissionDenied => "; run the command as root",
            _ => "",
        };
        Error::Failed(format!("cannot {action} {}: {error}{advice}", path.display()))
    }
}

/// Excludes concurrent setups, which could leave the files inconsistent, until the returned file is dropped. Locks the nearest
/// existing directory, so it creates nothing.
pub(crate) fn lock(directory: &Path) -> Result<fs::File, Error> {
    let place = directory.ancestors().find(|place| place.is_dir()).unwrap_or(Path::new("/"));
    let failed = |why: String| Error::Failed(format!("cannot lock {}: {why}", place.display()));
    let file = fs::File::open(place).map_err(|error| failed(error.to_string()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => {
            Err(failed("another setup is running on this machine".to_owned()))
        }
        Err(fs::TryLockError::Error(error)) => Err(failed(error.to_string())),
    }
}

/// Returns an unused name for a backup of `path`. Once there are 99 backups, the last one is overwritten.
fn unused(path: &Path) -> PathBuf {
    let names = (1..100).map(|count| match count {
        1 => beside(path, ".old"),
        count => beside(path, &format!(".old.{count}")),
    });
    let is_last = beside(path, ".old.99");
    names.into_iter().find(|name| name.symlink_metadata().is_err()).unwrap_or(is_last)
}

/// Redacts the passwords in ZooKeeper settings and Java options, for display.
pub(crate) fn without_passwords(text: &str) -> String {
    const NAME: &str = "password";
    let lower = text.to_ascii_lowercase();
    let (mut shown, mut from) = (String::with_capacity(text.len()), 0);
    while let Some(found) = lower[from..].find(NAME) {
        let name = from + found + NAME.len();
        let value = &text[name..];
        let start = value.len() - value.trim_start_matches([' ', '\t', '=', ':']).len();
        shown.push_str(&text[from..name + start]);
        from = name;
        if start > 0 {
            let end = value[start..].find(|c: char| c.is_whitespace() || c == '"' || c == '\'');
            shown.push('…');
            from = end.map_or(text.len(), |end| name + start + end);
        }
    }
    shown + &text[from..]
}

fn beside(path: &Path, end: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(end);
    name.into()
}

/// Reads a text file. Returns `None` if it does not exist.
pub(crate) fn read(path: &Path) -> Result<Option<String>, Error> {
    match text::read_utf8(path, BYTES_MAX) {
        Ok(text) => Ok(Some(text)),
        Err(text::Unreadable::Io(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::Failed(format!("cannot read {}: {error}", path.display()))),
    }
}

/// Reads a text file that must exist.
pub(crate) fn read_existing(path: &Path) -> Result<String, Error> {
    read(path)?.ok_or_else(|| Error::Failed(format!("{} does not exist", path.display())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_change_keeps_who_may_read_a_file_and_every_former_one() {
        let directory = tempfile::tempdir().unwrap();
        let (path, link) = (directory.path().join("zoo.cfg"), directory.path().join("link"));
        let write = |path: &Path, wanted: &str| {
            let planned = Planned { path: path.to_owned(), present: read(path)?, wanted: wanted.to_owned() };
            planned.write()
        };
        write(&path, "1").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o644);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        write(&link, "2").unwrap();
        write(&path, "3").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o640);
        assert!(link.is_symlink());
        let text = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap();
        assert_eq!(["zoo.cfg", "zoo.cfg.old", "zoo.cfg.old.2"].map(text), ["3", "1", "2"]);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 4, "nothing else is left");
    }

    #[test]
    fn one_setup_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let first = lock(directory.path()).unwrap();
        assert!(format!("{:?}", lock(directory.path()).unwrap_err()).contains("another setup"));
        drop(first);
        lock(directory.path()).unwrap();
    }

    #[test]
    fn passwords_are_not_shown() {
        let rows = [
            ("ssl.keyStore.password=a b\nx=1", "ssl.keyStore.password=… b\nx=1"),
            (
                "JAVA_OPTS=\"-Dzookeeper.ssl.trustStore.Password=x -Xmx1g\"",
                "JAVA_OPTS=\"-Dzookeeper.ssl.trustStore.Password=… -Xmx1g\"",
            ),
            ("passwordPath=/x", "passwordPath=/x"),
            ("password : geheim", "password : …"),
            ("# a password", "# a password"),
        ];
        for (text, shown) in rows {
            assert_eq!(without_passwords(text), shown);
        }
    }
}
