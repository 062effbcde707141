//! Moves the data of a single-node cluster from its keeper to a new ensemble.
//!
//! ```text
//!  pause ─► wait for tasks ─► block the unit ─► stop ─► save ─► restore ─► move the data ─► unblock ─► resume
//! ```
//!
//! **Invariant:** while the unit is blocked, no node uses either copy, even after a reboot: this node cannot
//! start, and joining nodes wait for it. The save and the restore can therefore be repeated.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use client::Client;
use node_config::Config;
use proto::operate::{Annotation, OperateOrder};

use super::host::{COMMAND_TIMEOUT, Host};
use super::settings::{self, Settings};
use super::{archive, node};
use crate::files::{self, Planned, cannot};
use crate::node_file::FILE;
use crate::{Error, process};

/// The drop-in file that prevents the node from starting.
const BLOCK: &str = "/etc/systemd/system/taskd-node.service.d/migration.conf";

/// The subdirectory of the data directory that retains the old data. The data directory itself may be a mount
/// point. The subdirectory is created when the restore is complete.
const OLD_DATA: &str = "before-migration";

/// The names, without extensions, of the entries in the data directory that belong to the old cluster.
const OLD_ENTRIES: [&str; 13] = [
    "archive",
    "archive-cursor",
    "archive-index",
    "archive-seen",
    "audit",
    "identity",
    "keeper",
    "mark",
    "migration",
    "owner",
    "roster",
    "runner",
    "vips",
];

/// The reason of the migration's pause. The migration does not end a pause with another reason.
const PAUSE_REASON: &str = "moving to ZooKeeper; if `taskd cluster init` was interrupted, repeat it";

/// The exit code of `taskd db` if there is no cluster.
const NOT_FOUND: i32 = 4;

/// Returns true if a migration has blocked the node, and has not finished.
pub(super) fn has_begun() -> bool {
    Path::new(BLOCK).exists()
}

/// Fails if the old data cannot be moved aside.
pub(super) fn check(config: &Config, target: &Config) -> Result<(), Error> {
    let data = &config.node.data_dir;
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let resolved = fs::canonicalize(data).map_err(cannot("read", data))?;
    for name in old_entries(data, retained_archive(config, target)).map_err(cannot("read", data))? {
        let path = resolved.join(name);
        if mounts.lines().filter_map(|line| line.split(' ').nth(4)).any(|mount| Path::new(mount) == path) {
            return Err(Error::Failed(format!(
                "{} is a mount point, which the migration cannot move aside: mount it elsewhere, and leave a \
                 symbolic link in its place",
                path.display()
            )));
        }
    }
    Ok(())
}

/// Returns the directory of an archive that must stay in its place.
fn retained_archive<'a>(current: &'a Config, target: &'a Config) -> Option<&'a Path> {
    let is_inside = |directory: &&Path| directory.starts_with(&current.node.data_dir);
    settings::archive_directory(target).filter(is_inside).or_else(|| settings::archive_directory(current))
}

/// Stops the node, which runs with `current`, moves its data, and stores the new `settings`. With
/// `protects_values`, fails instead if tasks still need large values after the pause.
pub(super) async fn migrate(
    host: &Host,
    current: &Config,
    settings: &Settings,
    protects_values: bool,
) -> Result<(), Error> {
    let target = settings.validate()?;
    let data = &current.node.data_dir;
    let old = data.join(OLD_DATA);
    let staged = settings.stage()?;
    if !has_begun() {
        require_empty_target(host, staged.path(), &old).await?;
        pause(host, current).await?;
        if protects_values {
            let count = archive::count_live_values(current).await;
            if let Err(error) = count.and_then(archive::require_no_live_values) {
                resume(current).await?;
                return Err(error);
            }
        }
        let block = format!(
            "# `taskd cluster init` is moving this node's data. If it was interrupted, repeat it.\n\
             [Unit]\nAssertPathExists=!{BLOCK}\n"
        );
        Planned::new(BLOCK, block)?.write()?;
    }

    host.step("Stopping the node");
    host.systemctl(&["daemon-reload"]).await?;
    // Unlike a stop, SIGINT also terminates any remaining tasks. The command fails if the node is not running.
    let _ = host.systemctl(&["kill", "--kill-who=main", "--signal=SIGINT", node::NAME]).await;
    host.systemctl(&["stop", node::NAME]).await?;

    if !old.exists() {
        host.step("Saving a snapshot");
        let snapshot = data.join("migration.snapshot");
        files::remove(&snapshot)?;
        let mut save = host.taskd(&["snapshot", "save", "--config", FILE])?;
        process::run(save.arg(&snapshot), COMMAND_TIMEOUT).await?;

        host.step("Restoring the snapshot to ZooKeeper");
        let mut restore = host.taskd(&["snapshot", "restore", "--force", "--stopped", "--config"])?;
        process::run(restore.arg(staged.path()).arg(&snapshot), COMMAND_TIMEOUT).await?;
    }

    host.step("Switching the node to ZooKeeper");
    move_contents(data, retained_archive(current, &target)).map_err(cannot("move the contents of", data))?;
    if current.coordination.embedded {
        files::write_secret(&old.join("taskd.toml"), &files::read_existing(Path::new(FILE))?, None)?;
    }
    settings.store()?;
    files::remove(Path::new(BLOCK))?;
    host.systemctl(&["daemon-reload"]).await
}

