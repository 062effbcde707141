//! A disk that stops responding: starts are withdrawn, and the node is unhealthy until the disk works again.

use std::path::{Path, PathBuf};
use std::process::Command;

use proto::runner::Presence;
use proto::task::AttemptEnd;

use crate::common::{Link, Node, attempt, eventually, options, sh, shim_by};

/// An ext4 file system in an image. Dropping it thaws and unmounts it.
struct Image(PathBuf);

fn succeeds(script: &str, path: &Path) -> bool {
    Command::new("sh").args(["-c", script, "sh"]).arg(path).output().is_ok_and(|ran| ran.status.success())
}

impl Image {
    fn mount(path: PathBuf) -> Option<Self> {
        let script = r#"mkdir "$1" && truncate -s 32M "$1.img" && mkfs.ext4 -q "$1.img" && mount -o loop "$1.img" "$1""#;
        succeeds(script, &path).then(|| Self(path))
    }

    fn thaw(&self) -> bool {
        succeeds(r#"fsfreeze -u "$1""#, &self.0)
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        self.thaw();
        harness::unmount(&self.0);
    }
}

#[tokio::test]
async fn a_start_on_a_hung_disk_is_withdrawn_and_never_begins() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let Some(disk) = Image::mount(dir.path().join("disk")) else {
        return harness::skip("this user cannot mount an ext4 image");
    };
    let [frozen, ran] = ["frozen", "ran"].map(|name| dir.path().join(name));
    let mut options = options(&disk.0, &link, 1);
    // The first attempt hangs in its shim, which freezes the disk. The second hangs in the daemon.
    let freeze =
        format!("[ -e {0} ] || {{ fsfreeze -f {1} && touch {0}; }}", frozen.display(), disk.0.display());
    options.shim = shim_by(dir.path(), &format!("{freeze}\nexec \"$SHIM\" \"$@\""));
    (options.fork_shims, options.slots) = (false, 2);
    let node = Node::boot(options, &link).await;
    let task = |n: u8| sh(&format!("echo {n} >> {}", ran.display()));
    node.start(attempt(1), task(1)).await;
    eventually("the frozen disk", || frozen.exists().then_some(())).await;
    node.start(attempt(2), task(2)).await;
    assert_eq!(node.confirm(attempt(9)).await, Presence::Unknown, "queries do not wait for the disk");

    link.with(|leader| leader.acknowledges = false);
    for n in [1, 2] {
        let end = link.end_of(attempt(n)).await;
        let outcome = link.outcome(attempt(n)).unwrap();
        assert!(outcome.node_failed && outcome.started_ms.is_none(), "{outcome:?}");
        assert!(end.to_string().contains("the disk is unresponsive"), "{end}");
    }
    let last_beat = || link.with(|leader| leader.beats.last().cloned());
    let beat =
        eventually("a heartbeat without them", || last_beat().filter(|beat| beat.running.is_empty())).await;
    assert!(beat.capacity.fault.is_some());
    assert_eq!(beat.reports.len(), 2, "finished attempts are listed until they are acknowledged");
    link.with(|leader| leader.acknowledges = true);

    assert!(disk.thaw());
    eventually("a fit node", || last_beat().filter(|beat| beat.capacity.fault.is_none())).await;
    let attempts = disk.0.join("runner/attempts");
    eventually("the cleanup", || attempts.read_dir().unwrap().next().is_none().then_some(())).await;
    node.start(attempt(3), task(3)).await;
    assert_eq!(link.end_of(attempt(3)).await, AttemptEnd::Exited { code: 0 });
    assert_eq!(std::fs::read_to_string(&ran).unwrap(), "3\n");
    node.stop().await;
}
