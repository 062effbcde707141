//! A script behaves as it does under cron or systemd, in its inherited state and in the handling of its background processes.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use nix::unistd::geteuid;
use serde_json::json;

use crate::support::Cluster;

const PROBE: &str = include_str!("scripts/probe.sh");
/// First part of the probe's output under Debian's cron 3.0pl1-162, for `nobody` as a member of group 64321. Record it with a
/// line such as `* * * * * nobody sh probe.sh >/tmp/cron.txt` in `/etc/cron.d`.
const UNDER_CRON: &str = include_str!("scripts/cron.txt");
/// Separates the two parts of the probe's output. The second lists what cron passes on from its own process.
const PASSED_ON: &str = "-- passed on\n";

/// Prepares a node that is started in an unusual state, in which `nobody` is a member of group 64321. Also returns the shell
/// command that executes its arguments in that state.
fn odd_node(supplementary_groups: bool) -> (Cluster, String) {
    let mut cluster = Cluster::embedded(|config| {
        config.set("exec.user", "\"nobody\"");
        config.set("exec.machine_processes", "true");
        if supplementary_groups {
            config.set("exec.supplementary_groups", "true");
        }
    });
    fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o711)).unwrap();
    let group = cluster.dir.path().join("group");
    fs::write(&group, "root:x:0:\nreaders:x:64321:nobody\n").unwrap();
    // Not every machine permits real-time scheduling.
    let real_time = Command::new("chrt").args(["--rr", "1", "true"]).status().unwrap().success();
    let odd = format!(
        "mount --bind {} /etc/group && exec 7</dev/null <{0} && exec nice -n -3 {} choom -n 200 -- ionice -c 2 -n 6 \
         prlimit --nofile=4000: --core=4096: setarch -R setpriv --no-new-privs --groups 7 --inh-caps +kill --ambient-caps +kill \
         env --ignore-signal=HUP,QUIT,USR1,PIPE,TSTP,RTMIN+2,RTMAX --block-signal=USR2,RTMIN+3 \"$@\"",
        group.display(),
        if real_time { "chrt --rr 1" } else { "" },
    );
    let node = &mut cluster.nodes[0];
    let [taskd, config] = [&node.program, node.config_path()].map(|path| path.to_str().unwrap().to_owned());
    node.program = "/usr/bin/unshare".into();
    node.typed(&["--mount", "sh", "-c", &odd, "-", &taskd, "serve", "--config", &config]);
    (cluster, odd)
}

async fn output(cluster: &Cluster, options: &[&str], command: &[&str]) -> String {
    let ran = cluster.cli(&[&["task", "submit", "--wait"], options, &["--"], command].concat()).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.stdout
}

#[tokio::test]
async fn a_task_inherits_what_a_cron_job_inherits() {
    if !geteuid().is_root() {
        return harness::skip("running tasks as another user needs root");
    }
    let (cluster, odd) = odd_node(true);
    let mut direct = Command::new("unshare");
    let direct = direct.args(["--mount", "sh", "-c", &odd, "-", "sh", "-c", PROBE]).stdin(Stdio::null());
    let direct = String::from_utf8(direct.output().unwrap().stdout).unwrap();
    let (daemon, passed_on) = direct.split_once(PASSED_ON).unwrap();
    for name in ["SigBlk", "SigIgn", "descriptors", "standard input", "Groups", "CapAmb", "nice"] {
        let [odd, usual] = [daemon, UNDER_CRON].map(|text| text.lines().find(|line| line.starts_with(name)));
        assert_ne!(odd, usual, "the daemon's state is not unusual");
    }

    let cluster = cluster.started().await;
    // The parent-death signal without a PID namespace is a documented difference.
    for (namespace, parent_death) in [("auto", "[none]"), ("never", "KILL")] {
        let options = ["--pid-namespace", namespace];
        let probed = output(&cluster, &options, &["sh", "-c", PROBE]).await;
        assert_eq!(probed.split_once(PASSED_ON), Some((UNDER_CRON, passed_on)), "{namespace}");
        let script =
            "cat /dev/stdin && echo out >/dev/stdout && echo err >/dev/stderr && exec setpriv --dump";
        let dump = output(&cluster, &options, &["sh", "-c", script]).await;
        assert!(dump.starts_with("out\nerr\n") && dump.contains("Securebits: [none]\n"), "{dump}");
        assert!(dump.contains(&format!("Parent death signal: {parent_death}\n")), "{dump}");
    }
}

#[tokio::test]
async fn a_configuration_without_the_setting_grants_no_supplementary_groups() {
    if !geteuid().is_root() {
        return harness::skip("running tasks as another user needs root");
    }
    let cluster = odd_node(false).0.started().await;
    assert_eq!(output(&cluster, &[], &["id", "-G"]).await, "65534\n");
}

#[tokio::test]
async fn every_view_of_a_task_reports_its_killed_leftovers() {
    let cluster = Cluster::embedded(|_| ()).started().await;
    let ran = cluster
        .cli(&["task", "submit", "--wait", "--", "sh", "-c", "sleep 1000 & echo $TASKD_TASK_ID"])
        .await;
    let (id, killed) = (ran.stdout.trim(), "killed 1 leftover process (sleep)");
    assert!(ran.code == 0 && ran.stderr.contains(killed), "{ran:?}");
    let task = cluster.task(id).await;
    assert_eq!(task["state"], "succeeded");
    assert_eq!(task["attempts"][0]["leftovers"], json!({"count": 1, "names": ["sleep"]}));
    for view in [&["show"][..], &["show", "--timeline"], &["why"]] {
        let shown = cluster.cli(&[&["task"], view, &[id]].concat()).await;
        assert!(shown.stdout.contains(killed), "{shown:?}");
    }
    for view in [&["logs"][..], &["logs", "-f"], &["wait"]] {
        let shown = cluster.cli(&[&["task"], view, &[id]].concat()).await;
        assert!(shown.stderr.contains(killed) && !shown.stdout.contains(killed), "{shown:?}");
    }
    assert!(cluster.nodes[0].log().contains(killed));
}
