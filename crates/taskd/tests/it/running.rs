//! Command execution: inputs, progress reports, resource limits, and the termination of all processes.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::support::{Cluster, SOON, lines, processes_with};
use harness::until;
use nix::unistd::geteuid;
use serde_json::Value;

/// A healthy cluster of one node.
async fn alone(change: impl Fn(&mut crate::support::NodeConfig)) -> Cluster {
    let mut cluster = Cluster::embedded(change);
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    cluster
}

/// Runs a shell script as a task, and returns its output.
async fn output(cluster: &Cluster, options: &[&str], script: &str) -> String {
    let ran =
        cluster.cli(&[&["task", "submit", "--wait"], options, &["--", "sh", "-c", script]].concat()).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.stdout
}

/// Writes a file in the test's directory, and returns its path.
fn file(cluster: &Cluster, name: &str, text: &str) -> String {
    let path = cluster.dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

fn touch(path: &Path) {
    std::fs::write(path, "").unwrap();
}

/// A shell script reports its progress. A new leader receives it, and the next attempt gets the previous one's checkpoint,
/// although the leader that first received it is dead.
#[tokio::test]
async fn progress_is_seen_and_a_checkpoint_survives_the_leader() {
    let mut cluster = Cluster::start(2).await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let elsewhere = cluster.nodes.iter().map(|node| node.id.clone()).find(|id| *id != leader).unwrap();
    let [record, gate] = ["record", "gate"].map(|name| cluster.dir.path().join(name));
    let script = format!(
        r#"echo "from [$TASKD_CHECKPOINT]" >> {record}
        [ "$TASKD_ATTEMPT" = 1 ] || exit 0
        echo '{{"percent": 10, "message": "first half"}}' >&$TASKD_PROGRESS_FD
        sh -c 'echo "{{\"percent\": 40.9, \"checkpoint\": {{\"row\":7}}}}" >&$TASKD_PROGRESS_FD'
        until [ -e {gate} ]; do sleep 0.05; done
        echo '{{"checkpoint": "row 8"}}' >&$TASKD_PROGRESS_FD
        exit 3"#,
        record = record.display(),
        gate = gate.display()
    );
    let label = format!("node={elsewhere}");
    let id = cluster
        .submit(&["--label", &label, "--retries", "1", "--retry-backoff", "10ms", "--", "sh", "-c", &script])
        .await;
    let told =
        |task: &Value| task["progress"]["percent"] == 40 && task["progress"]["message"] == "first half";
    until("its progress is seen", SOON, async || told(&cluster.task(&id).await).then_some(())).await;
    until("its checkpoint is kept", SOON, async || {
        (cluster.task(&id).await["checkpoint"] == r#"{"row":7}"#).then_some(())
    })
    .await;
    let shown = cluster.cli(&["task", "show", &id]).await;
    assert!(shown.stdout.contains("40 % first half"), "{shown:?}");
    let listed = cluster.cli(&["task", "list"]).await;
    assert!(listed.stdout.contains("running 40%"), "{listed:?}");

    cluster.node_mut(&leader).kill();
    let witness = cluster.node(&elsewhere);
    until("another one leads, and was told too", SOON, async || {
        let status = witness.status().await?;
        if status["leader"]["node"] != *elsewhere || status["leader"]["serving"] != true {
            return None;
        }
        let shown = cluster.cli(&["task", "show", &id, "-o", "json"]).await;
        (shown.code == 0 && told(&shown.json())).then_some(())
    })
    .await;
    touch(&gate);
    let ended = cluster.reaches(&id, &["succeeded"]).await;
    assert_eq!(lines(&record), ["from []", "from [row 8]"], "{ended:#}");
    assert_eq!((&ended["progress"], &ended["checkpoint"]), (&Value::Null, &Value::Null), "{ended:#}");
}

#[tokio::test]
async fn who_says_nothing_for_too_long_is_ended_and_tried_again() {
    let cluster = alone(|_| ()).await;
    let silent = r#"echo '{"percent": 5, "checkpoint": "here"}' >&$TASKD_PROGRESS_FD; exec sleep 1000"#;
    let options = ["--progress-timeout", "1500ms", "--retries", "1", "--retry-backoff", "10ms"];
    let silent = cluster.submit(&[&options[..], &["--", "sh", "-c", silent]].concat()).await;
    // The timeout is ten times the interval between reports, because this machine may be busy.
    let speaks = "for i in $(seq 30); do echo $i >&$TASKD_PROGRESS_FD; sleep 0.2; done";
    let speaks = cluster.submit(&["--progress-timeout", "2s", "--", "sh", "-c", speaks]).await;
    let ended = cluster.reaches(&silent, &["timed_out"]).await;
    assert_eq!(ended["attempt_count"], 2, "{ended:#}");
    for attempt in ended["attempts"].as_array().unwrap() {
        assert_eq!(attempt["end"], serde_json::json!({"no_progress": {"after_ms": 1_500}}), "{ended:#}");
    }
    assert_eq!(ended["checkpoint"], "here", "for whoever retries it");
    let shown = cluster.cli(&["task", "show", &silent]).await;
    assert!(shown.stdout.contains("timed out: no progress reported for 1.5s"), "{shown:?}");
    let ended = cluster.reaches(&speaks, &["succeeded", "timed_out", "failed"]).await;
    assert_eq!(ended["state"], "succeeded", "{ended:#}");
}

#[tokio::test]
async fn relative_paths_of_a_command() {
    let cluster = alone(|_| ()).await;
    let submit = async |args: &[&str]| {
        let mut taskd =
            crate::support::node::taskd(&["task", "submit", "--wait", "--addr", &cluster.addresses()]);
        taskd.args(args).current_dir("/usr/share");
        let done =
            tokio::time::timeout(SOON, tokio::process::Command::from(taskd).kill_on_drop(true).output());
        let done = done.await.unwrap().unwrap();
        (String::from_utf8(done.stdout).unwrap(), String::from_utf8(done.stderr).unwrap())
    };
    for (cwd, expected, warns) in [
        (".", "/usr/share", false),
        ("./../lib", "/usr/lib", false),
        ("..", "/usr", false),
        ("tmp", "/tmp", true),
    ] {
        let (stdout, stderr) = submit(&["--cwd", cwd, "--", "pwd"]).await;
        assert_eq!((stdout.trim(), stderr.contains("warning")), (expected, warns), "{cwd}: {stderr}");
    }
    assert!(submit(&["--cwd", "../missing", "--", "pwd"]).await.1.contains("directory /usr/missing:"));
    let hint = "use an absolute path, or set cwd";
    assert!(submit(&["--", "./missing.sh"]).await.1.contains(hint));
    let (_, stderr) = submit(&["--cwd", ".", "--", "./missing.sh"]).await;
    assert!(stderr.contains("cannot execute") && !stderr.contains(hint), "{stderr}");
}

#[tokio::test]
async fn a_command_gets_what_it_was_promised_and_no_more() {
    let cluster = alone(|config| config.set("exec.users", "[\"nobody\"]")).await;
    let stdin = file(&cluster, "stdin", "two\nlines\n");
    let given = ["--stdin", &stdin, "--env", "COLOUR=blue", "--cwd", "/tmp", "--umask", "027"];
    let text = output(&cluster, &given, "cat; echo $COLOUR; pwd; umask").await;
    assert_eq!(text.trim_end().lines().collect::<Vec<_>>(), ["two", "lines", "blue", "/tmp", "0027"]);
    assert_eq!(output(&cluster, &[], "cat; echo end").await, "end\n", "without one it has an end at once");

    let limits = ["--memory", "512M", "--open-files", "77", "--cpu-seconds", "9", "--file-size", "1M"];
    let text =
        output(&cluster, &limits, "ulimit -v; ulimit -n; ulimit -t; ulimit -f; ulimit -n 78 || echo held")
            .await;
    let said: Vec<_> = text.lines().filter(|line| !line.contains("ulimit")).collect();
    assert_eq!(said[..4], ["524288", "77", "9", "2048"], "{text}");
    if !geteuid().is_root() {
        assert_eq!(said[4..], ["held"], "{text}");
    }
    let greedy = ["--memory", "200M", "--", "sh", "-c", "x=$(head -c 400000000 /dev/zero | tr '\\0' x)"];
    let id = cluster.submit(&greedy).await;
    cluster.reaches(&id, &["failed"]).await;
    let spins = cluster.submit(&["--cpu-seconds", "1", "--", "sh", "-c", "while :; do :; done"]).await;
    let ended = cluster.reaches(&spins, &["failed"]).await;
    assert_eq!(ended["attempts"][0]["end"]["signaled"]["signal"], 24, "SIGXCPU: {ended:#}");
    let missing = cluster.submit(&["--open-files", "77", "--", "/no/such/program"]).await;
    let ended = cluster.reaches(&missing, &["failed"]).await;
    let message = ended["attempts"][0]["end"]["failed"]["message"].as_str().unwrap();
    assert!(message.contains("cannot execute \"/no/such/program\""), "{ended:#}");

    let as_nobody = ["--user", "nobody", "--open-files", "99"];
    if geteuid().is_root() {
        let text = output(&cluster, &as_nobody, "id -un; id -G | wc -w; touch mine && ls; ulimit -n").await;
        assert_eq!(text.lines().map(str::trim).collect::<Vec<_>>(), ["nobody", "1", "mine", "99"]);
        // Root may raise its limits, so the check above that they are binding needs another user.
        let text = output(&cluster, &as_nobody, "ulimit -n 100 2>/dev/null || echo held").await;
        assert_eq!(text.trim(), "held");
    } else {
        harness::skip("the cases with another user require root");
    }
    let refused = cluster.submit(&["--user", "daemon", "--", "true"]).await;
    let ended = cluster.reaches(&refused, &["failed"]).await;
    let note = ended["note"].as_str().unwrap();
    assert!(note.contains("the user is not listed in exec.users"), "{note}");

    let large = file(&cluster, "large", &"x".repeat(proto::PAYLOAD_BYTES_MAX + 1));
    cluster
        .cli(&["task", "submit", "--stdin", &large, "--", "cat"])
        .await
        .refused(2, &["262144 bytes", "shared storage"]);
    let no = cluster.cli(&["task", "submit", "--stdin", "/no/such", "--", "cat"]).await;
    no.refused(2, &["--stdin /no/such", "No such file"]);
    let kind = ["task", "submit", "--kind", "noop", "--memory", "1G"];
    cluster.cli(&kind).await.refused(2, &["applies only to kind exec"]);
}

/// A process tree that evades cleanup: new sessions, no environment, SIGTERM ignored, and orphaned processes.
#[tokio::test]
async fn cancelled_means_gone_however_a_task_hides() {
    // Without privileges, `auto` behaves like `never`.
    for (n, mode) in ["auto", "never"].into_iter().enumerate() {
        let cluster = alone(|config| config.set("exec.pid_namespace", &format!("{mode:?}"))).await;
        let mark = format!("86400.{}{n}", std::process::id());
        let hide = format!("trap '' TERM HUP; sleep {mark}1 & exec sleep {mark}2");
        let script = format!(
            "(setsid env -i sh -c '(setsid sh -c \"{hide}\" &) ; exit' &); trap '' TERM; sleep {mark}3 & wait; sleep {mark}4"
        );
        let id = cluster.submit(&["--", "sh", "-c", &script]).await;
        until("the whole tree runs", SOON, async || {
            let runs = |n: u8| {
                let line = format!("sleep {mark}{n}");
                processes_with(&mark).iter().any(|(_, found)| found.trim() == line)
            };
            [1, 2, 3].into_iter().all(runs).then_some(())
        })
        .await;
        assert_eq!(cluster.cli(&["task", "cancel", &id]).await.code, 0);
        cluster.reaches(&id, &["cancelled"]).await;
        let left = processes_with(&mark);
        assert!(left.is_empty(), "{mode}: cancelled, but there is {left:?}");
    }
}

/// A process outside of any task that writes a file when it receives SIGHUP.
struct Service(std::process::Child);

impl Service {
    fn start(said: &Path) -> Self {
        let script = format!("trap 'echo reopened > {}' HUP; while :; do sleep 0.05; done", said.display());
        Self(std::process::Command::new("sh").args(["-c", &script]).spawn().unwrap())
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Like logrotate, a task sends `kill -HUP` to a process of the machine by its PID.
#[tokio::test]
async fn a_task_sees_its_own_processes_and_those_of_the_machine_where_that_is_allowed() {
    if !geteuid().is_root() {
        return harness::skip("PID namespaces need root");
    }
    let cluster = alone(|config| config.set("exec.machine_processes", "true")).await;
    let said = cluster.dir.path().join("said");
    let service = Service::start(&said);
    let rotate = format!("ls -d /proc/[0-9]* | wc -l; kill -HUP {}", service.0.id());
    let submit = ["task", "submit", "--wait"];
    let apart = cluster.cli(&[&submit[..], &["--", "sh", "-c", &rotate]].concat()).await;
    let text = apart.stdout.clone() + &apart.stderr;
    assert!(apart.code == 1 && text.contains("No such process"), "{apart:?}");
    let number = |text: &str| text.lines().find_map(|line| line.trim().parse::<usize>().ok());
    let count = number(&apart.stdout).unwrap();
    assert!((1..10).contains(&count), "it sees processes that are not its own: {apart:?}");
    assert!(!said.exists());

    let seen = output(&cluster, &["--pid-namespace", "never"], &rotate).await;
    assert!(number(&seen).unwrap() > count, "{seen}");
    until("the machine's process has heard it", SOON, async || said.exists().then_some(())).await;

    let strict = alone(|_| ()).await;
    let id = strict.submit(&["--pid-namespace", "never", "--", "true"]).await;
    let ended = strict.reaches(&id, &["failed", "succeeded"]).await;
    let note = ended["note"].as_str().unwrap_or_default();
    assert!(note.contains("--pid-namespace never (n1: exec.machine_processes is off)"), "{ended:#}");
}

/// `sudo` starts such processes. An unprivileged daemon cannot kill them, and here it has no control group that could.
#[tokio::test]
async fn processes_of_another_user_are_named_and_do_not_count_as_gone() {
    if !geteuid().is_root() {
        return harness::skip("it takes root to start a daemon as somebody else");
    }
    let mut cluster = Cluster::embedded(|_| ());
    let place = |name: &str| cluster.dir.path().join(name);
    let mode = |path: &Path, mode| std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    let (taskd, as_root) = (place("taskd"), place("as-root"));
    std::fs::copy(&cluster.nodes[0].program, &taskd).unwrap();
    std::fs::copy("/usr/bin/setpriv", &as_root).unwrap();
    mode(&as_root, 0o4755);
    mode(cluster.dir.path(), 0o755);
    let nobody = nix::unistd::User::from_name("nobody").unwrap().unwrap();
    let (user, group) = (nobody.uid.to_string(), nobody.gid.to_string());
    let node = &mut cluster.nodes[0];
    std::fs::create_dir_all(&node.data_dir).unwrap();
    std::os::unix::fs::chown(&node.data_dir, Some(nobody.uid.as_raw()), Some(nobody.gid.as_raw())).unwrap();
    let config = node.config_path().to_str().unwrap().to_owned();
    let taskd = taskd.to_str().unwrap();
    node.program = "/usr/bin/setpriv".into();
    node.typed(&["--reuid", &user, "--regid", &group, "--clear-groups", taskd, "serve", "--config", &config]);
    node.spawn();
    cluster.healthy(1).await;

    let mark = format!("86400.{}7", std::process::id());
    let sudo = format!("{} --reuid 0 --regid 0 --clear-groups sleep {mark}; true", as_root.display());
    let id = cluster.submit(&["--", "sh", "-c", &sudo]).await;
    let sleep = format!("sleep {mark}");
    let find =
        || processes_with(&mark).into_iter().find(|(_, line)| line.trim() == sleep).map(|(pid, _)| pid);
    let pid = until("it runs", SOON, async || find()).await;
    assert_eq!(cluster.cli(&["task", "cancel", &id]).await.code, 0);
    let named = format!("process {pid} (sleep, user root)");
    let why = until("it is named", SOON, async || {
        let why = cluster.cli(&["task", "why", &id]).await.stdout;
        why.contains(&named).then_some(why)
    })
    .await;
    assert!(why.starts_with("cancelling: ") && why.contains("kill -9"), "{why}");
    assert_eq!(find(), Some(pid), "it runs on");
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL).unwrap();
    cluster.reaches(&id, &["cancelled"]).await;
}

/// `cargo xtask check --all` tests these limits in a unit that delegates the required controllers.
#[tokio::test]
async fn limits_of_a_whole_task_are_refused_with_the_reason_where_they_cannot_be_kept() {
    let cluster = alone(|_| ()).await;
    let id = cluster.submit(&["--task-memory-max", "64M", "--", "true"]).await;
    let ended = cluster.reaches(&id, &["failed", "succeeded"]).await;
    let note = ended["note"].as_str().unwrap_or_default();
    assert!(note.starts_with("no node supports --task-memory-max (n1: "), "{ended:#}");
}

#[tokio::test]
async fn output_is_bounded_and_what_is_missing_is_said() {
    let cluster = alone(|config| {
        config.set_quoted("archive.url", "");
        config.set("tasks.output_bytes_max", "4096");
        config.set("tasks.output_retention_count", "2");
        config.set("tasks.heartbeat", "\"200ms\"");
    })
    .await;
    let much = cluster.submit(&["--", "sh", "-c", "seq 10000; echo the end"]).await;
    cluster.reaches(&much, &["succeeded"]).await;
    let ran = cluster.cli(&["task", "logs", &much]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    assert!(ran.stdout.starts_with("1\n2\n") && ran.stdout.ends_with("the end\n"), "{ran:?}");
    assert!(ran.stdout.len() <= 4096 && ran.stderr.contains("of older output was discarded"), "{ran:?}");
    for _ in 0..2 {
        output(&cluster, &[], "echo more").await;
    }
    let removed = until("the oldest is removed", SOON, async || {
        let ran = cluster.cli(&["task", "logs", &much]).await;
        (ran.code != 0).then_some(ran)
    })
    .await;
    removed.refused(4, &["node n1", "bytes of output were removed", "tasks.output_retention_age"]);
}

#[tokio::test]
async fn the_archives_credentials_are_withheld_if_configured() {
    let storage = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for (withholds, expected) in [(true, "own,,,x\n"), (false, "own,x,x,x\n")] {
        let mut cluster = Cluster::embedded(|config| {
            config.set_quoted("archive.url", "s3://bucket");
            config.set_quoted("archive.endpoint", format!("http://{}", storage.local_addr().unwrap()));
            if withholds {
                config.set("exec.withhold_archive_credentials", "true");
            }
        });
        let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION"];
        cluster.nodes[0].environment.extend(names.map(|name| (name.to_owned(), "x".to_owned())));
        cluster.nodes[0].spawn();
        until("the node leads", SOON, async || {
            (cluster.cli(&["task", "list"]).await.code == 0).then_some(())
        })
        .await;
        let script = format!("echo ${}", names.join(",$"));
        assert_eq!(output(&cluster, &["--env", "AWS_ACCESS_KEY_ID=own"], &script).await, expected);
    }
}
