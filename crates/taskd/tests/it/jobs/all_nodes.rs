//! Tasks that run on every node.

use super::row;
use crate::support::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn every_node_has_a_result_even_if_it_is_absent_or_left_out() {
    let mut cluster = Cluster::start(3).await;
    let submit = ["task", "submit", "--all-nodes", "--wait"];
    let ran = cluster.cli(&[&submit[..], &["--", "sh", "-c", r#"printf "on $TASKD_NODE""#]].concat()).await;
    let mut lines: Vec<_> = ran.stdout.lines().collect();
    lines.sort_unstable();
    assert_eq!((ran.code, lines), (0, vec!["n1: on n1", "n2: on n2", "n3: on n3"]), "{ran:?}");

    let rolling =
        ["--parallel", "1", "--stop-on-failure", "--", "sh", "-c", r#"[ "$TASKD_NODE" != n2 ] || exit 9"#];
    let ran = cluster.cli(&[&submit[..], &rolling].concat()).await;
    assert_eq!(ran.code, 9, "{ran:?}");
    assert_eq!(["n1", "n2", "n3"].map(|node| row(&ran.stderr, node)[1]), ["succeeded", "failed", "skipped"]);

    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let absent = if leader == "n3" { "n2" } else { "n3" };
    cluster.node_mut(absent).kill();
    cluster.healthy_without(absent, 2).await;
    let ran = cluster.cli(&[&submit[..], &["--queue-timeout", "1s", "--", "echo", "here"]].concat()).await;
    assert_eq!((ran.code, ran.stdout.lines().count()), (125, 2), "{ran:?}");
    assert_eq!([row(&ran.stderr, &leader)[1], row(&ran.stderr, absent)[1]], ["succeeded", "failed"]);
}
