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

/// A file as it is, and as it is to be.
#[derive(Debug)]
pub(super) struct Planned {
    pub(super) path: PathBuf,
    /// Present text. `None` if there is no such file.
    pub(super) present: Option<String>,
    /// Text that the file is to have.
    pub(super) wanted: String,
}

impl Planned {
    pub(super) fn changes(&self) -> bool {
        self.present.as_ref() != Some(&self.wanted)
    }

    /// Writes the file if it changes. The former one stays beside it, with `.old` behind its name.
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
        // A link stays one.
        let path = fs::canonicalize(&self.path).unwrap_or_else(|_| self.path.clone());
        let directory = path.parent().unwrap_or(Path::new("/"));
        fs::create_dir_all(directory)?;
        let former = if self.present.is_some() { Some(fs::metadata(&path)?) } else { None };
        if former.is_some() {
            fs::copy(&path, unused(&path))?;
        }
        // The server reads either the former file or the whole one, whatever the user's umask is.
        let temporary = beside(&path, ".new");
        let mut file = AtomicFile::new(&path, &temporary).mode(0o644);
        // Who may read it stays as it was: people add passwords.
        if let Some(former) = former {
            file = file.owner(former.uid(), former.gid()).mode(former.mode() & 0o777);
        }
        file.replace(self.wanted.as_bytes())
    }
}

/// Keeps a second setup of the same files away until it is dropped, since they belong together. Locks the nearest directory that
/// exists, and changes nothing.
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

/// Returns a name for a copy of a file that no earlier copy has. The hundredth takes the place of the one before.
fn unused(path: &Path) -> PathBuf {
    let names = (1..100).map(|count| match count {
        1 => beside(path, ".old"),
        count => beside(path, &format!(".old.{count}")),
    });
    let is_last = beside(path, ".old.99");
    names.into_iter().find(|name| name.symlink_metadata().is_err()).unwrap_or(is_last)
}

/// Replaces the values of passwords, which settings and options of Java can have, before a text is shown.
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

/// Reads a text file. `None` if there is none.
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
