//! The cluster configuration in one file: virtual IPs, schedules and quotas converge on it despite leader failures.

use harness::until;
use serde_json::Value;

use crate::support::{Cluster, Ran, SOON, run_at};

const FIRST: &str = r#"
    [service.iscsi]
    vips = [{ address = "192.0.2.241/24", interface = "lo" }]
    [schedule.nightly]
    cron = "30 3 * * *"
    command = ["backup", "--all"]
    [schedule.nap]
    cron = "* * * * * *"
    kind = "sleep"
    payload = { ms = 0 }
    [quota.exec]
    running = 20
"#;

const SECOND: &str = r#"
    [service.iscsi]
    vips = [{ address = "192.0.2.242/24", interface = "lo" }]
    [schedule.nap]
    cron = "* * * * * *"
    kind = "sleep"
    payload = { ms = 0 }
    [schedule.weekly]
    cron = "@weekly"
    command = ["scrub"]
    [quota.sleep]
    queued = 9
"#;

trait Team {
    async fn does(&self, args: &[&str]) -> Value;
    async fn config(&self, command: &str, text: &str, more: &[&str]) -> Ran;
    async fn state(&self) -> String;
}

impl Team for Cluster {
    /// Runs a command that must succeed.
    async fn does(&self, args: &[&str]) -> Value {
        let (command, options) = args.split_at(2);
        let ran = self.cli(&[command, &["-o", "json"], options].concat()).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        ran.json()
    }

    /// Runs `taskd config COMMAND` with a file.
    async fn config(&self, command: &str, text: &str, more: &[&str]) -> Ran {
        let path = self.dir.path().join("cluster.toml");
        std::fs::write(&path, text).unwrap();
        self.cli(&[&["config", command, path.to_str().unwrap(), "-o", "json"], more].concat()).await
    }

