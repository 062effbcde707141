//! A long script that was written for a release must get the same results from any combination of command line and cluster.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::answers::{self, Answer, Fields, Kind, Seen, Types};
use super::release::Release;
use super::stored;
use crate::failsafe::reports;
use crate::support::node::TASKD;

/// Several times the duration of a session on a busy machine, but below the test runner's own limit.
const SESSION_MAX: Duration = Duration::from_secs(200);

/// Shell definitions that are available to every command.
const PRELUDE: &str = r#"
eventually() { for _ in $(seq 600); do "$@" && return; sleep 0.1; done; return 1; }
"#;

/// Runs the release's session with the command line `program` on a cluster of `daemon`s.
pub(crate) async fn play(release: &Release, program: &Path, daemon: &Path) -> Vec<Answer> {
    let cluster = stored::restore(release, daemon, 2).await;
    if release.is_fourth_or_later(daemon) {
        // The script expects a running cluster, but a restored one first waits for the old nodes to release their virtual IPs.
        reports(&cluster, json!({ "roster": ["n1", "n2"], "pending": [] })).await;
    }
    let dir = cluster.dir.path().join("session");
    fs::create_dir_all(dir.join("bin")).unwrap();
    std::os::unix::fs::symlink(program, dir.join("bin/taskd")).unwrap();
    release.every_key(&dir);
    for file in ["session.sh", "batch.jsonl", "services.toml", "taskd.toml", "vips.toml"] {
        fs::copy(release.path(file), dir.join(file)).unwrap();
    }
    let session = release.read("session.sh");
    let commands: Vec<_> =
        session.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let mut script = PRELUDE.to_owned();
    for (n, command) in commands.iter().enumerate() {
        script += &format!("{{ {command}\n}} </dev/null >{n}.out 2>{n}.err; echo $? >{n}.code\n");
    }
    fs::write(dir.join("script"), script).unwrap();
    let mut shell = tokio::process::Command::new("sh");
    shell.arg("script").current_dir(&dir).process_group(0).env_clear().stdin(Stdio::null());
    shell.env("PATH", format!("{}/bin:/usr/local/bin:/usr/bin:/bin", dir.display()));
    shell.env("HOME", &dir).env("TASKD_ADDR", cluster.addresses());
    shell.env("coordination", stored::coordination(&cluster));
    shell.env("n2", cluster.node("n2").pid().to_string());
    let mut shell = shell.spawn().unwrap();
    let group = Pid::from_raw(i32::try_from(shell.id().unwrap()).unwrap());
    let ended = tokio::time::timeout(SESSION_MAX, shell.wait()).await;
    if ended.is_err() {
        killpg(group, Signal::SIGKILL).unwrap();
    }
    let read = |n: usize, what: &str| fs::read_to_string(dir.join(format!("{n}.{what}")));
    let answer = |(n, command): (usize, &&str)| {
        let code =
            read(n, "code").unwrap_or_else(|_| panic!("the session of {release:?} hangs at `{command}`"));
        Answer {
            command: (*command).to_owned(),
            code: code.trim().parse().unwrap(),
            fields: fields(command, &read(n, "out").unwrap()),
            stdout: read(n, "out").unwrap(),
            stderr: read(n, "err").unwrap(),
        }
    };
    commands.iter().enumerate().map(answer).collect()
}

/// Returns the fields of a command's output, if that is JSON or a configuration.
fn fields(command: &str, stdout: &str) -> Fields {
    let mut fields = Fields::new();
    if command.ends_with("--print-config") {
        let config: Value = toml::from_str(stdout).unwrap();
        answers::collect(&config, "", &mut fields);
    } else if command.ends_with("-o json") || command.contains("db dump") {
        for value in serde_json::Deserializer::from_str(stdout).into_iter::<Value>() {
            let value = value.unwrap_or_else(|error| panic!("`{command}` prints no JSON: {error}: {stdout}"));
            answers::collect(&value, "", &mut fields);
        }
    }
    fields
}

/// Returns the recorded results, with the variations in timing that no recording happened to include.
fn expected(release: &Release) -> Vec<Answer> {
    let mut recorded = answers::parse(&release.read("answers.txt"));
    for Answer { command, fields, .. } in &mut recorded {
        for (_, kinds) in fields.iter_mut().filter(|(path, _)| is_optional_integer(command, path)) {
            kinds.extend([(Kind::Integer, Seen::Sometimes), (Kind::Null, Seen::Sometimes)]);
        }
    }
    recorded
}

fn is_optional_integer(command: &str, path: &str) -> bool {
    // A minute may contain no task that a statistic covers.
    if let Some((_, field)) = path.split_once(".points[].") {
        return field != "at_ms" && (field.ends_with("_ms") || field == "peak_memory_bytes");
    }
    // This command reads the task in a second request, by which time the task may have finished.
    command.starts_with("taskd task retry --ignore-dependencies") && path == "not_before_ms"
}

async fn gets_the_same(release: &Release, program: &Path, daemon: &Path) {
    let was = expected(release);
    let now = play(release, program, daemon).await;
    let commands =
        |answers: &[Answer]| answers.iter().map(|answer| answer.command.clone()).collect::<Vec<_>>();
    assert_eq!(commands(&was), commands(&now), "answers.txt is of another session.sh: record it again");
    let types = Types::of(&was);
    let mut missed = Vec::new();
    for (was, now) in was.iter().zip(&now) {
        let sentences = answers::missed(was, now, &types);
        if !sentences.is_empty() {
            eprintln!("`{}` printed {}", now.command, now.stdout);
        }
        missed.extend(sentences);
    }
    release.keeps_working(&missed);
}

#[tokio::test]
#[ignore = "long: CPU-intensive"]
async fn a_script_gets_the_same_answers() {
    for release in Release::all() {
        gets_the_same(&release, Path::new(TASKD), Path::new(TASKD)).await;
    }
}

#[tokio::test]
#[ignore = "long: CPU-intensive"]
async fn a_script_with_the_released_command_line_gets_the_same_answers_from_new_nodes() {
    for release in Release::all() {
        gets_the_same(&release, &release.program(), Path::new(TASKD)).await;
    }
}

#[tokio::test]
#[ignore = "long: CPU-intensive"]
async fn a_script_with_the_new_command_line_gets_the_same_answers_from_released_nodes() {
    for release in Release::all() {
        gets_the_same(&release, Path::new(TASKD), &release.program()).await;
    }
}
