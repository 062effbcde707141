//! The scenarios that follow the workload: a backlog beyond its bound, a corrupt file, and a restored cluster.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use client::draw_id;
use harness::cluster::{Host, STOP_WITHIN};
use harness::process;
use proto::api::{ListFilter, Submission};
use proto::task::{TaskSpec, TaskState};

use super::objects::Objects;
use super::site::Site;
use super::{queries, workload};

const OVERFLOW_TASKS: usize = 1_000;
/// Only one in so many tasks is requested individually, because all of them have been before.
const STRIDE: usize = 20;

/// Finishes far more tasks than the backlog can hold while the store is unreachable. Each must be archived or counted in a gap.
pub(super) fn overflow(site: &mut Site, objects: &mut Objects) -> Result<String> {
    // This also replaces the destroyed node with an empty one of the same name.
    site.restart_with("archive.backlog_bytes", "16384")?;
    site.wait_archived()?;
    let before = site.store.files("tasks")?;
    site.proxies.iter().for_each(|proxy| proxy.replace(|faults| faults.refuse = true));
    let client = site.client(&site.running())?;
    let ids: Vec<_> = (0..OVERFLOW_TASKS).map(|_| draw_id()).collect();
    let tasks = ids.iter().map(|&id| Submission { id, spec: TaskSpec::new("noop", Vec::new()) }).collect();
    site.runtime.block_on(workload::submit(&client, tasks))?;
    site.eventually(|| {
        let states = TaskState::ALL.into_iter().filter(|state| !state.is_final()).collect();
        let open = site.runtime.block_on(client.list(ListFilter { states, ..ListFilter::default() }))?;
        ensure!(open.tasks.is_empty(), "tasks do not finish while the backlog is full");
        // Retention first spares new tasks for a few seconds.
        ensure!(!site.status()?.gaps.is_empty(), "the status reports no gap");
        Ok(())
    })?;
    site.proxies.iter().for_each(|proxy| proxy.replace(|_| ()));
    site.wait_archived()?;
    objects.download(&site.store)?;

    let records = |id| objects.tasks.get(id).map_or(0, Vec::len);
    ensure!(ids.iter().all(|id| records(id) <= 1), "a task is archived more than once");
    let (archived, gap) = (ids.iter().map(records).sum::<usize>(), usize::try_from(objects.gap_tasks)?);
    // The batch that was being uploaded when its tasks were purged can be both archived and counted.
    let first = site.store.files("tasks")?.into_iter().find(|key| !before.contains(key));
    let in_flight = site.store.records(first.as_slice())?.len();
    let summary =
        format!("{archived} of {OVERFLOW_TASKS} tasks archived beyond the bound, and {gap} in gaps");
    let is_accounted = (OVERFLOW_TASKS..=OVERFLOW_TASKS + in_flight).contains(&(archived + gap));
    ensure!(gap > 0 && is_accounted, summary);
    site.eventually(|| {
        let gaps = site.status()?.gaps;
        ensure!(gaps.iter().map(|gap| gap.tasks).sum::<u64>() == objects.gap_tasks, "{summary}: {gaps:?}");
        Ok(())
    })?;
    queries::check(site, objects, STRIDE)?;
    Ok(summary)
}

/// Overwrites a file of tasks. A node that rebuilds its index must name the file, and serve all other tasks.
pub(super) fn corrupt(site: &mut Site, objects: &mut Objects) -> Result<String> {
    let key = site.store.files("tasks")?.into_iter().find(|key| key.contains(".bulk."));
    let key = key.context("there is no bulk file")?;
    for row in site.store.records(std::slice::from_ref(&key))? {
        objects.tasks.remove(&row["id"].as_str().context("a task has no ID")?.parse()?);
    }
    site.store.put(&key, "This is not gzip.")?;
    let node = site.leader()?;
    site.delete_index(node)?;
    site.hand_over(node)?;
    site.eventually(|| {
        let named = site.status()?.corrupt_files;
        ensure!(matches!(&named[..], [name] if key.ends_with(name)), "{key} is corrupt, not {named:?}");
        Ok(())
    })?;
    queries::check(site, objects, STRIDE)?;
    Ok(format!("{key} is named as corrupt, and skipped"))
}

/// Restores a snapshot into a new cluster. It must read its predecessor's files, and delete them only after adopting them.
pub(super) fn restore(site: &mut Site, objects: &Objects) -> Result<String> {
    let predecessor = site.cluster_status()?["cluster"].as_str().context("the cluster has no ID")?.to_owned();
    site.cluster.stop_nodes(STOP_WITHIN)?;
    for args in [&["save"][..], &["restore", "--force", "--stopped"]] {
        let mut command = Host::Child.command(&site.cluster.program);
        command.arg("snapshot").args(args).arg(site.cluster.dir().join("snapshot"));
        command.arg("--config").arg(site.cluster.nodes[0].config_path());
        site.eventually(|| process::run(&mut command, ""))?;
    }
    site.cluster.nodes.iter().try_for_each(|node| removal::remove(&node.data_dir))?;
    let files = |site: &Site, is_inherited: bool| -> Result<BTreeSet<String>> {
        let keys = site.store.files("")?.into_iter();
        Ok(keys.filter(|key| key.contains(&predecessor) == is_inherited).collect())
    };
    let inherited = files(site, true)?;
    site.start_nodes()?;
    ensure!(site.cluster_status()?["cluster"] != *predecessor, "the restored cluster has the same ID");
    queries::check(site, objects, STRIDE)?;

    site.taskd(&["task", "submit", "--kind", "noop"])?;
    let own = site.eventually(|| {
        let own = files(site, false)?.into_iter().find(|key| key.contains("/tasks/"));
        own.context("the restored cluster does not archive")
    })?;
    site.restart_with("archive.retention_age", "\"1s\"")?;
    site.eventually(|| {
        ensure!(!files(site, false)?.contains(&own), "the age limit does not delete {own}");
        Ok(())
    })?;
    site.wait_archived()?;
    ensure!(files(site, true)? == inherited, "the files of the predecessor changed before their adoption");
    site.taskd(&["archive", "adopt", &predecessor, "--yes"])?;
    site.eventually(|| {
        let left = files(site, true)?.len();
        ensure!(left == 0, "{left} expired files remain after their adoption");
        Ok(())
    })?;
    Ok(format!(
        "a restored cluster read {} files, and deleted them only after adopting them",
        inherited.len()
    ))
}
