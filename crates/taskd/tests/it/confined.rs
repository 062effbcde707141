//! Task isolation: the users that tasks run as, what they see of the daemon, and what other users see of them.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{Cluster, NodeConfig, SOON, lines};
use harness::until;
use nix::unistd::{User, geteuid};

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Prepares a node without starting it, in a directory that every user can traverse.
fn prepared(change: impl Fn(&mut NodeConfig)) -> Cluster {
    let cluster = Cluster::embedded(change);
    set_mode(cluster.dir.path(), 0o711);
    cluster
}

/// A healthy cluster of one node.
async fn alone(change: impl Fn(&mut NodeConfig)) -> Cluster {
    prepared(change).started().await
}

/// Runs a shell script as a task, and returns its output.
async fn output(cluster: &Cluster, options: &[&str], script: &str) -> String {
    let ran =
        cluster.cli(&[&["task", "submit", "--wait"], options, &["--", "sh", "-c", script]].concat()).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.stdout
}

/// Makes the node run as an unprivileged user, with a copy of the binary that this user can read.
fn demote(cluster: &mut Cluster, name: &str) {
    let user = User::from_name(name).unwrap().unwrap();
    let taskd = cluster.dir.path().join("taskd");
    fs::copy(&cluster.nodes[0].program, &taskd).unwrap();
    let node = &mut cluster.nodes[0];
    fs::create_dir_all(&node.data_dir).unwrap();
    std::os::unix::fs::chown(&node.data_dir, Some(user.uid.as_raw()), Some(user.gid.as_raw())).unwrap();
    let (uid, gid) = (user.uid.to_string(), user.gid.to_string());
    let config = node.config_path().to_str().unwrap().to_owned();
    node.program = "/usr/bin/setpriv".into();
    let taskd = taskd.to_str().unwrap();
    node.typed(&["--reuid", &uid, "--regid", &gid, "--clear-groups", taskd, "serve", "--config", &config]);
}

const WHO: &str = "echo $(id -un) $(id -G | wc -w) $USER $LOGNAME $HOME $SHELL";

fn shown(name: &str) -> String {
    let user = User::from_name(name).unwrap().unwrap();
    format!("{name} 1 {name} {name} {} {}\n", user.dir.display(), user.shell.display())
}

#[tokio::test]
async fn commands_that_name_nobody_run_as_the_configured_user() {
    if !geteuid().is_root() {
        return harness::skip("it takes root to run tasks as somebody else");
    }
    let cluster = alone(|config| {
        config.set("exec.user", "\"nobody\"");
        config.set("exec.users", "[\"daemon\"]");
    })
    .await;
    assert_eq!(output(&cluster, &[], WHO).await, shown("nobody"));
    assert_eq!(output(&cluster, &["--user", "nobody"], WHO).await, shown("nobody"));
    assert_eq!(output(&cluster, &["--user", "daemon"], WHO).await, shown("daemon"));
    let root = cluster.submit(&["--user", "root", "--", "true"]).await;
    let ended = cluster.reaches(&root, &["failed", "succeeded"]).await;
    assert!(ended["note"].as_str().unwrap().contains("the user is not listed in exec.users"), "{ended:#}");

    let write = r#"echo x > "$PWD/file"; cat "$PWD/file""#;
    for options in [&[][..], &["--user", "daemon"]] {
        assert_eq!(output(&cluster, options, write).await, "x\n", "where it runs, it can write");
    }

    let input = cluster.dir.path().join("input");
    fs::write(&input, "in\n").unwrap();
    let reopen =
        r#"cat /dev/stdin > /dev/stdout; echo '{"percent": 7}' > /dev/fd/$TASKD_PROGRESS_FD; echo ok"#;
    let input = ["--stdin", input.to_str().unwrap()];
    assert_eq!(output(&cluster, &input, reopen).await, "in\nok\n", "it can open them by name");

    // Hooks and scheduled tasks without a user also run as the default user.
    let record = cluster.dir.path().join("record");
    fs::write(&record, "").unwrap();
    set_mode(&record, 0o666);
    let tell = |what: &str| format!("echo {what} $(id -un) >> {}", record.display());
    cluster.submit(&["--on-failure", &tell("hook"), "--", "false"]).await;
    let script = tell("tick");
    let scheduled =
        cluster.cli(&["schedule", "add", "it", "--cron", "0 0 1 1 *", "--", "sh", "-c", &script]).await;
    assert_eq!(scheduled.code, 0, "{scheduled:?}");
    assert_eq!(cluster.cli(&["schedule", "trigger", "it"]).await.code, 0);
    until("both have run", SOON, async || (lines(&record).len() == 2).then_some(())).await;
    let mut said = lines(&record);
    said.sort_unstable();
    assert_eq!(said, ["hook nobody", "tick nobody"]);
}

