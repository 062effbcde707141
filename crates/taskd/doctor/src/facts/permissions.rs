//! Owner and mode of a file, and of every directory and symbolic link on the way to it.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use nix::unistd::Group;

use super::users;
use crate::protected::{Kind, Protected};

/// Upper bound on the symbolic links in one path, as in Linux.
const LINKS_MAX: usize = 40;

/// Upper bound on the files that are inspected in one directory.
const FILES_MAX: usize = 512;

/// The owner that a user namespace shows for users that it does not map.
const OVERFLOW_USER: u32 = 65_534;

/// A file, directory or symbolic link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) path: PathBuf,
    pub(crate) owner: u32,
    pub(crate) group: u32,
    /// Permission bits, as `chmod` accepts them.
    pub(crate) mode: u32,
    pub(crate) is_dir: bool,
    pub(crate) is_link: bool,
    /// True if the entry has a POSIX ACL. The group bits are then the upper bound for all named users and groups.
    pub(crate) has_acl: bool,
}

/// A protected path and the entries that it resolves through.
#[derive(Clone, Debug)]
pub(crate) struct Resolved {
    pub(crate) protected: Protected,
    /// The directories and links before the target, in the order of traversal.
    pub(crate) parents: Vec<Entry>,
    pub(crate) target: Result<Entry, ErrorKind>,
}

/// All protected paths, with the names of their owners and groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct Permissions {
    pub(crate) paths: Vec<Resolved>,
    pub(crate) users: BTreeMap<u32, String>,
    /// Name and listed members of each group that the machine has.
    pub(crate) groups: BTreeMap<u32, (String, Vec<String>)>,
    /// The ID that represents an unmapped owner, if this process is in a user namespace.
    pub(crate) unmapped: Option<u32>,
}

/// Inspects `paths`, and the files in those that are directories of confidential files.
pub(crate) fn read(paths: Vec<Protected>) -> Permissions {
    let contents: Vec<_> = paths.iter().flat_map(files_in).collect();
    let paths: Vec<_> = paths.into_iter().chain(contents).map(resolve).collect();
    let (mut users, mut groups) = (BTreeMap::new(), BTreeMap::new());
    for entry in paths.iter().flat_map(|path| path.parents.iter().chain(&path.target)) {
        users.entry(entry.owner).or_insert_with(|| users::name_of(entry.owner));
        groups.entry(entry.group).or_insert_with(|| Group::from_gid(entry.group.into()).ok().flatten());
    }
    let groups = groups.into_iter().filter_map(|(gid, group)| group.map(|it| (gid, (it.name, it.mem))));
    let map = fs::read_to_string("/proc/self/uid_map");
    let is_nested = map.is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]));
    Permissions { paths, users, groups: groups.collect(), unmapped: is_nested.then_some(OVERFLOW_USER) }
}

fn files_in(directory: &Protected) -> Vec<Protected> {
    let Some(kind) = directory.kind.contents() else { return Vec::new() };
    // The credentials of notification targets are in a subdirectory of the secrets.
    let notify = (directory.kind == Kind::Secrets).then(|| directory.path.join("notify"));
    let listings = std::iter::once(&directory.path).chain(&notify).flat_map(fs::read_dir);
    let entries = listings.flat_map(|listing| listing.flatten().take(FILES_MAX));
    let visible = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let mut files: Vec<_> = visible.map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    files.sort();
    files.into_iter().map(|path| Protected { kind, path, ..*directory }).collect()
}

pub(crate) fn resolve(protected: Protected) -> Resolved {
    let mut parents = Vec::new();
    let target = walk(&protected.path, &mut parents).map_err(|error| error.kind());
    Resolved { protected, parents, target }
}

/// Resolves `path` one component at a time, as the kernel does, and adds each directory and link that it passes to `parents`.
fn walk(path: &Path, parents: &mut Vec<Entry>) -> io::Result<Entry> {
    let mut rest = std::path::absolute(path)?;
    let mut current = inspect(PathBuf::from("/"))?;
    loop {
        let mut components = rest.components();
        let Some(component) = components.next() else { return Ok(current) };
        let after = components.as_path().to_owned();
        let next = match component {
            Component::Normal(name) => {
                parents.push(current.clone());
                current.path.join(name)
            }
            Component::ParentDir => current.path.parent().unwrap_or(&current.path).to_owned(),
            Component::CurDir => current.path.clone(),
            Component::RootDir | Component::Prefix(_) => PathBuf::from("/"),
        };
        let next = inspect(next)?;
        if !next.is_link {
            (current, rest) = (next, after);
        } else if parents.iter().filter(|entry| entry.is_link).count() < LINKS_MAX {
            rest = fs::read_link(&next.path)?.join(after);
            parents.push(next);
        } else {
            return Err(io::Error::from_raw_os_error(libc::ELOOP));
        }
    }
}

fn inspect(path: PathBuf) -> io::Result<Entry> {
    let found = fs::symlink_metadata(&path)?;
    let acl = rustix::fs::lgetxattr(&path, "system.posix_acl_access", &mut [0_u8; 0][..]);
    Ok(Entry {
        path,
        owner: found.uid(),
        group: found.gid(),
        mode: found.mode() & 0o7777,
        is_dir: found.is_dir(),
        is_link: found.is_symlink(),
        has_acl: acl.is_ok(),
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn both_sides_of_a_link_are_inspected() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        for name in ["etc", "volume"] {
            fs::create_dir(top.join(name)).unwrap();
        }
        fs::write(top.join("volume/key"), "").unwrap();
        symlink("../volume/./key", top.join("etc/key")).unwrap();
        symlink(top.join("etc/loop"), top.join("etc/loop")).unwrap();
        let found = |name: &str| resolve(Protected::new(Kind::NodeKey, top.join(name)));

        let key = found("etc/key");
        let passed: Vec<_> = key.parents.iter().filter_map(|it| it.path.strip_prefix(&top).ok()).collect();
        assert_eq!(passed, ["", "etc", "etc/key", "", "volume"].map(Path::new));
        assert_eq!(key.parents[0].path, Path::new("/"));
        assert_eq!(key.target.unwrap().path, top.join("volume/key"));

        let missing = found("etc/missing/key");
        assert_eq!(missing.target, Err(ErrorKind::NotFound));
        assert_eq!(missing.parents.last().unwrap().path, top.join("etc"));
        assert!(found("etc/loop").target.is_err());
    }

    #[test]
    fn each_secret_is_inspected() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("notify")).unwrap();
        for name in ["b", "a", ".hidden", "notify/c"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        fs::create_dir(dir.path().join("old")).unwrap();
        let found = read(vec![Protected::new(Kind::Secrets, dir.path())]);
        let expected = [
            Protected::new(Kind::Secrets, dir.path()),
            Protected::new(Kind::Secret, dir.path().join("a")),
            Protected::new(Kind::Secret, dir.path().join("b")),
            Protected::new(Kind::Secret, dir.path().join("notify/c")),
        ];
        assert_eq!(found.paths.into_iter().map(|path| path.protected).collect::<Vec<_>>(), expected);
    }
}
