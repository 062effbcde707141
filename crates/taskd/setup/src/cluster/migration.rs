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
use std::path::{Path, PathBuf};

use client::Client;
use node_config::Config;
use proto::operate::{Annotation, OperateOrder};

use super::action::Action as Change;
use super::facts::Facts;
use super::host::{COMMAND_TIMEOUT, Host};
use super::plan::{Plan, Stage};
use super::settings::{self, Settings};
use super::{archive, node};
use crate::files::{self, cannot};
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

/// The snapshot of the old cluster, in the data directory.
const SNAPSHOT: &str = "migration.snapshot";

const ROLL_BACK: &str = "see \"Roll back\" in /usr/share/doc/taskd-node/guides/grow-a-cluster.md";

/// The exit code of `taskd db` if there is no cluster.
const NOT_FOUND: i32 = 4;

/// Returns true if a migration has blocked the node, and has not finished.
pub(super) fn has_begun() -> bool {
    Path::new(BLOCK).exists()
}

/// The state of the node's old data.
#[derive(Default)]
pub(super) struct State {
    /// Whether [`OLD_DATA`] exists.
    pub(super) is_restored: bool,
    /// Whether [`OLD_DATA`] contains an archive.
    pub(super) has_old_archive: bool,
    /// The names and resolved paths of the [`OLD_ENTRIES`] that are mount points.
    pub(super) mounts: Vec<(OsString, PathBuf)>,
    /// The number of large values that tasks refer to, if the node was queried.
    pub(super) live_values: Option<Result<u64, Error>>,
}

impl State {
    pub(super) async fn observe(facts: &Facts, counts_values: bool) -> Result<Self, Error> {
        let data = &facts.config.node.data_dir;
        let old = data.join(OLD_DATA);
        let mut state = Self {
            is_restored: old.exists(),
            has_old_archive: old.join("archive").exists(),
            ..Self::default()
        };
        if !facts.has_keeper_data && !facts.is_node_blocked {
            return Ok(state);
        }
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let resolved = fs::canonicalize(data).map_err(cannot("read", data))?;
        for name in old_entries(data, None).map_err(cannot("read", data))? {
            let path = resolved.join(&name);
            if mounts.lines().filter_map(|line| line.split(' ').nth(4)).any(|mount| Path::new(mount) == path)
            {
                state.mounts.push((name, path));
            }
        }
        if counts_values && !facts.is_node_blocked {
            state.live_values = Some(archive::count_live_values(&facts.config).await);
        }
        Ok(state)
    }

    /// Fails if the migration to the archive of `target` would fail later. Returns a note on a postponed
    /// check.
    pub(super) fn check(
        &self,
        facts: &Facts,
        target: &Config,
        protects_values: bool,
    ) -> Result<Option<Change>, Error> {
        let data = &facts.config.node.data_dir;
        let retained = retained_archive(&facts.config, target);
        let is_moved =
            |name: &OsString| !retained.is_some_and(|archive| archive.starts_with(data.join(name)));
        if let Some((_, path)) = self.mounts.iter().find(|(name, _)| is_moved(name)) {
            return Err(Error::Failed(format!(
                "{} is a mount point, which the migration cannot move aside: mount it elsewhere, and leave a \
                 symbolic link in its place",
                path.display()
            )));
        }
        // After a partial rollback, the ensemble may have newer data.
        if self.is_restored && !facts.is_node_blocked {
            let old = data.join(OLD_DATA);
            return Err(Error::Failed(format!(
                "{} remains from an earlier migration; {ROLL_BACK}",
                old.display()
            )));
        }
        match self.live_values.as_ref().filter(|_| protects_values) {
            Some(Ok(count)) => archive::require_no_live_values(*count).map(|()| None),
            Some(Err(error)) => {
                Ok(Some(Change::Note(format!("large values will be checked before the move: {error}"))))
            }
            None => Ok(None),
        }
    }

    /// Plans to stop the node, move its data, and store the new `settings`. With `protects_values`, the
    /// migration fails if tasks still need large values after the pause.
    pub(super) fn plan(
        &self,
        plan: &mut Plan,
        facts: &Facts,
        settings: &Settings,
        target: &Config,
        protects_values: bool,
    ) {
        let mut stop = Vec::new();
        if !facts.is_node_blocked {
            plan.step(Stage::Pause, "Pausing the cluster, and waiting for running tasks")
                .then([Action::RequireEmptyTarget(settings.clone()), Action::Pause].map(Change::Migrate));
            stop.extend(protects_values.then_some(Change::Migrate(Action::RequireNoLiveValues)));
            let text = format!(
                "# `taskd cluster init` is moving this node's data. If it was interrupted, repeat it.\n\
                 [Unit]\nAssertPathExists=!{BLOCK}\n"
            );
            stop.push(Change::Write { path: BLOCK.into(), text });
        }
        plan.step(Stage::NodeStop, "Stopping the node").then(stop).then([Change::Migrate(Action::Stop)]);
        if !self.is_restored {
            plan.step(Stage::Save, "Saving a snapshot").then([Change::Migrate(Action::Save)]);
            plan.step(Stage::Restore, "Restoring the snapshot to ZooKeeper")
                .then([Change::Migrate(Action::Restore(settings.clone()))]);
        }
        let retained = retained_archive(&facts.config, target).map(Path::to_owned);
        plan.step(Stage::Switch, "Switching the node to ZooKeeper")
            .then([Change::Migrate(Action::MoveData { retained })])
            .then(facts.store_settings(settings))
            .then([Change::Migrate(Action::Unblock), Change::ClearLocation]);
    }