#[tokio::test]
async fn a_node_that_cannot_run_commands_as_its_user_takes_none_and_says_so() {
    if !geteuid().is_root() {
        return harness::skip("it takes root to start a daemon as somebody else");
    }
    let unfit = async |cluster: &mut Cluster, why: &str| {
        cluster.nodes[0].spawn();
        let status = until("it says why", SOON, async || {
            let status = cluster.nodes[0].status().await?;
            status["summary"].as_str()?.contains(why).then_some(status)
        })
        .await;
        let remedy = status["remedy"].as_str().unwrap_or_default();
        assert!(remedy.contains("exec.user"), "{status:#}");
    };
    let mut unknown = prepared(|config| config.set("exec.user", "\"no-such-user\""));
    unfit(&mut unknown, "user \"no-such-user\" (exec.user): no such user").await;
    let mut ordinary = prepared(|config| config.set("exec.user", "\"daemon\""));
    demote(&mut ordinary, "nobody");
    unfit(&mut ordinary, "user \"daemon\" (exec.user): taskd is not running as root").await;

    let mut same = prepared(|config| config.set("exec.user", "\"nobody\""));
    demote(&mut same, "nobody");
    let same = same.started().await;
    let script = r#"id -un; echo x > "$PWD/file"; cat "$PWD/file""#;
    assert_eq!(output(&same, &[], script).await, "nobody\nx\n");
}

#[tokio::test]
async fn what_a_task_sets_has_no_effect_before_its_user_has_changed() {
    if !geteuid().is_root() {
        return harness::skip("it takes root to run tasks as somebody else");
    }
    let cluster = alone(|config| {
        config.set("exec.user", "\"nobody\"");
        config.set("exec.users", "[\"mail\"]");
        config.set("exec.machine_processes", "true");
    })
    .await;
    let nobody = User::from_name("nobody").unwrap().unwrap().uid.as_raw();
    for namespace in ["auto", "never"] {
        // With these variables, the dynamic loader writes a file for each executable that it loads.
        let traces = cluster.dir.path().join(namespace);
        fs::create_dir(&traces).unwrap();
        set_mode(&traces, 0o777);
        let place = format!("LD_DEBUG_OUTPUT={}/trace", traces.display());
        let options = ["--pid-namespace", namespace, "--env", "LD_DEBUG=libs", "--env", &place];
        assert_eq!(output(&cluster, &options, "id -un").await, "nobody\n");
        let owners: Vec<_> =
            fs::read_dir(&traces).unwrap().map(|trace| trace.unwrap().metadata().unwrap().uid()).collect();
        assert_eq!(owners, [nobody, nobody], "{namespace}: sh and id");
    }

    let closed = cluster.dir.path().join("closed");
    fs::create_dir_all(closed.join("open")).unwrap();
    set_mode(&closed, 0o700);
    let open = closed.join("open");
    let id = cluster.submit(&["--cwd", open.to_str().unwrap(), "--", "true"]).await;
    let ended = cluster.reaches(&id, &["failed", "succeeded"]).await;

    // An operator who specifies the user is also responsible for the directory, as in the first release.
    let named = ["--user", "mail", "--cwd", open.to_str().unwrap()];
    fs::write(open.join("file"), "here\n").unwrap();
    assert_eq!(output(&cluster, &named, "cat file").await, "here\n");
    let says = format!("cannot change to working directory {}: Permission denied", open.display());
    assert!(ended.to_string().contains(&says), "{ended:#}");
    set_mode(&closed, 0o711);
    assert_eq!(
        output(&cluster, &["--cwd", open.to_str().unwrap()], "pwd").await,
        format!("{}\n", open.display())
    );
    // A task can use its own working directory even if it cannot traverse the path to it.
    set_mode(cluster.dir.path(), 0o700);
    assert_eq!(output(&cluster, &[], "echo x > file; cat file").await, "x\n");
}

