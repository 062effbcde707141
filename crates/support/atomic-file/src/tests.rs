use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::PathBuf;

use tempfile::TempDir;

use super::*;

/// Returns an empty directory, with the paths of a file and of its temporary file.
fn scene() -> (TempDir, PathBuf, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let (path, temporary) = (dir.path().join("state"), dir.path().join("state.new"));
    (dir, path, temporary)
}

fn content_and_mode(path: &Path) -> (String, u32) {
    (fs::read_to_string(path).unwrap(), fs::metadata(path).unwrap().mode() & 0o777)
}

#[test]
fn a_file_is_private_unless_a_mode_is_set() {
    let (_dir, path, temporary) = scene();
    let file = AtomicFile::new(&path, &temporary);
    file.mode(0o666).replace(b"first").unwrap();
    assert_eq!(content_and_mode(&path), ("first".to_owned(), 0o666));

    // A file that a crash has left passes on neither its content nor its mode.
    fs::copy(&path, &temporary).unwrap();
    file.replace(b"2").unwrap();
    assert_eq!(content_and_mode(&path), ("2".to_owned(), 0o600));
    assert!(!temporary.exists());
}

#[test]
fn the_default_mode_is_that_of_an_ordinary_file() {
    let (dir, path, temporary) = scene();
    let ordinary = dir.path().join("ordinary");
    fs::write(&ordinary, "new").unwrap();
    AtomicFile::new(&path, &temporary).default_mode().create(b"new").unwrap();
    assert_eq!(content_and_mode(&path), content_and_mode(&ordinary));
}

#[test]
fn symbolic_links_are_not_followed() {
    let (dir, path, temporary) = scene();
    let other = dir.path().join("other");
    fs::write(&other, "other").unwrap();
    symlink(&other, &path).unwrap();
    symlink(&other, &temporary).unwrap();
    AtomicFile::new(&path, &temporary).replace(b"new").unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "new");
    assert_eq!(fs::read_to_string(&other).unwrap(), "other");
}

#[test]
fn create_does_not_replace_a_file() {
    let (_dir, path, temporary) = scene();
    let file = AtomicFile::new(&path, &temporary);
    file.create(b"first").unwrap();
    assert!(!temporary.exists());
    assert_eq!(file.create(b"second").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    assert_eq!(content_and_mode(&path), ("first".to_owned(), 0o600));
    assert!(!temporary.exists());
}

#[test]
fn after_a_failure_only_commit_retains_the_temporary_file() {
    let (_dir, path, temporary) = scene();
    fs::create_dir(&path).unwrap();
    let error = AtomicFile::new(&path, &temporary).replace(b"new").unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
    assert!(!temporary.exists());

    commit(&File::create(&temporary).unwrap(), &temporary, &path).unwrap_err();
    assert!(temporary.exists());
}

#[test]
fn the_parent_of_a_bare_name_is_the_working_directory() {
    sync_parent(Path::new("state")).unwrap();
}

#[test]
fn an_exchange_with_the_spare_file_creates_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let [path, temporary, spare] = ["a.json", "a.tmp", "a.spare"].map(|name| dir.path().join(name));
    replace_with_spare(&path, &temporary, b"[1,2,3]").unwrap();
    let inodes = || [&path, &spare].map(|it| std::os::unix::fs::MetadataExt::ino(&fs::metadata(it).unwrap()));
    for content in ["[4]", "[5]", "[6,7,8,9]"] {
        let [first, second] = inodes();
        spare::exchange(&path, &spare, content.as_bytes()).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), content);
        assert_eq!(inodes(), [second, first]);
    }
}
