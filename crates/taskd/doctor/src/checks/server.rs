//! Whether a local ZooKeeper server has enough memory and disk space for the task log, and whether other clients can modify it.

use ensemble::Plan;
use node_config::{Config, Coordination};

use super::zookeeper::reconfigure;
use crate::facts::volume::{Keeps, Volume};
use crate::facts::zookeeper::{Local, Server};
use crate::report::{Finding, Report};

/// The recommended free space. A server writes a log file of up to 1 GiB before it starts the next one.
const FREE_BYTES: u64 = 1 << 30;

/// ZooKeeper's default of `jute.maxbuffer`, in bytes.
const REQUEST_BYTES: u64 = 0xf_ffff;

/// The data directory in ZooKeeper's example configuration, which is emptied at each boot.
const EXAMPLE: &str = "/tmp/zookeeper";

/// Checks the local servers, and reports remote ones as unchecked because their files cannot be read.
pub(crate) fn servers(servers: &[Server], config: &Config) -> Report {
    const CHECK: &str = "ZooKeeper's servers";
    let here: Vec<_> =
        servers.iter().filter_map(|server| Some((server.address.as_str(), server.local.as_ref()?))).collect();
    let others = servers.iter().filter(|server| server.local.is_none() && !server.is_keeper);
    let others: Vec<_> = others.map(|server| server.address.clone()).collect();
    let mut report = if here.is_empty() {
        Report::default()
    } else {
        let findings = [heap(&here, config), purge(&here), requests(&here), lost(&here), full(&here)];
        let found = "the heap is large enough and autopurge is enabled";
        Report::of(CHECK, findings.into_iter().flatten().collect(), found)
    };
    if !others.is_empty() {
        let others = text::and(&others);
        let reason = format!(
            "cannot check the heap, autopurge and disk of {others} remotely; run taskd doctor on each server"
        );
        report.unchecked.extend(Report::unchecked(CHECK, reason).unchecked);
    }
    report
}

/// Returns the addresses of the servers that satisfy `wrong`, formatted as a list, and the first of these servers.
fn those<'a>(here: &[(&str, &'a Local)], wrong: impl Fn(&Local) -> bool) -> Option<(String, &'a Local)> {
    let found: Vec<_> = here.iter().filter(|(_, local)| wrong(local)).collect();
    let (_, first) = found.first()?;
    let addresses: Vec<_> = found.iter().map(|(address, _)| (*address).to_owned()).collect();
    Some((text::and(&addresses), first))
}

fn heap(here: &[(&str, &Local)], config: &Config) -> Option<Finding> {
    let wanted = Plan::heap_mib(config.tasks.log_bytes_budget);
    let (at, local) = those(here, |local| local.heap_bytes >> 20 < wanted)?;
    let environment = local.file.with_file_name("environment");
    Some(Finding::warning(
        "zookeeper-heap",
        format!(
            "ZooKeeper at {at} has a heap of {} MiB (recommended: at least {wanted} MiB)",
            local.heap_bytes >> 20
        ),
        format!(
            "ZooKeeper runs out of memory before the task log reaches its budget of {} MiB, leaving the cluster without a leader",
            config.tasks.log_bytes_budget >> 20
        ),
        reconfigure(
            local.is_managed(),
            &format!("set JAVA_OPTS=\"-Xmx{wanted}m\" in {}", environment.display()),
        ),
    ))
}

fn purge(here: &[(&str, &Local)]) -> Option<Finding> {
    let (at, local) = those(here, |local| local.config.number("autopurge.purgeInterval").unwrap_or(0) == 0)?;
    Some(Finding::warning(
        "zookeeper-autopurge",
        format!("ZooKeeper does not purge old snapshots and logs (autopurge.purgeInterval is 0) at {at}"),
        "the disk eventually fills up, leaving the cluster without a leader",
        reconfigure(
            local.is_managed(),
            &format!("set autopurge.purgeInterval=1 in {}", local.file.display()),
        ),
    ))
}

fn requests(here: &[(&str, &Local)]) -> Option<Finding> {
    let (at, local) =
        those(here, |local| local.request_bytes_max.is_some_and(|bytes| bytes < REQUEST_BYTES))?;
    let change = "remove -Djute.maxbuffer from the JVM options";
    let bytes = local.request_bytes_max.unwrap_or_default();
    Some(Finding::warning(
        "zookeeper-request-size",
        format!(
            "ZooKeeper at {at} limits requests to {bytes} bytes (jute.maxbuffer; the default is {REQUEST_BYTES})"
        ),
        "tasks with large payloads are rejected, and the task log is written in smaller batches",
        match local.is_managed() {
            true => format!("{change}, and {}", reconfigure(true, change)),
            false => reconfigure(false, change),
        },
    ))
}

/// Finds servers whose data does not survive a reboot.
fn lost(here: &[(&str, &Local)]) -> Option<Finding> {
    let is_lost = |volume: &&Volume| volume.keeps == Keeps::Nothing || volume.path.starts_with(EXAMPLE);
    let (at, local) = those(here, |local| local.volumes.iter().any(|volume| is_lost(&volume)))?;
    let path = local.volumes.iter().find(is_lost)?.path.display();
    Some(Finding::error(
        "zookeeper-in-memory",
        format!("ZooKeeper at {at} stores its data in {path}, which does not survive a reboot"),
        "all tasks are lost if all machines reboot, for example after a power failure",
        match local.is_managed() {
            true => format!(
                "stop the server, mount a disk with a copy of the data at {path}, and start the server"
            ),
            false => format!(
                "stop the server, copy {path} to /var/lib/zookeeper, set dataDir in {}, and start the server",
                local.file.display()
            ),
        },
    ))
}

