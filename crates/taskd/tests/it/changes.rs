//! The change feed and bulk changes: `taskd events`, and `task cancel` and `task retry` with a filter.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use harness::until;
use serde_json::Value;

use crate::support::node::taskd;
use crate::support::{Cluster, SOON};

/// A running `taskd events -o json`, with its output so far.
struct Events {
    child: Child,
    reader: Option<JoinHandle<()>>,
    lines: Arc<Mutex<Vec<Value>>>,
}

impl Events {
    fn follow(addresses: &str) -> Self {
        let mut command = taskd(&["events", "--addr", addresses, "-o", "json"]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let lines = Arc::new(Mutex::new(Vec::new()));
        let reader = std::thread::spawn({
            let lines = Arc::clone(&lines);
            move || {
                for line in output.lines().map_while(Result::ok) {
                    lines.lock().unwrap().push(serde_json::from_str(&line).unwrap());
                }
            }
        });
        Self { child, reader: Some(reader), lines }
    }

    fn lines(&self) -> Vec<Value> {
        self.lines.lock().unwrap().clone()
    }

    async fn says(&self, what: &str, fits: impl Fn(&Value) -> bool) {
        let said = until(what, SOON, async || self.lines().iter().any(&fits).then_some(()));
        said.await;
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let Some(reader) = self.reader.take() {
            let _ = reader.join();
        }
    }
}

fn ended(task: &str, state: &str) -> impl Fn(&Value) -> bool {
    move |line| line["task"] == task && line["state"] == state
}

#[tokio::test]
async fn who_follows_sees_the_new_leader_a_reset_and_every_end() {
    let mut cluster = Cluster::start(3).await;
    let (leader, epoch) = cluster.leader(&cluster.nodes[0]).await;
    let other = cluster.nodes.iter().find(|node| node.id != leader).unwrap();
    let events = Events::follow(&format!("{},{}", other.address, cluster.addresses()));
    let first = cluster.submit(&["--name", "backup", "--", "sh", "-c", "exit 3", "s3cret"]).await;
    events.says("the failure", ended(&first, "failed")).await;
    // The task finishes while there is no leader, or just after.
    let label = format!("node={}", other.id);
    let second = cluster.submit(&["--label", &label, "--", "sleep", "1"]).await;
    events.says("the start", ended(&second, "running")).await;
    cluster.node_mut(&leader).kill();
    events.says("the new leader", |line| line["what"] == "leader" && line["node"] != *leader).await;
    events.says("the end", ended(&second, "succeeded")).await;

    let lines = events.lines();
    let at = |fits: &dyn Fn(&Value) -> bool| lines.iter().position(fits).unwrap();
    let reset = at(&|line| line["reset"] == true);
    let leads = at(&|line| line["what"] == "leader" && line["node"] != *leader);
    assert!(reset < leads, "{lines:#?}");
    let new_epoch = lines[leads]["id"].as_str().unwrap().split('.').next().unwrap().parse::<u64>().unwrap();
    assert!(new_epoch > epoch, "{lines:#?}");
    for (task, state) in [(&first, "failed"), (&second, "succeeded")] {
        let told = lines.iter().filter(|line| ended(task, state)(line)).count();
        assert_eq!(told, 1, "{task} {state}: {lines:#?}");
    }
    let failure = &lines[at(&ended(&first, "failed"))]["words"];
    assert!(failure.as_str().unwrap().ends_with(": exit 3"), "{failure}");
    assert!(!format!("{lines:?}").contains("s3cret"), "{lines:#?}");
}

#[tokio::test]
async fn all_that_match_are_changed_and_no_more_than_were_counted() {
    let cluster = Cluster::start(1).await;
    let batch = cluster.dir.path().join("tasks.jsonl");
    let lines = (0..1_500).map(|number| {
        format!("{{\"command\": [\"true\"], \"name\": \"scrub-{number}\", \"require\": [\"disk=none\"]}}\n")
    });
    std::fs::write(&batch, lines.collect::<String>()).unwrap();
    cluster.submit(&["--batch", batch.to_str().unwrap()]).await;
    let kept = cluster.submit(&["--require", "disk=none", "--name", "backup", "--", "true"]).await;

    let cancel = ["task", "cancel", "--state", "queued", "--name-prefix", "scrub"];
    let with = |more: &[&'static str]| [&cancel, more].concat();
    let counted = cluster.cli(&with(&["--dry-run"])).await;
    assert!(counted.code == 0 && counted.stdout.starts_with("1,500 tasks match"), "{counted:?}");
    let unasked = cluster.cli(&cancel).await;
    let line = format!("taskd task --addr {} {} --yes", cluster.addresses(), cancel[1..].join(" "));
    unasked.refused(2, &["1,500 tasks", "no changes were made", &line]);

    // A request with an outdated expected count changes nothing.
    let client = client::Client::new(cluster.addresses().parse().unwrap());
    let filter = proto::api::ListFilter { name_prefix: Some("scrub".to_owned()), ..Default::default() };
    let mut order = proto::bulk::BulkOrder {
        action: proto::bulk::BulkAction::Cancel,
        filter,
        expect: Some(1_499),
        owner: None,
        as_of_ms: None,
    };
    let error = client.bulk(order.clone()).await.unwrap_err();
    assert_eq!(error.kind(), Some(proto::api::ApiErrorKind::Conflict), "{error}");
    order.expect = None;
    assert_eq!(client.bulk(order).await.unwrap().matched, 1_500);
    client.close().await;

    let done = cluster.cli(&with(&["--yes", "-o", "json"])).await;
    assert_eq!((done.code, &done.json()["done"]), (0, &1_500.into()), "{done:?}");
    assert_eq!(cluster.task(&kept).await["state"], "queued");
    let ran = cluster.cli(&["task", "retry", "--state", "cancelled", "--name", "scrub-1", "--yes"]).await;
    assert!(ran.code == 0 && ran.stdout.starts_with("requeued ") && ran.stdout.contains(" tasks"), "{ran:?}");
    let never = cluster.cli(&["task", "retry", "--state", "succeeded", "--yes"]).await;
    never.refused(2, &["retry applies only to tasks that finished unsuccessfully; remove state succeeded"]);
    cluster.cli(&["task", "cancel"]).await.refused(2, &["<ID>"]);
    let log = cluster.cli(&["audit", "-o", "json"]).await.stdout;
    assert!(log.contains("cancel: state queued, name prefix scrub, without steps; 1500 tasks"), "{log}");
}
