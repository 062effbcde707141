//! Reads and writes files that contain private keys.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::Path;

use atomic_file::{AtomicFile, if_exists};

use crate::exit::Exit;
use crate::failure::Failure;

/// Upper bound on the size of a file with certificates.
const BYTES_MAX: u64 = 1 << 20;

/// Reads a file. Returns `None` if it does not exist.
pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>, Failure> {
    let mut bytes = Vec::new();
    let done = fs::File::open(path).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes));
    match done {
        Ok(_) if bytes.len() as u64 > BYTES_MAX => {
            Err(failure("read", path, &io::Error::other("the file exceeds the limit of 1 MiB")))
        }
        Ok(_) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failure("read", path, &error)),
    }
}

/// Atomically writes a file that only its owner can read.
///
/// A replaced file retains its owner, its group and the group's read permission, because the node may run as another user.
pub(super) fn write(path: &Path, text: &str) -> Result<(), Failure> {
    replace(path, text).map_err(|error| failure("write", path, &error))
}

/// Creates a directory with mode 0700 unless it exists. Parent directories get the default mode, because `/etc/taskd` contains
/// more than keys.
pub(super) fn create_dir(path: &Path) -> Result<(), Failure> {
    let above = path.parent().map_or(Ok(()), fs::create_dir_all);
    // In recursive mode, an existing directory is not an error.
    let made = above.and_then(|()| fs::DirBuilder::new().recursive(true).mode(0o700).create(path));
    made.map_err(|error| failure("create", path, &error))
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    // Replace the target of a symbolic link, not the link.
    let path = &fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let former = if_exists(fs::metadata(path))?;
    let mut temporary = path.clone().into_os_string();
    temporary.push(".new");
    let mut file = AtomicFile::new(path, Path::new(&temporary));
    if let Some(former) = former {
        file = file.owner(former.uid(), former.gid()).mode(0o600 | former.mode() & 0o040);
    }
    file.replace(text.as_bytes())
}

/// Returns the error for a failed file operation. `act` is a verb, such as "read".
pub(super) fn failure(act: &str, path: &Path, error: &io::Error) -> Failure {
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied => "; run this command as the file's owner or with sudo",
        _ => "",
    };
    Failure::new(Exit::Failure, format!("cannot {act} {}: {error}{advice}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn only_the_owner_reads_a_new_file_and_a_group_keeps_its_right() {
        let dir = tempfile::tempdir().unwrap();
        let (path, link) = (dir.path().join("n1.pem"), dir.path().join("link.pem"));
        let mode = || fs::metadata(&path).unwrap().mode() & 0o777;
        write(&path, "1").unwrap();
        assert_eq!(mode(), 0o600);
        std::os::unix::fs::symlink(&path, &link).unwrap();
        for (before, after) in [(0o644, 0o640), (0o666, 0o640), (0o640, 0o640), (0o600, 0o600)] {
            fs::set_permissions(&path, fs::Permissions::from_mode(before)).unwrap();
            write(&link, "2").unwrap();
            assert_eq!(mode(), after);
        }
        assert!(link.is_symlink());
        assert_eq!(fs::read_to_string(&path).unwrap(), "2");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "nothing else is left");
    }

    #[test]
    fn only_the_last_folder_is_closed_to_others() {
        let dir = tempfile::tempdir().unwrap();
        let ca = dir.path().join("taskd/ca");
        create_dir(&ca).unwrap();
        create_dir(&ca).unwrap();
        let may_enter = |path: &Path| fs::metadata(path).unwrap().mode() & 0o011 != 0;
        assert!(!may_enter(&ca) && may_enter(ca.parent().unwrap()));
    }
}
