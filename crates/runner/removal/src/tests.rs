use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{CWD, FileType, IFlags, Mode, OFlags, RenameFlags};
use rustix::process::{Uid, geteuid};
use tempfile::TempDir;

use crate::report::NAMED_MAX;
use crate::walk::DEPTH_MAX;
use crate::{Directory, Report, boundary, remove};

const NONE: Option<&str> = None;

/// A directory with the `tree` to remove, and a `volume` whose file must survive.
struct Scene {
    dir: TempDir,
    tree: PathBuf,
    volume: PathBuf,
}

impl Scene {
    fn new() -> Self {
        Self::in_dir(tempfile::tempdir().unwrap())
    }

    /// Moves this thread into a new mount namespace, and creates the fixture on an in-memory file system.
    fn with_mounts() -> Option<Self> {
        if unshare(CloneFlags::CLONE_NEWNS).is_err() {
            harness::skip("only root can mount");
            return None;
        }
        mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).unwrap();
        let dir = tempfile::tempdir().unwrap();
        mount(Some("tmpfs"), dir.path(), Some("tmpfs"), MsFlags::empty(), NONE).unwrap();
        Some(Self::in_dir(dir))
    }

    fn in_dir(dir: TempDir) -> Self {
        let (tree, volume) = (dir.path().join("tree"), dir.path().join("volume"));
        write(&tree.join("a/b/file"));
        write(&volume.join("precious"));
        Self { dir, tree, volume }
    }

    fn remove(&self) -> Report {
        Directory::open(self.dir.path()).unwrap().remove("tree", |_| false)
    }

    fn assert_volume_is_intact(&self) {
        assert_eq!(fs::read_to_string(self.volume.join("precious")).unwrap(), "data");
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        let _ = umount2(self.dir.path(), MntFlags::MNT_DETACH);
    }
}

fn write(path: &Path) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, "data").unwrap();
}

fn bind(source: &Path, target: &Path) {
    mount(Some(source), target, NONE, MsFlags::MS_BIND, NONE).unwrap();
}

fn names(dir: &Path) -> Vec<String> {
    let names = Directory::open(dir).unwrap().names().unwrap();
    let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    names
}

/// Creates a chain of directories with a sibling on each level, and returns the last one.
fn nest(dir: &Path, depth: usize, mode: Mode) -> OwnedFd {
    let mut dir = OwnedFd::from(File::open(dir).unwrap());
    for _ in 0..depth {
        for name in ["sibling", "sibling/child", "next"] {
            rustix::fs::mkdirat(&dir, name, Mode::RWXU).unwrap();
        }
        let next = rustix::fs::openat(&dir, "next", OFlags::RDONLY, Mode::empty()).unwrap();
        rustix::fs::fchmod(&dir, mode).unwrap();
        dir = next;
    }
    dir
}

#[test]
fn links_are_removed_and_not_followed() {
    let scene = Scene::new();
    symlink(&scene.volume, scene.tree.join("a/link")).unwrap();
    symlink("loop", scene.tree.join("loop")).unwrap();
    rustix::fs::mknodat(CWD, scene.tree.join("fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    remove(&scene.tree).unwrap();
    for spelling in ["tree", "tree/", "tree/."] {
        symlink(&scene.volume, &scene.tree).unwrap();
        remove(scene.dir.path().join(spelling)).unwrap();
        assert_eq!(names(scene.dir.path()), ["volume"], "{spelling}");
    }
    remove(&scene.tree).expect("a missing tree is no error");
    remove(scene.tree.join("below")).expect("nor is a missing parent");
    scene.assert_volume_is_intact();
}

#[test]
fn a_name_must_be_an_entry() {
    let scene = Scene::new();
    let inner = Directory::open(&scene.tree.join("a")).unwrap();
    for name in ["", ".", "..", "b/file"] {
        assert_eq!(inner.remove(name, |_| false).remaining(), 1, "{name:?}");
    }
    assert_eq!(remove(scene.tree.join("a/..")).unwrap_err().kind(), ErrorKind::InvalidInput);
    assert!(scene.tree.join("a/b/file").exists());
}

#[test]
fn a_directory_that_is_swapped_with_a_link_is_not_followed() {
    let scene = Scene::new();
    let (dir, link) = (scene.tree.join("a"), scene.tree.join("link"));
    for _ in 0..50 {
        write(&dir.join("b/file"));
        symlink(&scene.volume, &link).unwrap();
        let (swapping, done) = (AtomicBool::new(false), AtomicBool::new(false));
        thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    let _ = rustix::fs::renameat_with(CWD, &dir, CWD, &link, RenameFlags::EXCHANGE);
                    swapping.store(true, Ordering::Relaxed);
                }
            });
            while !swapping.load(Ordering::Relaxed) {
                thread::yield_now();
            }
            let _ = scene.remove();
            done.store(true, Ordering::Relaxed);
        });
        remove(&scene.tree).unwrap();
        scene.assert_volume_is_intact();
    }
    // The race window is narrow, so the vulnerable step is also tested directly.
    symlink(&scene.volume, &scene.tree).unwrap();
    let entered = Directory::open(scene.dir.path()).unwrap().enter("tree");
    assert_eq!(entered.unwrap_err().kind(), ErrorKind::NotADirectory);
}

