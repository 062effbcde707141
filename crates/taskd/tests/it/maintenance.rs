//! `taskd maintenance enter` and `exit`. The suite for ordinary days covers them with real addresses.

use harness::{Keeper, until};
use serde_json::json;

use crate::failsafe::{PAST_THE_FENCE, Ticker, ready, reports, short_fence, summary_with};
use crate::support::node::TASKD;
use crate::support::{Cluster, SOON};

#[tokio::test]
async fn the_leader_is_taken_out_and_its_absence_leaves_failsafe_mode_available() {
    let mut keeper = Keeper::start().await;
    let mut cluster = Cluster::on(&keeper.hosts(), 3, short_fence).started().await;
    ready(&cluster, &["n1", "n2", "n3"]).await;
    let (out, _) = cluster.leader(&cluster.nodes[0]).await;
    let others: Vec<_> = ["n1", "n2", "n3"].into_iter().filter(|node| *node != out).collect();
    let task = Ticker::start(&cluster, &out).await;

    let waiting =
        cluster.cli(&["maintenance", "enter", &out, "--reason", "new disk", "--timeout", "2s"]).await;
    // If the first request takes the whole timeout, no progress is printed before the result.
    assert!(
        waiting.code == 1 && waiting.stdout.contains("must stay on; waiting for 1 task to finish"),
        "{waiting:?}"
    );
    reports(&cluster, json!({ "roster": ["n1", "n2", "n3"] })).await;
    summary_with(&cluster, "but still runs tasks").await;
    task.succeeds_in_its_first_attempt(&cluster).await;
    let entered = cluster.cli(&["maintenance", "enter", &out]).await;
    assert!(
        entered.stdout.contains("can be switched off") && !entered.stderr.contains("warning"),
        "{entered:?}"
    );
    assert_ne!(cluster.leader(cluster.node(others[0])).await.0, out);

    // The node stays out across a restart, and a power loss of its machine is no fault.
    cluster.node_mut(&out).stop().await;
    ready(&cluster, &others).await;
    cluster.node_mut(&out).spawn();
    cluster.healthy(3).await;
    cluster.node_mut(&out).kill();
    let status = cluster.healthy(2).await;
    assert!(status["summary"].to_string().contains("new disk"), "{status:#}");
    ready(&cluster, &others).await;
    let task = Ticker::start(&cluster, others[0]).await;
    keeper.kill().await;
    task.outlasts(PAST_THE_FENCE).await;
    keeper.start_again().await;
    cluster.healthy(2).await;

    cluster.node_mut(&out).spawn();
    let exited = cluster.cli(&["maintenance", "exit", &out]).await;
    assert_eq!(exited.stdout.trim(), format!("{out} is in service"), "{exited:?}");
    ready(&cluster, &["n1", "n2", "n3"]).await;
    task.succeeds_in_its_first_attempt(&cluster).await;
    Ticker::start(&cluster, &out).await.succeeds_in_its_first_attempt(&cluster).await;
}

#[tokio::test]
async fn one_of_two_nodes_stays_on_the_roster_and_says_so() {
    let cluster = Cluster::start_with(2, short_fence).await;
    ready(&cluster, &["n1", "n2"]).await;
    cluster.cli(&["maintenance", "enter", "n22"]).await.refused(4, &["node n22 not found"]);
    let entered = cluster.cli(&["maintenance", "enter", "n2"]).await;
    entered.refused(0, &["failsafe mode is unavailable while n2 is off"]);
    ready(&cluster, &["n1", "n2"]).await;
    let last = cluster.cli(&["maintenance", "enter", "n1"]).await;
    last.refused(0, &["no other node in service can lead"]);

    // A released command that undrains the node ends its whole maintenance.
    for (command, node, remaining) in [("node", "n1", json!(["n2"])), ("vip", "n2", json!([]))] {
        assert_eq!(cluster.cli(&[command, "undrain", node]).await.code, 0);
        until("the mark is removed", SOON, async || {
            let marked =
                cluster.nodes[0].status().await?["maintenance"].as_array().cloned().unwrap_or_default();
            (json!(marked) == remaining).then_some(())
        })
        .await;
        let status = cluster.cli(&["maintenance", "status", node]).await;
        assert_eq!(status.stdout.trim(), format!("{node} is in service"), "{status:?}");
        let vips = cluster.cli(&["vip", "list", "-o", "json"]).await.json();
        assert!(vips["drained"][node].is_null(), "{vips:#}");
    }
}

#[tokio::test]
async fn a_task_does_not_wait_for_its_own_node() {
    let cluster = Cluster::start(1).await;
    let id =
        cluster.submit(&["--", TASKD, "maintenance", "--addr", &cluster.addresses(), "enter", "n1"]).await;
    cluster.reaches(&id, &["failed"]).await;
    let output = cluster.cli(&["task", "logs", &id]).await;
    assert!(output.stdout.contains("would wait for itself; use --no-wait"), "{output:?}");
}