    /// Plans to resume the cluster, if this command `migrates` the node or an earlier one did.
    pub(super) fn plan_resumption(&self, plan: &mut Plan, migrates: bool, config: &Config) {
        if !migrates && !self.is_restored {
            return;
        }
        let old = config.node.data_dir.join(OLD_DATA);
        let old = old.display();
        let mut next = Vec::new();
        if self.has_old_archive {
            next.push(format!(
                "the old archive and its large values remain in {old}/archive; to continue it, see \
                 /usr/share/doc/taskd-node/guides/grow-a-cluster.md"
            ));
        }
        if archive::is_configured(config) {
            next.push(
                "run taskd archive check, which lists the tasks whose large values are missing".to_owned(),
            );
        }
        next.push(format!("delete {old} when you no longer need the old output and audit log"));
        plan.step(Stage::Resume, "Resuming the cluster")
            .then([Change::Migrate(Action::Resume)])
            .then(next.into_iter().map(Change::Remind));
    }
}

/// Returns the directory of an archive that must stay in its place.
fn retained_archive<'a>(current: &'a Config, target: &'a Config) -> Option<&'a Path> {
    let is_inside = |directory: &&Path| directory.starts_with(&current.node.data_dir);
    settings::archive_directory(target).filter(is_inside).or_else(|| settings::archive_directory(current))
}

/// An operation of a migration. The settings are those for the new ensemble.
pub(super) enum Action {
    RequireEmptyTarget(Settings),
    Pause,
    /// Resumes the cluster and fails if tasks need large values.
    RequireNoLiveValues,
    Stop,
    Save,
    Restore(Settings),
    MoveData {
        retained: Option<PathBuf>,
    },
    Unblock,
    Resume,
}

impl Action {
    pub(super) fn waits(&self) -> bool {
        matches!(self, Self::Pause | Self::Resume)
    }

    pub(super) fn describe(&self) -> String {
        match self {
            Self::RequireEmptyTarget(_) => "check that ZooKeeper contains no cluster".to_owned(),
            Self::Pause => "pause the cluster, and wait for running tasks".to_owned(),
            Self::RequireNoLiveValues => {
                "check that no task needs a large value in the old archive".to_owned()
            }
            Self::Stop => format!("stop {}", node::NAME),
            Self::Save => "save a snapshot".to_owned(),
            Self::Restore(_) => "restore the snapshot to ZooKeeper".to_owned(),
            Self::MoveData { .. } => format!("move the old data to {OLD_DATA} in the data directory"),
            Self::Unblock => format!("remove {BLOCK}"),
            Self::Resume => "resume the cluster".to_owned(),
        }
    }

    /// Applies the action to the node whose stored configuration is `current`.
    pub(super) async fn apply(self, host: &Host, current: &Config) -> Result<(), Error> {
        let data = &current.node.data_dir;
        let snapshot = data.join(SNAPSHOT);
        match self {
            Self::RequireEmptyTarget(settings) => require_empty_target(host, settings.stage()?.path()).await,
            Self::Pause => pause(host, current).await,
            Self::RequireNoLiveValues => {
                let result =
                    archive::count_live_values(current).await.and_then(archive::require_no_live_values);
                if result.is_err() {
                    resume(current).await?;
                }
                result
            }
            Self::Stop => {
                host.systemctl(&["daemon-reload"]).await?;
                // Unlike a stop, SIGINT also terminates any remaining tasks. The command fails if the node is
                // not running.
                let _ = host.systemctl(&["kill", "--kill-who=main", "--signal=SIGINT", node::NAME]).await;
                host.systemctl(&["stop", node::NAME]).await
            }
            Self::Save => {
                files::remove(&snapshot)?;
                let mut save = host.taskd(&["snapshot", "save", "--config", FILE])?;
                process::run(save.arg(&snapshot), COMMAND_TIMEOUT).await
            }
            Self::Restore(settings) => {
                let staged = settings.stage()?;
                let mut restore = host.taskd(&["snapshot", "restore", "--force", "--stopped", "--config"])?;
                process::run(restore.arg(staged.path()).arg(&snapshot), COMMAND_TIMEOUT).await
            }
            Self::MoveData { retained } => {
                move_contents(data, retained.as_deref()).map_err(cannot("move the contents of", data))?;
                if !current.coordination.embedded {
                    return Ok(());
                }
                let copy = data.join(OLD_DATA).join("taskd.toml");
                files::write_secret(&copy, &files::read_existing(Path::new(FILE))?, None)
            }
            Self::Unblock => {
                files::remove(Path::new(BLOCK))?;
                host.systemctl(&["daemon-reload"]).await
            }
            Self::Resume => host.wait(async || resume(current).await).await,
        }
    }
}

/// Fails if an earlier migration was undone only in part, because the ensemble may then have newer data.
async fn require_empty_target(host: &Host, settings: &Path) -> Result<(), Error> {
    let mut stats = host.taskd(&["db", "stats", "--config"])?;
    let output = process::output(stats.arg(settings), COMMAND_TIMEOUT).await?;
    if output.status.code() == Some(NOT_FOUND) {
        return Ok(());
    }
    process::check(&stats, &output)?;
    Err(Error::Failed(format!("ZooKeeper already contains a cluster, so nothing was migrated; {ROLL_BACK}")))
}

/// Pauses the cluster, and waits until no attempt is running. Resumes it if that takes too long.
async fn pause(host: &Host, config: &Config) -> Result<(), Error> {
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