    /// Returns the names of all schedules and quotas, and the last octet of the address.
    async fn state(&self) -> String {
        let schedules = self.does(&["schedule", "list"]).await;
        let quotas = self.does(&["quota", "list"]).await;
        let revision = self.does(&["config", "history"]).await[0]["revision"].clone();
        let text =
            self.does(&["config", "history", "--show", &revision.to_string()]).await["text"].to_string();
        let address = text.split('/').next().unwrap().rsplit('.').next().unwrap().to_owned();
        let names = |list: &Value, key: &str| -> Vec<String> {
            list.as_array().unwrap().iter().map(|item| item[key].as_str().unwrap().to_owned()).collect()
        };
        let all = [names(&schedules["schedules"], "name"), names(&quotas["quotas"], "kind"), vec![address]];
        all.concat().join(" ")
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: slow scenario"]
async fn a_team_applies_a_file_and_goes_back() {
    let cluster = Cluster::start(3).await;
    cluster.does(&["schedule", "add", "mine", "--cron", "@yearly", "--", "true"]).await;
    let differs = cluster.config("diff", FIRST, &[]).await;
    assert_eq!((differs.code, &differs.json()["revision"]), (1, &Value::from(0)), "{differs:?}");
    let applied = cluster.config("apply", FIRST, &["--expect", "0"]).await;
    assert_eq!((applied.code, &applied.json()["revision"]), (0, &Value::from(1)), "{applied:?}");
    assert_eq!(applied.json()["changes"], differs.json()["changes"], "as it was announced");
    assert_eq!(cluster.state().await, "mine nap nightly exec 241");
    assert_eq!(cluster.config("diff", FIRST, &[]).await.code, 0);

    // The next apply reverts manual changes, and preserves the items that are unchanged.
    cluster.does(&["schedule", "remove", "nightly"]).await;
    cluster.does(&["quota", "set", "exec", "--running", "1"]).await;
    let nap = cluster.does(&["schedule", "show", "nap"]).await;
    let drift = cluster.config("diff", FIRST, &[]).await;
    let changes = drift.json()["changes"].to_string();
    assert!(drift.code == 1 && changes.contains("schedule nightly: new"), "{drift:?}");
    assert!(changes.contains("quota exec: running 1 → 20") && !changes.contains("nap"), "{drift:?}");
    let repaired = cluster.config("apply", FIRST, &[]).await;
    assert_eq!((repaired.code, &repaired.json()["revision"]), (0, &Value::from(1)), "{repaired:?}");
    assert_eq!(cluster.does(&["schedule", "show", "nap"]).await["id"], nap["id"]);

    // Items that the file lacks are removed only with `--remove`.
    let refused = cluster.config("apply", SECOND, &[]).await;
    assert!(refused.code == 1 && refused.stderr.contains("would be removed: nightly, exec"), "{refused:?}");
    assert_eq!(cluster.config("apply", SECOND, &["--remove"]).await.code, 0);
    assert_eq!(cluster.state().await, "mine nap weekly sleep 242");

    // Roll everything back to the first revision.
    let old = cluster.does(&["config", "history", "--show", "1"]).await;
    let back = cluster.config("apply", old["text"].as_str().unwrap(), &["--remove"]).await;
    assert_eq!((back.code, &back.json()["revision"]), (0, &Value::from(3)), "{back:?}");
    assert_eq!(cluster.state().await, "mine nap nightly exec 241");

    // Each tick of the unchanged schedule became one task.
    let nap = cluster.does(&["schedule", "show", "nap"]).await;
    let ticks: Vec<_> =
        nap["runs"].as_array().unwrap().iter().map(|run| run["tick_ms"].as_u64().unwrap()).collect();
    assert!(ticks.windows(2).all(|pair| pair[0] == pair[1] + 1_000), "{ticks:?}");
    let exported = cluster.does(&["config", "export"]).await["text"].as_str().unwrap().to_owned();
    assert!(
        exported.starts_with(FIRST)
            && exported.ends_with("[schedule.mine]\ncron = \"@yearly\"\ncommand = [\"true\"]\n")
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: slow scenario"]
async fn of_two_applies_at_once_one_wins_whole() {
    let cluster = Cluster::start(2).await;
    for round in 0..5_u64 {
        let expect = round.to_string();
        let apply = async |node: usize, text: String| {
            let path = cluster.dir.path().join(format!("{node}.toml"));
            std::fs::write(&path, text).unwrap();
            let args = ["config", "apply", path.to_str().unwrap(), "--remove", "--expect", &expect];
            run_at(&cluster.nodes[node].address, &args).await.code
        };
        // Each round has a different text, because an identical text creates no new revision.
        let [first, second] = [FIRST, SECOND].map(|text| format!("# {round}{text}"));
        let codes = tokio::join!(apply(0, first), apply(1, second));
        let expected = match codes {
            (0, 1) => "nap nightly exec 241",
            (1, 0) => "nap weekly sleep 242",
            other => panic!("exit codes {other:?} in round {round}"),
        };
        assert_eq!(cluster.state().await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: slow scenario"]
async fn a_leader_that_is_killed_during_an_apply_leaves_it_to_the_next() {
    let mut cluster = Cluster::prepare(3, |_| ()).await;
    for node in &mut cluster.nodes {
        // Each leader first reconciles the current revision. The next reconciliation hangs forever.
        node.spawn_with_failpoints("hold:settler.settle@2");
    }
    cluster.healthy(3).await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let other = cluster.nodes.iter().find(|node| node.id != leader).unwrap().address.clone();
    let path = cluster.dir.path().join("cluster.toml");
    std::fs::write(&path, FIRST).unwrap();
    let address = other.clone();
    let mut apply = tokio::task::JoinSet::new();
    apply.spawn(
        async move { run_at(&address, &["config", "apply", path.to_str().unwrap(), "-o", "json"]).await },
    );
    until("the revision is committed", SOON, async || {
        let ran = run_at(&other, &["config", "history", "-o", "json"]).await;
        (ran.code == 0 && ran.json()[0]["revision"] == 1).then_some(())
    })
    .await;
    let listed = run_at(&other, &["schedule", "list", "-o", "json"]).await.json();
    assert_eq!(listed["schedules"], Value::Array(Vec::new()), "the leader has got no further");
    cluster.node_mut(&leader).kill();
    let applied = apply.join_next().await.unwrap().unwrap();
    assert_eq!((applied.code, &applied.json()["revision"]), (0, &Value::from(1)), "{applied:?}");
    assert!(applied.json()["changes"].to_string().contains("schedule nightly: new"), "{applied:?}");
    until("the next leader has finished", SOON, async || {
        let ran = run_at(&other, &["schedule", "list"]).await;
        (ran.code == 0 && ran.stdout.contains("nightly")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: slow scenario"]
async fn without_a_leader_the_revision_holds_and_the_next_leader_does_the_rest() {
    let mut cluster = Cluster::start_with(2, |config| {
        if config.id == "n2" {
            config.set("node.eligible", "false");
        }
    })
    .await;
    cluster.node_mut("n1").kill();
    let n2 = cluster.node("n2").address.clone();
    let path = cluster.dir.path().join("cluster.toml");
    std::fs::write(&path, FIRST).unwrap();
    until("the leader's session is over", SOON, async || {
        let status = run_at(&n2, &["cluster", "status", "-o", "json"]).await;
        (status.json()["health"] == "no_leader").then_some(())
    })
    .await;
    let applied = run_at(&n2, &["config", "apply", path.to_str().unwrap()]).await;
    assert!(applied.code == 0 && applied.stdout.contains("revision 1 applied"), "{applied:?}");
    assert!(
        applied.stderr.contains(
            "the cluster has no leader; jobs, schedules, quotas and notification targets will be applied"
        ),
        "{applied:?}"
    );
    cluster.node_mut("n1").spawn();
    until("the leader does the rest", SOON, async || {
        let ran = run_at(&n2, &["schedule", "list"]).await;
        (ran.code == 0 && ran.stdout.contains("nightly")).then_some(())
    })
    .await;
}