fn full(here: &[(&str, &Local)]) -> Option<Finding> {
    let is_full = |volume: &&Volume| volume.keeps != Keeps::Nothing && volume.free_bytes < FREE_BYTES;
    let (at, local) = those(here, |local| local.volumes.iter().any(|volume| is_full(&volume)))?;
    let volume = local.volumes.iter().find(is_full)?;
    let (path, free) = (volume.path.display(), volume.free_bytes >> 20);
    Some(Finding::warning(
        "zookeeper-disk",
        format!(
            "ZooKeeper at {at} has only {free} MiB free in {path} (recommended: at least {} MiB)",
            FREE_BYTES >> 20
        ),
        "the server exits when the disk is full; without a ZooKeeper quorum, the cluster has no leader",
        format!("free up disk space; to see the usage, run df -h {path}; du -xsh {path}/* | sort -h"),
    ))
}

/// Checks the ACLs of the cluster's data in ZooKeeper. `exposed` lists the znodes that every client can modify. `has_rules` is
/// true if taskd restricts access.
pub(crate) fn exposure(exposed: &[String], settings: &Coordination, has_rules: bool) -> Report {
    const CHECK: &str = "ZooKeeper's ACLs";
    let finding = match exposed.first() {
        Some(path) if settings.auth_file.is_some() => Some(Finding::error(
            "zookeeper-exposed",
            format!("any ZooKeeper client can modify {path}, although coordination.auth_file is set"),
            "anyone who can connect to ZooKeeper can read and modify all tasks and run commands on every node",
            "run taskd cluster status to find the nodes that lack the credentials; once all nodes have them, the leader \
             protects the data, or you can run taskd db protect --config FILE",
        )),
        Some(path) if has_rules => Some(Finding::warning(
            "zookeeper-exposed",
            format!("the access rules can be bypassed: any ZooKeeper client can modify {path}"),
            "local users, and anyone else who can connect to ZooKeeper, can read and modify all tasks",
            "on each node in turn, write digest:USER:PASSWORD to a file that only taskd can read, set \
             coordination.auth_file to that file, and restart the node",
        )),
        _ => None,
    };
    let found = if exposed.is_empty() {
        "only the nodes can modify the cluster's data"
    } else {
        "ZooKeeper access is unrestricted, and taskd has no access rules"
    };
    Report::of(CHECK, finding.into_iter().collect(), found)
}

#[cfg(test)]
mod tests {
    use ensemble::ZooCfg;

    use super::*;

    #[test]
    fn a_server_as_the_documents_say_is_fine() {
        let config = Config::new("n1".parse().unwrap(), "zk");
        let volume = Volume {
            path: "/var/lib/zookeeper".into(),
            keeps: Keeps::Files,
            kind: None,
            free_bytes: 10 << 30,
            free_files: None,
        };
        let good = Local {
            file: "/etc/zookeeper/conf/zoo.cfg".into(),
            config: ZooCfg::parse("autopurge.purgeInterval=1\n"),
            heap_bytes: 1 << 30,
            request_bytes_max: None,
            volumes: vec![volume.clone()],
        };
        let with = |volume| Local { volumes: vec![volume], ..good.clone() };
        for (local, expected) in [
            (good.clone(), vec![]),
            (Local { heap_bytes: 512 << 20, ..good.clone() }, vec!["zookeeper-heap"]),
            (Local { config: ZooCfg::default(), ..good.clone() }, vec!["zookeeper-autopurge"]),
            (Local { request_bytes_max: Some(20_000), ..good.clone() }, vec!["zookeeper-request-size"]),
            (with(Volume { keeps: Keeps::Nothing, ..volume.clone() }), vec!["zookeeper-in-memory"]),
            (with(Volume { path: "/tmp/zookeeper".into(), ..volume.clone() }), vec!["zookeeper-in-memory"]),
            (with(Volume { free_bytes: 1 << 20, ..volume.clone() }), vec!["zookeeper-disk"]),
        ] {
            let server = Server {
                address: "zk:2181".to_owned(),
                srvr: Err(ensemble::Silence::Late),
                is_keeper: false,
                conf: None,
                local: Some(local.clone()),
            };
            let report = servers(&[server], &config);
            let ids: Vec<_> = report.findings.iter().map(|finding| finding.id).collect();
            assert_eq!(ids, expected, "{local:?}");
        }
    }

    #[test]
    fn open_data_matters_where_somebody_is_to_be_kept_out() {
        let open = ["/taskd".to_owned()];
        let found = |exposed: &[String], auth: bool, rules: bool| {
            let settings = Coordination { auth_file: auth.then(|| "auth".into()), ..Coordination::default() };
            exposure(exposed, &settings, rules).findings
        };
        let remedy = &found(&open, false, true)[0].remedy;
        assert!(remedy.contains("on each node in turn"), "{remedy}");
        let found = |exposed: &[String], auth, rules| found(exposed, auth, rules).len();
        assert_eq!([found(&open, true, false), found(&open, false, true)], [1, 1]);
        assert_eq!([found(&open, false, false), found(&[], true, true)], [0, 0]);
    }
}