#[tokio::test]
async fn tasks_of_one_user_do_not_find_each_others_files() {
    if !geteuid().is_root() {
        return harness::skip("it takes root to run tasks as somebody else");
    }
    let cluster = alone(|config| config.set("exec.user", "\"nobody\"")).await;
    let [input, end] = ["input", "end"].map(|name| cluster.dir.path().join(name));
    fs::write(&input, "private\n").unwrap();
    // The task can open its own files by path, and those paths show where other tasks would have to search.
    let script = format!(
        r#"ls -A | wc -l; cat "$(readlink -f /dev/stdin)" > "$PWD/result"; cat result; cd "$PWD" && echo $PWD
        until [ -e {} ]; do sleep 0.05; done"#,
        end.display()
    );
    let id = cluster.submit(&["--stdin", input.to_str().unwrap(), "--", "sh", "-c", &script]).await;
    let said = until("it has written", SOON, async || {
        let said = cluster.cli(&["task", "logs", &id]).await.stdout;
        (said.lines().count() == 3).then_some(said)
    })
    .await;
    let attempt = cluster.nodes[0].data_dir.join(format!("runner/attempts/{id}.1"));
    let [empty, read, own] = said.lines().collect::<Vec<_>>()[..] else { panic!("{said}") };
    assert_eq!((empty, read), ("0", "private"));
    assert_eq!(Path::new(own).parent(), Some(attempt.join("work").as_path()));
    assert_eq!(fs::read(Path::new(own).join("result")).unwrap(), b"private\n");

    let look = format!(
        "cd {} || exit; ls . work; cat stdin work/stdin work/result work/*; find . -type f; true",
        attempt.display()
    );
    assert_eq!(output(&cluster, &[], &format!("({look}) 2>/dev/null")).await, "");

    fs::write(&end, "").unwrap();
    cluster.reaches(&id, &["succeeded"]).await;
    let gone = async || (!attempt.join("work").exists()).then_some(());
    until("its files are removed", SOON, gone).await;
}

/// Returns all paths below a directory, as root sees them.
fn below(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut left = vec![dir.to_owned()];
    while let Some(dir) = left.pop() {
        // A running node removes files concurrently.
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                left.push(entry.path());
            }
            found.push(entry.path());
        }
    }
    found
}

