//! The first line about a failed command names its cause.

use crate::support::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn every_command_names_the_cause_in_its_first_line() {
    let cluster = Cluster::start(1).await;
    let script = "echo copying; echo disk full; exit 3";
    let failed = cluster.submit(&["--", "false"]).await;
    let rows: [(&[&str], &str); 7] = [
        (&["--", "sh", "-c", script], "exit 3; output: disk full"),
        (
            &["--retries", "1", "--retry-backoff", "10ms", "--", "sh", "-c", script],
            "exit 3; output: disk full",
        ),
        (
            &["--all-nodes", "--", "sh", "-c", script],
            "on n1 (0 of 1 nodes succeeded): exit 3; output: disk full",
        ),
        (&["--", "sh", "-c", "kill -9 $$"], "signal 9 (SIGKILL)"),
        (&["--run-timeout", "100ms", "--", "sleep", "60"], "exceeded the run timeout of"),
        (&["--", "/missing"], "No such file or directory"),
        (&["--after", &failed, "--", "true"], &failed),
    ];
    for (options, cause) in rows {
        let id = cluster.submit(options).await;
        for command in ["wait", "why", "show"] {
            let text = cluster.cli(&["task", command, &id]).await.stdout;
            assert!(text.lines().next().is_some_and(|line| line.contains(cause)), "{command}: {text}");
        }
        let list = cluster.cli(&["task", "list", "--state", "failed,timed_out,cancelled"]).await.stdout;
        assert!(list.lines().any(|line| line.starts_with(&id) && line.contains(cause)), "{list}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_line_of_output_is_masked_or_omitted() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("key");
    std::fs::write(&file, "swordfish\n").unwrap();
    let cluster = Cluster::start_with(1, |config| config.set_quoted("exec.secrets", dir.path())).await;
    let replace = format!("echo new >{}", file.display());
    for (then, expected) in [("true", Some("bad key *********")), (replace.as_str(), None)] {
        let script = format!("echo bad key $KEY; {then}; exit 1");
        let id = cluster.submit(&["--secret", "KEY=key", "--", "sh", "-c", &script]).await;
        cluster.reaches(&id, &["failed"]).await;
        let task = cluster.cli(&["task", "show", &id, "-o", "json"]).await.json();
        assert_eq!(task["output_line"].as_str(), expected);
    }
}
