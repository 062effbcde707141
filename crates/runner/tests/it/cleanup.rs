//! Cleanup of the files that tasks leave: the runner removes only its own files, reports the rest, and can always restart.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use proto::task::AttemptEnd;
use runner::{Metrics, PidNamespace};
use tempfile::TempDir;

use crate::common::{Link, Node, attempt, eventually, options, sh};

const NONE: Option<&str> = None;
const SUCCESS: AttemptEnd = AttemptEnd::Exited { code: 0 };

/// An in-memory file system, in a mount namespace that only this thread and its children can see.
struct Disk(TempDir);

impl Disk {
    fn mount_or_skip(options: &str) -> Option<Self> {
        if unshare(CloneFlags::CLONE_NEWNS).is_err() {
            harness::skip("only root can mount");
            return None;
        }
        mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).unwrap();
        let dir = tempfile::tempdir().unwrap();
        mount(Some("tmpfs"), dir.path(), Some("tmpfs"), MsFlags::empty(), Some(options)).unwrap();
        Some(Self(dir))
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = umount2(self.path(), MntFlags::MNT_DETACH);
    }
}

fn dir_of(data_dir: &Path, n: u128) -> PathBuf {
    data_dir.join(format!("runner/attempts/{}", attempt(n)))
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).unwrap().next().is_none()
}