#[tokio::test]
async fn runs_that_need_the_node_delay_it_and_forgetting_the_node_ends_its_maintenance() {
    let mut cluster = Cluster::start(2).await;
    let file = cluster.dir.path().join("jobs.toml");
    let jobs = r#"
        [job.roll]
        node_by_node = true
        step.first = { command = ["true"] }
        step.wait = { sleep = "1h", after = ["first"] }

        [job.copy]
        step.first = { command = ["true"], labels = { node = "n1" } }
        step.wait = { sleep = "1h", after = ["first"] }
        step.undo = { command = ["true"], undoes = "first" }
    "#;
    std::fs::write(&file, jobs).unwrap();
    cluster.cli(&["config", "apply", file.to_str().unwrap()]).await.refused(0, &[]);
    let mut runs = Vec::new();
    for job in ["roll", "copy"] {
        runs.push(cluster.cli(&["job", "run", job]).await.stdout.trim().to_owned());
    }
    until("both runs sleep", SOON, async || {
        let list =
            cluster.cli(&["task", "list", "--steps", "--state", "succeeded", "-o", "json"]).await.stdout;
        runs.iter().all(|run| list.contains(run)).then_some(())
    })
    .await;
    for run in &runs {
        let ran = cluster.cli(&["maintenance", "enter", "n1", "--timeout", "1s"]).await;
        assert!(ran.code == 1 && ran.stdout.contains(&format!("run {run} to complete")), "{ran:?}");
        cluster.cli(&["task", "cancel", run]).await;
    }
    cluster.cli(&["maintenance", "enter", "n1"]).await.refused(0, &[]);

    cluster.nodes[0].stop().await;
    for command in ["release", "forget"] {
        until(command, SOON, async || (cluster.cli(&["node", command, "n1"]).await.code == 0).then_some(()))
            .await;
    }
    until("nothing refers to n1", SOON, async || {
        let status = cluster.nodes[1].status().await?;
        (!status["summary"].to_string().contains("n1") && status["maintenance"].is_null()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_exit_can_keep_the_drains_that_preceded_the_maintenance() {
    let cluster = Cluster::start(2).await;
    let run = async |line: &str| {
        let ran = cluster.cli(&Vec::from_iter(line.split(' '))).await;
        ran.refused(0, &[]);
        ran
    };
    for (earlier, reason, has_vip_drain) in [
        ("node list", None, false),
        ("node drain n2 --reason fan", Some("fan"), false),
        ("vip drain n2", None, true),
    ] {
        run(earlier).await;
        for line in ["maintenance enter n2 --reason update", "maintenance exit n2 --keep-drains"] {
            run(line).await;
            run(line).await;
        }
        assert_eq!(run("node show n2 -o json").await.json()["drain"]["said"]["reason"].as_str(), reason);
        let status = run("maintenance status n2").await;
        assert_eq!(status.stderr.contains("taskd vip undrain n2"), has_vip_drain, "{status:?}");
        assert!(!run("maintenance exit n2").await.stderr.contains("undrain"));
    }
    // The record of the maintenance now matches neither drain.
    for line in ["vip drain n2", "maintenance enter n2", "node drain n2 --reason fan"] {
        run(line).await;
    }
    let exit = cluster.cli(&["maintenance", "exit", "n2", "--keep-drains"]).await;
    assert!(exit.code != 0 && exit.stderr.contains("without --keep-drains"), "{exit:?}");
}

#[tokio::test]
async fn the_os_update_leaves_a_failed_machine_out_of_service_and_keeps_a_drain() {
    let cluster = Cluster::start(2).await;
    let repaired = cluster.dir.path().join("repaired");
    let mut job = String::new();
    for line in include_str!("../../../../examples/pipelines/os-update.toml").lines() {
        // Only taskd's own commands run, and nothing reboots.
        let line = match line.strip_prefix(r#"command = ["sudo", "-n", "taskd", "maintenance","#) {
            Some(rest) => {
                format!("command = ['{TASKD}', 'maintenance', '--addr={}',{rest}", cluster.addresses())
            }
            None if line.contains("is-system-running") => format!("command = ['test', '-e', {repaired:?}]"),
            None if line.ends_with("'''") => line.replace("\"sh\"", "\"true\""),
            None if line.starts_with("command") => "command = ['true']".to_owned(),
            None if line.starts_with("reboot") || line.starts_with("defaults") => continue,
            None => line.replace("\"5s\"", "\"1ms\""),
        };
        let is_harmless = line.starts_with('#') || !line.contains("sudo") && !line.contains("systemctl");
        assert!(is_harmless, "this would change the machine: {line}");
        job += &format!("{line}\n");
    }
    let file = cluster.dir.path().join("job.toml");
    std::fs::write(&file, job).unwrap();
    cluster.cli(&["config", "apply", file.to_str().unwrap()]).await.refused(0, &[]);
    cluster.cli(&["vip", "drain", "n1"]).await.refused(0, &[]);
    let run = &cluster.submit(&["--job", "os-update"]).await;
    let failed = cluster.reaches(run, &["failed"]).await;
    assert!(failed["note"].to_string().contains("check"), "{failed:#}");
    assert_eq!(cluster.healthy(2).await["maintenance"], json!(["n1"]));

    std::fs::write(repaired, "").unwrap();
    cluster.cli(&["task", "retry", run]).await.refused(0, &[]);
    cluster.reaches(run, &["succeeded"]).await;
    assert_eq!(cluster.healthy(2).await["drained"], json!({}));
    cluster.cli(&["maintenance", "status", "n1"]).await.refused(0, &["taskd vip undrain n1"]);
}
