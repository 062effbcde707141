//! The output of `taskd cluster status` on real nodes during faults: the messages, with their numbers masked, and whether their
//! predictions hold. All messages are in `crates/taskd/diagnosis/src/snapshots`; these tests cover faults that are cheap to inject.
use std::net::TcpListener;
use std::time::{Duration, Instant};

use crate::support::{Cluster, SOON, free_addresses, run_at};
use harness::until;
use nix::sys::signal::Signal;

/// A session timeout that allows several status queries before it expires, even on a busy machine.
const LONG: &str = "\"6s\"";

/// The delay that a tenfold overloaded machine adds to a claim and a recovery.
const NOISE: Duration = Duration::from_secs(5);

/// The summary and the hint, with numbers masked: "for # s", "epoch #".
#[derive(Debug)]
struct Said {
    code: i32,
    summary: String,
    remedy: String,
    /// The unmasked summary.
    raw: String,
}

async fn status(address: &str) -> Said {
    let ran = run_at(address, &["cluster", "status"]).await;
    let mut lines = ran.stdout.lines();
    let raw = lines.next().unwrap_or_default().to_owned();
    let remedy = lines.next().and_then(|line| line.strip_prefix("hint: ")).unwrap_or_default();
    Said { code: ran.code, summary: mask(&raw), remedy: mask(remedy), raw }
}

/// Replaces every number before " s" or after "epoch " with `#`.
fn mask(text: &str) -> String {
    let is_figure = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
    let words: Vec<_> = text.split(' ').collect();
    let masked = words.iter().enumerate().map(|(at, word)| {
        let next = words.get(at + 1).map_or("", |next| next.trim_end_matches([';', ':', ',', ')']));
        if is_figure(word) && next == "s" {
            "#".to_owned()
        } else if is_figure(word) && at > 0 && words[at - 1].ends_with("epoch") {
            format!("#{}", word.trim_start_matches(|c: char| c.is_ascii_digit()))
        } else {
            (*word).to_owned()
        }
    });
    masked.collect::<Vec<_>>().join(" ")
}