async fn unremovable(metrics: &Metrics, count: usize) {
    let mut registry = instruments::Registry::default();
    metrics.register(&mut registry);
    eventually(&format!("{count} unremovable files"), || {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        text.contains(&format!("\nunremovable_files {count}\n")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_mount_is_left_counted_and_removed_once_it_is_unmounted() {
    let Some(disk) = Disk::mount_or_skip("size=16m") else { return };
    let (link, volume) = (Link::new(), disk.path().join("volume"));
    fs::create_dir(&volume).unwrap();
    fs::write(volume.join("precious"), "data").unwrap();
    let boot = async |incarnation| {
        let mut options = options(disk.path(), &link, incarnation);
        options.pid_namespace = PidNamespace::Never;
        (options.metrics.clone(), Node::boot(options, &link).await)
    };

    let (metrics, node) = boot(1).await;
    for (n, target) in [(1, "mnt"), (2, "\"$PWD\"")] {
        node.start(attempt(n), sh(&format!("mkdir mnt; touch file; mount --bind {volume:?} {target}"))).await;
        assert_eq!(link.end_of(attempt(n)).await, SUCCESS);
    }
    unremovable(&metrics, 2).await;
    node.stop().await;

    let (metrics, node) = boot(2).await;
    unremovable(&metrics, 2).await;
    let trash = disk.path().join("runner/trash");
    let moved = trash.join(format!("{}.work.0", attempt(1)));
    assert!(moved.join("mnt/precious").exists() && !moved.join("file").exists());
    for target in [moved.join("mnt"), dir_of(disk.path(), 2).join("work")] {
        umount2(&target, MntFlags::MNT_DETACH).unwrap();
    }
    unremovable(&metrics, 0).await;
    assert!(is_empty(&trash) && !dir_of(disk.path(), 2).join("work").exists());
    assert_eq!(fs::read_to_string(volume.join("precious")).unwrap(), "data");
    node.stop().await;
}

#[tokio::test]
async fn scratch_is_removed_before_a_leader_acknowledges() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    link.with(|leader| leader.acknowledges = false);
    let node = Node::boot(options(dir.path(), &link, 1), &link).await;
    node.start(attempt(1), sh("mkdir -p a/b; touch a/b/c ../stray; echo hello")).await;
    assert_eq!(link.end_of(attempt(1)).await, SUCCESS);
    let is_gone = |name| !dir_of(dir.path(), 1).join(name).exists();
    let is_clean = || is_gone("work") && is_gone("stray") && is_empty(&dir.path().join("runner/trash"));
    eventually("the removal", || is_clean().then_some(())).await;
    assert_eq!(node.text(attempt(1)).await, "hello\n");
    link.with(|leader| leader.acknowledges = true);
    node.stop().await;
}

#[tokio::test]
async fn a_task_that_replaces_its_records_ends_with_its_own_result() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let precious = dir.path().join("precious");
    fs::write(&precious, "data").unwrap();
    let node = Node::boot(options(dir.path(), &link, 1), &link).await;
    let scripts = [
        "rm exit.tmp; mkfifo exit.tmp".to_owned(),
        format!("ln -sf {precious:?} exit.tmp; ln -s {precious:?} out.00000000000000000000; echo output"),
        "mkdir -p exit.json/a start.called-off/a done.json/a".to_owned(),
    ];
    for (n, script) in (1..).zip(scripts) {
        node.start(attempt(n), sh(&format!("cd ..; {script}"))).await;
        assert_eq!(link.end_of(attempt(n)).await, SUCCESS, "{script}");
    }
    node.stop().await;
    assert_eq!(fs::read_to_string(precious).unwrap(), "data");
}

#[tokio::test]
async fn replaced_records_do_not_stop_a_boot() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let records = "exit.json exit.tmp done.json shim.json start.called-off ctl";
    let scripts = [
        format!("mkdir $1; cd $1; mkfifo {records}"),
        format!("mkdir $1; cd $1; touch start.json; for name in {records}; do mkdir -p $name/a; done"),
        format!("mkdir $1; cd $1; for name in {records}; do ln -s $name $name; done"),
        format!("mkdir $1; cd $1; for name in {records}; do ln -s /dev/zero $name; done"),
        "touch $1".to_owned(),
        "ln -s ../../volume $1".to_owned(),
    ];
    fs::create_dir_all(dir.path().join("runner/attempts")).unwrap();
    fs::create_dir_all(dir.path().join("volume/work")).unwrap();
    for (n, script) in (1..).zip(&scripts) {
        let planted = Command::new("sh").args(["-ec", script, "sh"]).arg(dir_of(dir.path(), n)).status();
        assert!(planted.unwrap().success(), "{script}");
    }
    let node = Node::boot(options(dir.path(), &link, 1), &link).await;
    for (n, script) in (1..).zip(&scripts) {
        assert!(matches!(link.end_of(attempt(n)).await, AttemptEnd::Lost { .. }), "{script}");
    }
    node.stop().await;
    let names: Vec<_> = fs::read_dir(dir.path().join("volume")).unwrap().flatten().collect();
    assert!(names.len() == 1 && names[0].file_name() == "work", "{names:?}");
}

#[tokio::test]
async fn unresponsive_mounts_do_not_stop_a_boot() {
    let Some(disk) = Disk::mount_or_skip("size=1m") else { return };
    let mut devices = Vec::new();
    let targets = [
        dir_of(disk.path(), 1),
        dir_of(disk.path(), 2).join("exit.json"),
        dir_of(disk.path(), 3).join("work/mnt"),
        disk.path().join("runner/removed/earlier-release/work/mnt"),
    ];
    for target in &targets {
        // Nothing reads the device, so every request to the file system blocks.
        let Ok(device) = File::options().read(true).write(true).open("/dev/fuse") else {
            return harness::skip("this machine has no FUSE");
        };
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
        fs::create_dir_all(target).unwrap();
        mount(Some("dead"), target, Some("fuse"), MsFlags::empty(), Some(&*options)).unwrap();
        devices.push(device);
    }
    let link = Link::new();
    let options = options(disk.path(), &link, 1);
    let metrics = options.metrics.clone();
    runner::make_room(disk.path().to_owned()).await;
    let node = Node::boot(options, &link).await;
    unremovable(&metrics, targets.len()).await;
    node.start(attempt(4), sh("true")).await;
    assert_eq!(link.end_of(attempt(4)).await, SUCCESS);
    node.stop().await;
}

#[tokio::test]
async fn a_disk_without_free_blocks_does_not_stop_a_boot() {
    boots_after("cat /dev/zero >big").await;
}

#[tokio::test]
async fn a_disk_without_free_inodes_does_not_stop_a_boot() {
    boots_after("touch $(seq 500)").await;
}

/// Fills the disk with the script `filler`: in the working directory of an attempt, and then elsewhere.
async fn boots_after(filler: &str) {
    let Some(disk) = Disk::mount_or_skip("size=10m,nr_inodes=400") else { return };
    let link = Link::new();
    let fill = |dir: &Path| {
        fs::create_dir_all(dir).unwrap();
        Command::new("sh").args(["-c", filler]).current_dir(dir).output().unwrap();
        assert!(fs::write(disk.path().join("more"), "data").is_err(), "{filler}");
    };
    let node = Node::boot(options(disk.path(), &link, 1), &link).await;
    let reserve = disk.path().join("runner/reserve");
    let is_reserved = || reserve.join("15").exists() && !disk.path().join("runner/probe").exists();
    eventually("the reserve", || is_reserved().then_some(())).await;
    node.stop().await;

    // An attempt without an outcome, as after a restart of the machine. Its files stay for as long as it has a process.
    let work = dir_of(disk.path(), 1).join("work");
    let mut sleep = Command::new("sleep");
    let mut process = sleep.arg("100").env("TASKD_ATTEMPT_DIR", dir_of(disk.path(), 1)).spawn().unwrap();
    fill(&work);
    runner::make_room(disk.path().to_owned()).await;
    process.kill().unwrap();
    process.wait().unwrap();
    assert!(!is_empty(&work) && !reserve.exists(), "{filler}");
    fs::write(disk.path().join("small"), "data").expect("the reserve was released");

    runner::make_room(disk.path().to_owned()).await;
    assert!(!work.exists(), "{filler}");
    let node = Node::boot(options(disk.path(), &link, 2), &link).await;
    eventually("a new reserve", || is_reserved().then_some(())).await;
    node.stop().await;

    // Files that do not belong to taskd.
    fill(&disk.path().join("other"));
    runner::make_room(disk.path().to_owned()).await;
    Node::boot(options(disk.path(), &link, 3), &link).await.stop().await;
    assert!(!is_empty(&disk.path().join("other")));
}