/// Fails if an earlier migration was undone only in part, because the ensemble may then have newer data.
async fn require_empty_target(host: &Host, settings: &Path, old: &Path) -> Result<(), Error> {
    let hint = "see \"Roll back\" in /usr/share/doc/taskd-node/guides/grow-a-cluster.md";
    if old.exists() {
        return Err(Error::Failed(format!("{} remains from an earlier migration; {hint}", old.display())));
    }
    let mut stats = host.taskd(&["db", "stats", "--config"])?;
    let output = process::output(stats.arg(settings), COMMAND_TIMEOUT).await?;
    if output.status.code() == Some(NOT_FOUND) {
        return Ok(());
    }
    process::check(&stats, &output)?;
    Err(Error::Failed(format!("ZooKeeper already contains a cluster, so nothing was migrated; {hint}")))
}

/// Pauses the cluster, and waits until no attempt is running. Resumes it if that takes too long.
async fn pause(host: &Host, config: &Config) -> Result<(), Error> {
    host.step("Pausing the cluster, and waiting for running tasks");
    // A stopped node may have left tasks running.
    host.systemctl(&["start", node::NAME]).await?;
    let count_running = async |client: &Client| {
        let mut state = client.operations().await?;
        if state.paused.is_none() {
            let said =
                Annotation { by: Some("root".to_owned()), reason: Some(PAUSE_REASON.to_owned()), at_ms: 0 };
            state = client.operate(OperateOrder::Pause { said }).await?.now;
        }
        let workers = client::workers::list(client).await?.workers;
        let on_workers: u64 = workers.iter().map(|worker| u64::from(worker.used)).sum();
        Ok(on_workers + state.nodes.iter().map(|node| node.attempts).sum::<u64>())
    };
    let idle = host.wait(async || match node::call(config, &count_running).await? {
        0 => Ok(()),
        count => Err(Error::Failed(format!(
            "{} still running; see taskd task list --state running",
            text::counted(count, "task")
        ))),
    });
    let result = idle.await;
    if result.is_err() {
        resume(config).await?;
    }
    result
}

async fn resume(config: &Config) -> Result<(), Error> {
    node::call(config, async |client| {
        let pause = client.operations().await?.paused;
        if pause.is_some_and(|pause| pause.reason.as_deref() == Some(PAUSE_REASON)) {
            client.operate(OperateOrder::Resume).await?;
        }
        Ok(())
    })
    .await
}

/// Resumes the cluster if this node was migrated. Returns the operator's remaining steps.
pub(super) async fn finish(host: &Host, config: &Config) -> Result<Vec<String>, Error> {
    let old = config.node.data_dir.join(OLD_DATA);
    if !old.exists() {
        return Ok(Vec::new());
    }
    host.step("Resuming the cluster");
    host.wait(async || resume(config).await).await?;
    let mut next = Vec::new();
    if old.join("archive").exists() {
        next.push(format!(
            "the old archive and its large values remain in {}/archive; to continue it, see \
             /usr/share/doc/taskd-node/guides/grow-a-cluster.md",
            old.display()
        ));
    }
    if archive::is_configured(config) {
        next.push("run taskd archive check, which lists the tasks whose large values are missing".to_owned());
    }
    next.push(format!("delete {} when you no longer need the old output and audit log", old.display()));
    Ok(next)
}

/// Lists the [`OLD_ENTRIES`] of `data`, except for the one that contains the configured archive `retained`.
fn old_entries(data: &Path, retained: Option<&Path>) -> std::io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(data)? {
        let entry = entry?;
        let path = entry.path();
        let is_old = path.file_stem().is_some_and(|stem| OLD_ENTRIES.iter().any(|name| stem == *name));
        if is_old && !retained.is_some_and(|archive| archive.starts_with(&path)) {
            names.push(entry.file_name());
        }
    }
    Ok(names)
}

/// Durably moves the [`old_entries`] to [`OLD_DATA`].
fn move_contents(data: &Path, retained: Option<&Path>) -> std::io::Result<()> {
    let old = data.join(OLD_DATA);
    DirBuilder::new().recursive(true).mode(0o700).create(&old)?;
    atomic_file::sync_parent(&old)?;
    for name in old_entries(data, retained)? {
        let target = old.join(&name);
        fs::rename(data.join(name), &target)?;
        atomic_file::sync_parent(&target)?;
    }
    atomic_file::sync_parent(&old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_move_is_completed() {
        let data = tempfile::tempdir().unwrap();
        let path = |name: &str| data.path().join(name);
        for name in ["before-migration/keeper", "runner/output", "archive/shared", "scripts"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        move_contents(data.path(), Some(&path("archive/shared"))).unwrap();
        for name in ["before-migration/keeper", "before-migration/runner/output", "archive/shared", "scripts"]
        {
            assert!(path(name).exists(), "{name}");
        }
        assert!(!path("runner").exists());
    }
}