/// Polls the status until the masked summary contains `words`.
async fn says(address: &str, words: &str) -> Said {
    let mut heard: Vec<String> = Vec::new();
    let asking = async {
        loop {
            let said = status(address).await;
            if said.summary.contains(words) {
                return said;
            }
            if heard.last() != Some(&said.summary) {
                heard.push(said.summary);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let said = tokio::time::timeout(SOON, asking).await;
    said.unwrap_or_else(|_| panic!("{address} never said {words:?}, but:\n{}", heard.join("\n")))
}

#[test]
fn figures_are_masked_and_nothing_else() {
    let text = "NO LEADER for 3.2 s: n1 (epoch 12) at 127.0.0.1:1 has waited 4.0 s; 3 tries";
    assert_eq!(mask(text), "NO LEADER for # s: n1 (epoch #) at 127.0.0.1:1 has waited # s; 3 tries");
}

#[tokio::test]
async fn a_node_that_reaches_no_zookeeper_says_what_each_server_does() {
    let refuses = free_addresses(1).remove(0);
    // The kernel accepts connections, but nothing responds.
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = mute.local_addr().unwrap();
    let mut cluster = Cluster::prepare(1, |config| {
        config.set("coordination.hosts", &format!("\"{refuses},{silent}\""));
    })
    .await;
    cluster.nodes[0].spawn();
    let address = cluster.nodes[0].address.clone();

    let said = says(&address, "has been joining the cluster for # s").await;
    assert_eq!(said.code, 3, "{said:?}");
    let servers = format!("{refuses} refuses connections; {silent} accepts connections but does not respond");
    assert!(said.summary.starts_with("NO LEADER known to this node: n1 "), "{said:?}");
    assert!(said.summary.contains(&servers), "{said:?}");
    assert!(said.summary.ends_with("it will keep retrying; the other nodes may have a leader"), "{said:?}");
    assert!(
        said.remedy.starts_with("query another node: taskd cluster status --addr HOST:PORT; on this node, "),
        "{said:?}"
    );
    assert!(said.remedy.contains("echo srvr | nc "), "{said:?}");

    for read in [&["task", "list"][..], &["task", "show", "abcdef"], &["task", "logs", "abcdef"]] {
        let ran = run_at(&address, read).await;
        ran.refused(
            5,
            &[
                "NO LEADER known to this node",
                "tasks cannot be shown until a leader is available",
                "taskd cluster status",
            ],
        );
        assert!(!ran.stderr.contains("queued"), "words for writes: {ran:?}");
        // The command's timeout is two seconds; the rest is a margin for a slow machine.
        assert!(ran.took < Duration::from_secs(4) + NOISE, "{ran:?}");
    }
    let write = run_at(&address, &["task", "submit", "--submit-timeout", "300ms", "--", "true"]).await;
    write.refused(5, &["NO LEADER known to this node", "nothing was queued"]);
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_boot_and_a_recovery_that_take_their_time_are_named() {
    let mut cluster = Cluster::prepare(2, |config| config.set("election.serve_deadline", LONG)).await;
    cluster.nodes[0].spawn_with_failpoints("hold:runner.boot");
    let address = cluster.nodes[0].address.clone();
    let said = says(&address, "n1's runner has been starting for # s").await;
    assert_eq!(
        said.summary,
        "NO LEADER known to this node: n1's runner has been starting for # s; it will then join the cluster"
    );
    assert!(said.code == 3 && said.remedy.starts_with("wait, or check the node's log"), "{said:?}");
    cluster.nodes[0].kill();

    cluster.nodes[0].spawn_with_failpoints("hold:dispatcher.recover");
    let said = says(&address, "has been recovering the task database for # s").await;
    assert!(
        said.summary.starts_with("NO LEADER: n1 was elected (epoch #) and has been recovering the task database for # s; it will resign if it makes no progress for # s"),
        "{said:?}"
    );
    cluster.nodes[1].spawn();
    let other = cluster.nodes[1].address.clone();
    // The leader's deadline expires, its term counts as failed, and the next candidate leads.
    let (leader, epoch) = cluster.leader(&cluster.nodes[1]).await;
    assert!(leader == "n2" && epoch > 1, "{leader} leads in epoch {epoch}");
    says(&other, "HEALTHY: n2 leads (epoch #)").await;
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_silent_coordination_service_suspends_the_leader_and_then_it_gives_up() {
    let mut cluster = Cluster::prepare_own_with(3, |config| {
        config.set("coordination.session_timeout", LONG);
    })
    .await
    .started()
    .await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let (at, other) = {
        let other = cluster.nodes.iter().find(|node| node.id != leader).unwrap();
        (cluster.node(&leader).address.clone(), other.address.clone())
    };

    cluster.coordinator().pause();
    let said = says(&at, "has been suspended for # s").await;
    let begins = format!("NO LEADER: {leader} is the leader (epoch #) but has been suspended for # s: ");
    assert!(said.code == 3 && said.summary.starts_with(&begins), "{said:?}");
    assert!(said.summary.contains("it will resign in # s unless it recovers; n"), "{said:?}");
    assert!(
        said.summary.ends_with(" is the next candidate")
            || said.summary.contains(" is the next candidate, but "),
        "{said:?}"
    );
    let said = says(&other, "has been disconnected from").await;
    assert!(said.code == 3 && said.summary.starts_with("NO LEADER"), "{said:?}");
    // No node considers itself the leader any longer, and the member rows show that.
    let ran = until("the leader was one", SOON, async || {
        let ran = run_at(&at, &["cluster", "status"]).await;
        ran.stdout.contains("was leader").then_some(ran)
    })
    .await;
    assert!(
        ran.stdout.contains("lease expired")
            && ran.stdout.contains("accepts connections but does not respond"),
        "{ran:?}"
    );

    cluster.coordinator_mut().resume();
    cluster.healthy(3).await;
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_paused_leader_is_waited_for_and_the_named_one_takes_over() {
    let cluster = Cluster::start_with(3, |config| config.set("coordination.session_timeout", LONG)).await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let witness = cluster.nodes.iter().find(|node| node.id != leader).unwrap();

    cluster.node(&leader).signal(Signal::SIGSTOP);
    let said = says(&witness.address, "; within # s, ").await;
    let heard = Instant::now();
    assert!(
        said.code == 3 && said.summary.starts_with(&format!("NO LEADER: {leader} (epoch #) ")),
        "{said:?}"
    );
    assert!(
        said.remedy.starts_with(&format!("wait for failover, then investigate {leader} at ")),
        "{said:?}"
    );
    let next = said
        .summary
        .strip_suffix(" will take over")
        .and_then(|text| text.rsplit(' ').next())
        .unwrap()
        .to_owned();
    let left = said.raw.split("; within ").last().and_then(|text| text.split(' ').next()).unwrap().to_owned();
    let left = Duration::from_secs_f64(left.parse().unwrap());

    let new = until("another one leads", SOON, async || {
        let status = witness.status().await?;
        let node = status["leader"]["node"].as_str()?.to_owned();
        (status["health"] != "no_leader" && node != leader).then_some(node)
    })
    .await;
    assert_eq!(new, next, "who was said to take over: {said:?}");
    assert!(heard.elapsed() < left + NOISE, "{:?} after {said:?}", heard.elapsed());
    // The node ceases to be a member once its session has expired; until then, it is an unresponsive member.
    cluster.node(&leader).signal(Signal::SIGCONT);
    cluster.healthy(3).await;
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn attempts_of_a_lost_leader_wait_for_their_fence_and_the_status_says_so() {
    let started = Cluster::start_with(3, |config| {
        config.set("tasks.fence_after", "\"8s\"");
        config.set("node.labels", "{ pair = \"yes\" }");
    });
    let mut cluster = started.await;
    let mut ids = Vec::new();
    // Submit enough tasks for each node to get some.
    for _ in 0..6 {
        ids.push(cluster.submit(&["--label", "pair=yes", "--", "sleep", "86397"]).await);
    }
    for id in &ids {
        cluster.reaches(id, &["running"]).await;
    }
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let mut theirs = 0;
    for id in &ids {
        theirs += usize::from(cluster.task(id).await["attempts"][0]["node"] == *leader);
    }
    assert!(theirs > 0, "tasks spread over the nodes");

    cluster.node_mut(&leader).kill();
    let witness = cluster.nodes.iter().find(|node| node.id != leader).unwrap();
    let words = if theirs == 1 {
        format!("1 task on {leader} is waiting for the node's fence to expire; it will be rescheduled in # s")
    } else {
        format!(
            "{theirs} tasks on {leader} are waiting for the node's fence to expire; the first will be rescheduled in # s"
        )
    };
    let said = says(&witness.address, &words).await;
    assert!(said.code == 3 && said.summary.starts_with("DEGRADED: n"), "{said:?}");
    assert!(said.remedy.contains(&format!("start taskd on {leader}")), "{said:?}");
    // The tasks run again, and only the missing node is reported.
    let missing = format!("; {leader} has been missing for # s");
    until("no attempt waits for its fence", SOON, async || {
        status(&witness.address).await.summary.ends_with(&missing).then_some(())
    })
    .await;
    for command in ["release", "forget"] {
        assert_eq!(run_at(&witness.address, &["node", command, &leader]).await.code, 0);
    }
    says(&witness.address, "HEALTHY: ").await;
    for id in &ids {
        cluster.cli(&["task", "cancel", id]).await;
        cluster.reaches(id, &["cancelled"]).await;
    }
}