#[test]
fn permissions_change_only_on_directories_of_the_tree() {
    let unprivileged = thread::spawn(|| {
        if geteuid().is_root() {
            rustix::thread::set_thread_uid(Uid::from_raw(65534)).unwrap();
        }
        let scene = Scene::new();
        let precious = scene.volume.join("precious");
        fs::hard_link(&precious, scene.tree.join("a/b/hard")).unwrap();
        symlink(&scene.volume, scene.tree.join("a/b/soft")).unwrap();
        fs::create_dir(scene.tree.join("deep")).unwrap();
        nest(&scene.tree.join("deep"), 2 * DEPTH_MAX, Mode::empty());
        let modes = [
            (scene.tree.join("a/b"), 0o000),
            (scene.tree.join("a"), 0o555),
            (scene.tree.clone(), 0o300),
            (precious.clone(), 0o400),
            (scene.volume.clone(), 0o500),
        ];
        for (path, mode) in modes {
            fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        }
        remove(&scene.tree).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((scene.tree.exists(), mode(&precious), mode(&scene.volume)), (false, 0o400, 0o500));
        remove(&scene.volume).unwrap();
    });
    unprivileged.join().unwrap();
}

#[test]
fn a_deep_and_wide_tree_is_removed_in_slices_with_few_descriptors() {
    let scene = Scene::new();
    nest(&scene.tree, 1_500, Mode::RWXU);
    for index in 0..2_000 {
        File::create(scene.tree.join(format!("a/{index}"))).unwrap();
    }
    for taken in [".deep-0", ".deep-1/file", ".deep-02/file"] {
        write(&scene.tree.join(taken));
    }
    let open_below_tree = || {
        let targets =
            fs::read_dir("/proc/self/fd").unwrap().flatten().flat_map(|fd| fs::read_link(fd.path()));
        targets.filter(|target| target.starts_with(&scene.tree)).count()
    };
    let (base, mut slices) = (Directory::open(scene.dir.path()).unwrap(), 0);
    loop {
        let report = base.remove("tree", |removed| {
            assert!(removed % 250 != 1 || open_below_tree() <= DEPTH_MAX);
            removed >= 1_000
        });
        assert_eq!(report.remaining(), 0, "{report}");
        if !report.was_interrupted() {
            break;
        }
        slices += 1;
    }
    assert_eq!((slices, scene.tree.exists()), (6, false));
}

#[test]
fn the_number_of_steps_is_linear_in_the_depth() {
    let steps = |depth| {
        let (scene, mut steps) = (Scene::new(), 0);
        nest(&scene.tree, depth, Mode::RWXU);
        let report = Directory::open(scene.dir.path()).unwrap().remove("tree", |_| {
            steps += 1;
            false
        });
        assert!(!scene.tree.exists(), "{report}");
        steps
    };
    assert!(steps(1_000) < 11 * steps(100));
}

