//! Files that the setup writes.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use atomic_file::AtomicFile;

use crate::exit::Exit;
use crate::failure::Failure;

/// Upper bound on the size of a configuration file.
const BYTES_MAX: usize = 1 << 20;

/// A file's current and desired contents.
#[derive(Debug)]
pub(super) struct Planned {
    pub(super) path: PathBuf,
    /// The current text, or `None` if the file does not exist.
    pub(super) present: Option<String>,
    /// The desired text.
    pub(super) wanted: String,
}

impl Planned {
    pub(super) fn changes(&self) -> bool {
        self.present.as_ref() != Some(&self.wanted)
    }

    /// Writes the file if it changes, and retains the previous version with the suffix `.old`.
    pub(super) fn write(&self) -> Result<(), Failure> {
        if !self.changes() {
            return Ok(());
        }
        let failed = |error: io::Error| {
            let advice = if error.kind() == io::ErrorKind::PermissionDenied {
                "; run the command as root"
            } else {
                ""
            };
            Failure::new(Exit::Failure, format!("cannot write {}: {error}{advice}", self.path.display()))
        };
        self.replace().map_err(failed)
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

/// Excludes concurrent setups, which could leave the files inconsistent, until the returned file is dropped. Locks the nearest
/// existing directory, so it creates nothing.
pub(super) fn lock(directory: &Path) -> Result<fs::File, Failure> {
    let place = directory.ancestors().find(|place| place.is_dir()).unwrap_or(Path::new("/"));
    let failed = |why: String| Failure::new(Exit::Failure, format!("cannot lock {}: {why}", place.display()));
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
pub(super) fn without_passwords(text: &str) -> String {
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
pub(super) fn read(path: &Path) -> Result<Option<String>, Failure> {
    match text::read_utf8(path, BYTES_MAX) {
        Ok(text) => Ok(Some(text)),
        Err(text::Unreadable::Io(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::new(Exit::Failure, format!("cannot read {}: {error}", path.display()))),
    }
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