/// Returns the paths that the user `nobody` can read, write or list by name.
fn open_to_nobody(paths: &[PathBuf], dir: &Path) -> Vec<String> {
    let names: Vec<_> = paths.iter().map(|path| path.to_str().unwrap()).collect();
    let list = dir.join("paths");
    fs::write(&list, names.join("\n") + "\n").unwrap();
    set_mode(&list, 0o644);
    let script =
        r#"while read -r path; do if [ -r "$path" ] || [ -w "$path" ]; then echo "$path"; fi; done < "$0""#;
    let nobody = User::from_name("nobody").unwrap().unwrap();
    let (uid, gid) = (nobody.uid.to_string(), nobody.gid.to_string());
    let mut command = Command::new("setpriv");
    command.args(["--reuid", &uid, "--regid", &gid, "--clear-groups", "sh", "-c", script]).arg(&list);
    let ran = command.output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
    String::from_utf8(ran.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn other_users_read_nothing_of_the_data_directory() {
    if !geteuid().is_root() {
        return harness::skip("it takes root to look as somebody else");
    }
    let mut cluster = alone(|config| config.set("exec.users", "[\"daemon\"]")).await;
    let data = cluster.nodes[0].data_dir.clone();
    let stdin = cluster.dir.path().join("stdin");
    fs::write(&stdin, "secret").unwrap();
    let stdin = stdin.to_str().unwrap();
    let end = cluster.dir.path().join("end");
    for round in ["as it is now", "as earlier releases left it"] {
        let _ = fs::remove_file(&end);
        let script = format!("cat > mine; until [ -e {} ]; do sleep 0.05; done", end.display());
        let mut running = Vec::new();
        for options in [&["--user", "daemon"][..], &[]] {
            output(&cluster, options, "echo out; touch file").await;
            let options = [&["--stdin", stdin], options, &["--", "sh", "-c", &script]].concat();
            running.push(cluster.submit(&options).await);
        }
        for id in &running {
            cluster.reaches(id, &["running"]).await;
        }
        let paths = until("both have written", SOON, async || {
            let paths = below(&data);
            (paths.iter().filter(|path| path.ends_with("mine")).count() == 2).then_some(paths)
        })
        .await;
        for name in ["identity.json", "owner.json", "start.json", "shim.json", "ctl", "stdin", "keeper"] {
            assert!(paths.iter().any(|path| path.ends_with(name)), "{round}: there is no {name}: {paths:#?}");
        }
        assert_eq!(open_to_nobody(&paths, cluster.dir.path()), Vec::<String>::new(), "{round}");
        let listed = open_to_nobody(&[data.join("runner"), data.join("runner/attempts")], cluster.dir.path());
        assert_eq!(listed, Vec::<String>::new(), "{round}");
        fs::write(&end, "").unwrap();
        for id in &running {
            cluster.reaches(id, &["succeeded"]).await;
        }

        cluster.nodes[0].stop().await;
        for path in below(&data) {
            let is_dir = path.is_dir();
            set_mode(&path, if is_dir { 0o700 } else { 0o644 });
        }
        cluster = cluster.started().await;
    }
}

#[tokio::test]
async fn tasks_see_no_variable_and_no_descriptor_of_the_daemon() {
    let mut cluster = prepared(|_| ());
    let own = cluster.dir.path().join("own");
    fs::write(&own, "of the daemon").unwrap();
    let withheld = [
        ("WATCHDOG_USEC", "90000000"),
        ("LISTEN_FDNAMES", "x"),
        ("CREDENTIALS_DIRECTORY", "/run/credentials/taskd"),
        ("JOURNAL_STREAM", "8:1"),
        ("TASKD_LOG__LEVEL", "info"),
        ("TASKD_FAILPOINTS", ""),
        ("TASKD_ADDR", "127.0.0.1:1"),
    ];
    let passed = [("COLOUR", "blue"), ("LISTEN_PORT", "80"), ("WATCHDOG_URL", "http://localhost")];
    let node = &mut cluster.nodes[0];
    let given = withheld.iter().chain(&passed);
    node.environment.extend(given.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    node.environment.insert("NOTIFY_SOCKET".to_owned(), format!("{}.sock", own.display()));
    // Leak a file descriptor to the daemon, as a service manager or a shell might.
    let script = format!("exec 7< {}; exec \"$@\"", own.display());
    let (taskd, config) = (node.program.clone(), node.config_path().to_owned());
    node.program = "/bin/sh".into();
    let [taskd, config] = [&taskd, &config].map(|path| path.to_str().unwrap());
    node.typed(&["-c", &script, "sh", taskd, "serve", "--config", config]);
    let cluster = cluster.started().await;
    assert!(fs::read_link(format!("/proc/{}/fd/7", cluster.nodes[0].pid())).is_ok_and(|file| file == own));

    for options in [&[][..], &["--umask", "027"]] {
        let environment = output(&cluster, options, "env").await;
        let names: Vec<_> = environment.lines().filter_map(|line| Some(line.split_once('=')?.0)).collect();
        for (name, _) in withheld.iter().chain(&[("NOTIFY_SOCKET", "")]) {
            assert!(!names.contains(name), "{name}: {environment}");
        }
        let promised = ["TASKD_TASK_ID", "TASKD_ATTEMPT", "TASKD_NODE", "TASKD_TOKEN", "TASKD_ATTEMPT_DIR"];
        for name in promised.iter().chain(&["TASKD_PROGRESS_FD", "PATH"]) {
            assert!(names.contains(name), "{name}: {environment}");
        }
        for (name, value) in passed {
            assert!(
                environment.lines().any(|line| line == format!("{name}={value}")),
                "{name}: {environment}"
            );
        }
        let list = [&["task", "submit", "--wait"], options, &["--", "ls", "-l", "/proc/self/fd"]].concat();
        let ran = cluster.cli(&list).await;
        let mut open: Vec<_> =
            ran.stdout.lines().filter_map(|line| Some(line.split_once(" -> ")?.1.to_owned())).collect();
        // Ignore the directory that the command itself has opened.
        open.retain(|file| !file.starts_with("/proc/"));
        open.sort_unstable();
        let [input, pipes @ ..] = open.as_slice() else { panic!("{ran:?}") };
        assert_eq!((input.as_str(), pipes.len()), ("/dev/null", 3), "output, errors, reports: {ran:?}");
        assert!(pipes.iter().all(|file| file.starts_with("pipe:")), "{ran:?}");
    }
}

/// The secret's value, which must appear only in the command's environment.
const VALUE: &str = "correct-horse-battery";

#[tokio::test]
async fn a_secret_reaches_its_command_and_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let secrets = dir.path().join("secrets");
    fs::create_dir(&secrets).unwrap();
    set_mode(&secrets, 0o755);
    let place = format!("{:?}", secrets.display().to_string());
    let cluster = alone(|config| {
        config.set("exec.secrets", &place);
        config.set("log.level", "\"debug\"");
        config.set("exec.users", "[\"nobody\"]");
    })
    .await;
    let secret = ["--secret", "DB_PASSWORD=vault-db"];
    let missing = cluster.submit(&[&secret[..], &["--", "true"]].concat()).await;
    let ended = cluster.reaches(&missing, &["failed", "succeeded"]).await;
    let note = ended["note"].as_str().unwrap();
    for says in [
        "secret or env_file \"vault-db\" (n1: ",
        secrets.to_str().unwrap(),
        "file not found in",
        "add it to that directory",
    ] {
        assert!(note.contains(says), "{note}");
    }

    // The secret can be used as soon as its file exists.
    fs::write(secrets.join(".new"), format!("{VALUE}\n")).unwrap();
    set_mode(&secrets.join(".new"), 0o600);
    fs::rename(secrets.join(".new"), secrets.join("vault-db")).unwrap();
    let users: &[&[&str]] = if geteuid().is_root() {
        &[&[], &["--user", "nobody"]]
    } else {
        harness::skip("the cases with another user require root");
        &[&[]]
    };
    for options in users {
        let check =
            r#"[ "$DB_PASSWORD" = correct-horse"-battery" ] && echo "it has ${#DB_PASSWORD} characters""#;
        assert_eq!(output(&cluster, &[&secret[..], options].concat(), check).await, "it has 21 characters\n");
    }

    fs::write(secrets.join("shared"), "known").unwrap();
    set_mode(&secrets.join("shared"), 0o644);
    assert_eq!(output(&cluster, &["--secret", "P=shared"], "echo $P").await, "known\n");
    let warning = "are world-readable";
    cluster.nodes[0].logged(warning, 1, SOON).await;

    let kept = cluster.dir.path().join("kept");
    fs::write(&kept, "").unwrap();
    let record = |what: &str| format!("echo {what} ${{#DB_PASSWORD}} >> {}", kept.display());
    let batch = cluster.dir.path().join("batch");
    let task =
        serde_json::json!({"command": ["sh", "-c", record("batch")], "secrets": {"DB_PASSWORD": "vault-db"}});
    fs::write(&batch, task.to_string()).unwrap();
    let ran = cluster.cli(&["task", "submit", "--batch", batch.to_str().unwrap()]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    let script = record("tick");
    let add = [&["schedule", "add", "it", "--cron", "0 0 1 1 *"][..], &secret, &["--", "sh", "-c", &script]];
    let added = cluster.cli(&add.concat()).await;
    assert_eq!(added.code, 0, "{added:?}");
    assert_eq!(cluster.cli(&["schedule", "trigger", "it"]).await.code, 0);
    until("both have run", SOON, async || (lines(&kept).len() == 2).then_some(())).await;
    let mut said = lines(&kept);
    said.sort_unstable();
    assert_eq!(said, ["batch 21", "tick 21"]);
    let shown = cluster.cli(&["schedule", "show", "it"]).await;
    assert!(shown.stdout.contains("DB_PASSWORD=vault-db"), "{shown:?}");

    let warnings = cluster.nodes[0]
        .log()
        .lines()
        .filter(|line| line.contains("shared; restrict them with chmod 600"))
        .count();
    assert_eq!(warnings, 1, "once");

    // Check both while a command has the secret and afterwards.
    let end = cluster.dir.path().join("end");
    let script = format!("until [ -e {} ]; do sleep 0.05; done; exit 3", end.display());
    let id = cluster.submit(&[&secret[..], &["--", "sh", "-c", &script]].concat()).await;
    cluster.reaches(&id, &["running"]).await;
    for state in ["running", "failed"] {
        let holds = |path: &PathBuf| fs::read(path).is_ok_and(|text| contains(&text, VALUE.as_bytes()));
        let found: Vec<_> = below(cluster.dir.path()).into_iter().filter(holds).collect();
        assert_eq!(found, Vec::<PathBuf>::new(), "{state}: the data, the log and the output");
        for asked in [
            &["task", "show", &id, "-o", "json"][..],
            &["task", "show", &id, "--timeline"],
            &["task", "list", "-o", "json"],
            &["task", "why", &id],
        ] {
            let ran = cluster.cli(asked).await;
            assert!(ran.code == 0 && !ran.stdout.contains(VALUE), "{ran:?}");
        }
        let commands = crate::support::processes_with(VALUE);
        assert!(commands.is_empty(), "{commands:?}");
        fs::write(&end, "").unwrap();
        cluster.reaches(&id, &["failed"]).await;
    }
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

#[tokio::test]
async fn a_secret_that_cannot_be_used_is_named_with_what_to_do() {
    let cluster = alone(|_| ()).await;
    let id = cluster.submit(&["--secret", "P=vault-db", "--", "true"]).await;
    let ended = cluster.reaches(&id, &["failed", "succeeded"]).await;
    let note = ended["note"].as_str().unwrap();
    assert!(note.contains("(n1: exec.secrets is not set: set it to a directory"), "{note}");
    for (given, says) in
        [("P=../shadow", "must not start with a dot"), ("P=/etc/shadow", "slash"), ("P", "NAME=FILE")]
    {
        cluster.cli(&["task", "submit", "--secret", given, "--", "true"]).await.refused(2, &[says]);
    }
    let twice = ["task", "submit", "--secret", "P=f", "--env", "P=x", "--", "true"];
    cluster.cli(&twice).await.refused(2, &["P is set to both a value and a secret"]);
    let kind = ["task", "submit", "--kind", "noop", "--secret", "P=f"];
    cluster.cli(&kind).await.refused(2, &["applies only to kind exec"]);
}