#[test]
fn mounts_are_left_and_everything_else_is_removed() {
    let Some(scene) = Scene::with_mounts() else { return };
    let at = |name| scene.tree.join(name);
    fs::create_dir(at("bound")).unwrap();
    bind(&scene.volume, &at("bound"));
    write(&at("file"));
    bind(&scene.volume.join("precious"), &at("file"));
    fs::create_dir(at("other")).unwrap();
    mount(Some("tmpfs"), &at("other"), Some("tmpfs"), MsFlags::empty(), Some("mode=500")).unwrap();
    write(&at("other/precious"));
    let deep = nest(&at("a"), DEPTH_MAX + 5, Mode::RWXU);
    bind(&scene.volume, Path::new(&format!("/proc/self/fd/{}", deep.as_raw_fd())));

    for _ in 0..2 {
        let report = scene.remove();
        assert_eq!((report.remaining(), report.to_string().matches("is a mount point").count()), (4, 4));
        assert!(report.to_string().contains(&format!("{:?}", at("bound"))), "{report}");
    }
    let names = names(&scene.tree);
    assert!(names[0].starts_with(".deep-") && names[1..] == ["bound", "file", "other"], "{names:?}");
    assert_eq!(fs::metadata(at("other")).unwrap().permissions().mode() & 0o777, 0o500);
    assert!(at("other/precious").exists());
    assert_eq!(remove(at("bound")).unwrap_err().kind(), ErrorKind::ResourceBusy, "the root is a mount point");
    scene.assert_volume_is_intact();
}

#[test]
fn every_method_detects_a_bind_mount_or_fails() {
    type Method = fn(BorrowedFd<'_>, BorrowedFd<'_>) -> Option<bool>;
    let Some(scene) = Scene::with_mounts() else { return };
    fs::create_dir(scene.tree.join("bound")).unwrap();
    bind(&scene.volume, &scene.tree.join("bound"));
    let tree = Directory::open(&scene.tree).unwrap();
    assert_eq!(tree.enter("bound").unwrap_err().kind(), ErrorKind::CrossesDevices);
    assert_eq!(["a", "bound", "missing"].map(|name| tree.is_mount_point(name)), [false, true, false]);
    let detected = [None, Some(ErrorKind::CrossesDevices)];
    let rows: [(Method, _); 3] = [
        (boundary::same_mount_by_id, detected),
        (boundary::same_mount_by_rename, detected),
        (|_, _| None, [Some(ErrorKind::Unsupported); 2]),
    ];
    for (method, expected) in rows {
        let open = |name| boundary::open_and_compare(tree.as_fd(), OsStr::new(name), OFlags::PATH, method);
        assert_eq!(["a", "bound"].map(|name| open(name).err().map(|error| error.kind())), expected);
    }
}

#[test]
fn an_unresponsive_file_system_is_not_queried() {
    let Some(scene) = Scene::with_mounts() else { return };
    let Ok(device) = File::options().read(true).write(true).open("/dev/fuse") else {
        return harness::skip("this machine has no FUSE");
    };
    // Nothing reads the device, so every request to this file system blocks.
    let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
    mount(Some("dead"), &scene.tree.join("a/b"), Some("fuse"), MsFlags::empty(), Some(&*options)).unwrap();
    assert_eq!(scene.remove().remaining(), 1);
    assert!(Directory::open(&scene.tree.join("a")).unwrap().is_mount_point("b"));
}

#[test]
fn immutable_files_are_left_and_the_report_is_bounded() {
    let Some(scene) = Scene::with_mounts() else { return };
    for index in 0..20 {
        let path = scene.tree.join(format!("locked/line\n{index}"));
        write(&path);
        if rustix::fs::ioctl_setflags(File::open(path).unwrap(), IFlags::IMMUTABLE).is_err() {
            return harness::skip("tmpfs has no immutable files on this kernel");
        }
    }
    let report = scene.remove();
    assert_eq!((report.remaining(), names(&scene.tree)), (20, vec!["locked".to_owned()]));
    let text = report.to_string();
    assert_eq!(text.matches("Operation not permitted").count(), NAMED_MAX, "{text}");
    assert!(text.ends_with("and 15 more") && !text.contains('\n'), "{text}");
}
