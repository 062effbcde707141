//! Checks that every option produces the same task in all five formats, through their real parsers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use access::{BadToken, Role};
use clap::Parser as _;
use client::{Command, Task};
use futures::future::BoxFuture;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, ApiRequest, ApiResponse};
use proto::schedule::{ScheduleOrder, ScheduleSpec};
use proto::task::{Condition, Dependency, LostPolicy, PidNamespace, Rate, TaskSpec};
use serde_json::value::RawValue;
use task_spec::Scope;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::args::{self, Cli, ScheduleCommand, TaskCommand};
use crate::{batch, submit};

const ID: TaskId = TaskId::from_u128(0xabcd << 112);

/// JSON whose numbers and key order would change in a round trip through `serde_json::Value`.
const PAYLOAD: &str = r#"{"z":12345678901234567890123,"b":1.10,"a":1e400}"#;

/// An option with the argument of its flag, its value in JSON, the same task from the builder, and its released spellings: fields
/// of HTTP requests, and of batch files too unless they are in [`HTTP_ONLY`].
type Row = (&'static str, &'static str, &'static str, Task, &'static [&'static str]);

const HTTP_ONLY: [&str; 5] = ["argv", "retries", "rules", "run_timeout_ms", "umask"];

#[rustfmt::skip]
fn rows() -> Vec<Row> {
    let command = || Command::new(["true"]);
    let task = || Task::from(command());
    let (seconds, term) = (Duration::from_secs, |text: &str| text.parse().unwrap());
    let payload: &RawValue = serde_json::from_str(PAYLOAD).unwrap();
    let run = || Task::new("job", &()).unwrap().job("backup".parse().unwrap());
    vec![
        ("kind", "noop", r#""noop""#, TaskSpec::new("noop", Vec::new()).into(), &[]),
        ("payload", PAYLOAD, PAYLOAD, Task::new("custom", payload).unwrap(), &[]),
        ("command", "true", r#"["true"]"#, task(), &[r#""argv": ["true"]"#]),
        ("env", "A=b=c", r#"{"A": "b=c"}"#, command().env("A", "b=c").into(), &[]),
        ("secret", "A=db", r#"{"A": "db"}"#, command().secret("A", "db").into(), &[r#""secrets": {"A": "db"}"#]),
        ("env_file", "app.env", r#"["app.env"]"#, command().env_file("app.env").into(), &[]),
        ("cwd", "/srv", r#""/srv""#, command().cwd("/srv").into(), &[]),
        ("stdin", "yes\n", r#""yes\n""#, command().stdin("yes\n").into(), &[]),
        ("user", "backup", r#""backup""#, command().user("backup").into(), &[]),
        ("umask", "027", r#""027""#, command().umask(0o27).into(), &[r#""umask": 23"#]),
        ("memory", "1K", r#""1K""#, command().memory(1024).into(), &[r#""resources": {"memory_bytes": 1024}"#]),
        ("cpu_seconds", "9", "9", command().cpu_seconds(9).into(), &[r#""resources": {"cpu_seconds": 9}"#]),
        ("open_files", "9", "9", command().open_files(9).into(), &[r#""resources": {"open_files": 9}"#]),
        ("processes", "9", "9", command().processes(9).into(), &[r#""resources": {"processes": 9}"#]),
        ("file_size", "999", "999", command().file_size(999).into(), &[r#""resources": {"file_bytes": 999}"#]),
        ("task_memory_max", "2M", r#""2M""#, command().task_memory_max(2 << 20).into(), &[r#""task_limits": {"memory_bytes": 2097152}"#]),
        ("task_cpu_quota", "150%", r#""150%""#, command().task_cpu_quota(150).into(), &[r#""task_limits": {"cpu_percent": 150}"#]),
        ("task_processes_max", "9", "9", command().task_processes_max(9).into(), &[r#""task_limits": {"processes": 9}"#]),
        ("pid_namespace", "never", r#""never""#, command().pid_namespace(PidNamespace::Never).into(), &[]),
        ("name", "scrub", r#""scrub""#, task().name("scrub"), &[]),
        ("priority", "-5", "-5", task().priority(-5), &[]),
        ("label", "zone=a", r#"{"zone": "a"}"#, task().label("zone", "a"), &[r#""labels": {"zone": "a"}"#]),
        ("retries", "3", "3", task().retries(3), &[r#""retries": {"max": 3}"#]),
        ("retry_backoff", "9s", r#""9s""#, task().retry_backoff(seconds(9)), &[r#""retries": {"backoff_ms": 9000}"#]),
        ("retry_backoff_max", "9s", r#""9s""#, task().retry_backoff_max(seconds(9)), &[r#""retries": {"backoff_ms_max": 9000}"#]),
        ("run_timeout", "2m", r#""2m""#, task().run_timeout(seconds(120)), &[r#""run_timeout_ms": 120000"#]),
        ("on_lost", "requeue-now", r#""requeue-now""#, task().on_lost(LostPolicy::RequeueNow), &[]),
        ("delay", "9s", r#""9s""#, task().delay(seconds(9)), &[r#""rules": {"delay_ms": 9000}"#]),
        ("queue_timeout", "9s", r#""9s""#, task().queue_timeout(seconds(9)), &[r#""rules": {"queue_timeout_ms": 9000}"#]),
        ("progress_timeout", "9s", r#""9s""#, task().progress_timeout(seconds(9)), &[r#""rules": {"progress_timeout_ms": 9000}"#]),
        ("lock", "disk", r#"["disk"]"#, task().lock("disk"), &[r#""locks": ["disk"]"#, r#""rules": {"limits": [{"key": "disk"}]}"#]),
        ("limit", "pool=4", r#"{"pool": 4}"#, task().limit("pool", 4), &[r#""limits": {"pool": 4}"#, r#""rules": {"limits": [{"key": "pool", "max": 4}]}"#]),
        ("worker", "", "true", Task::from(TaskSpec::new("custom", Vec::new())).worker(true), &[]),
        ("workflow", "", "true", Task::from(TaskSpec::new("custom", Vec::new())).worker(true).workflow(true), &[]),
        ("fifo", "", "true", Task::from(TaskSpec::new("custom", Vec::new())).worker(true).fifo(true), &[]),
        ("on_failure_kind", "undo", r#""undo""#, Task::from(TaskSpec::new("custom", Vec::new())).worker(true).on_failure_kind("undo"), &[]),
        ("job", "backup", r#""backup""#, run(), &[]),
        ("param", "level=5", r#"{"level": 5, "dir": "a=b"}"#, run().param("level", "5").param("dir", "a=b"), &[]),
        ("all_nodes", "", "true", task().all_nodes(true), &[]),
        ("parallel", "2", "2", task().all_nodes(true).parallel(2), &[]),
        ("stop_on_failure", "", "true", task().all_nodes(true).stop_on_failure(true), &[]),
        ("jitter", "9s", r#""9s""#, task().jitter(seconds(9)), &[]),
        ("stop_grace", "9s", r#""9s""#, task().stop_grace(seconds(9)), &[]),
        ("disconnect_tolerance", "9s", r#""9s""#, task().disconnect_tolerance(seconds(9)), &[]),
        ("warn_after", "9s", r#""9s""#, task().warn_after(seconds(9)), &[]),
        ("rate", "10/30s", r#""10/30s""#, task().rate(Rate::new(10, seconds(30))), &[]),
        ("rate_key", "api", r#""api""#, task().rate(Rate::new(5, seconds(1))).rate_key("api"), &[]),
        ("fair", "acme", r#""acme""#, task().fair("acme"), &[]),
        ("unique", "k", r#""k""#, task().unique("k"), &[]),
        ("debounce", "9s", r#""9s""#, task().unique("k").debounce(seconds(9)), &[]),
        ("debounce_max", "1m", r#""1m""#, task().unique("k").debounce(seconds(9)).debounce_max(seconds(60)), &[]),
        ("no_retry_on", "78,-1", "[78, -1]", task().no_retry_on(78).no_retry_on(-1), &[r#""rules": {"permanent_exit_codes": [78, -1]}"#]),
        ("poll_timeout", "1m", r#""1m""#, task().poll_timeout(seconds(60)), &[]),
        ("poll_interval", "9s", r#""9s""#, task().poll_timeout(seconds(60)).poll_interval(seconds(9)), &[]),
        ("poll_on", "1,255", "[1, 255]", task().poll_timeout(seconds(60)).poll_on(1).poll_on(255), &[]),
        ("require", "a=b|c", r#"["a=b|c"]"#, task().require(term("a=b|c")), &[r#""rules": {"placing": {"require": ["a=b|c"]}}"#]),
        ("prefer", "!a", r#"["!a"]"#, task().prefer(term("!a")), &[r#""rules": {"placing": {"prefer": ["!a"]}}"#]),
        ("avoid", "a=b", r#"["a=b"]"#, task().prefer(term("a!=b")), &[]),
        ("avoid", "a", r#"["a"]"#, task().avoid(term("a")), &[]),
        ("spread", "copy", r#""copy""#, task().spread("copy"), &[r#""rules": {"placing": {"spread": "copy"}}"#]),
        ("slots", "2", "2", task().slots(2), &[r#""rules": {"placing": {"slots": 2}}"#]),
        ("on_failure", "-x", r#""-x""#, task().on_failure("-x"), &[r#""rules": {"on_failure": "-x"}"#]),
        ("at", "2026-12-01T03:00:00Z", r#""2026-12-01T03:00:00Z""#, task().at(UNIX_EPOCH + seconds(1_796_094_000)), &[r#""rules": {"start_at_ms": 1796094000000}"#]),
        ("idempotency_key", "k", r#""k""#, task().idempotency_key("k"), &[]),
        ("after", "abcd0000000000000000000000000000:failure", r#"{"abcd0000000000000000000000000000": "failure"}"#, task().after_end(ID, Condition::Failure),
            &[r#""rules": {"after": [{"task": "abcd0000000000000000000000000000", "on": "failure"}]}"#]),
    ]
}

#[tokio::test]
async fn every_option_gives_the_same_task_in_every_format() {
    let declared: BTreeSet<_> = task_spec::options().map(|option| option.name).collect();
    assert_eq!(rows().iter().map(|row| row.0).collect::<BTreeSet<_>>(), declared, "every option needs a row");

    let stdin = tempfile::NamedTempFile::new().unwrap();
    for (name, mut argument, value, built, released) in rows() {
        let expected = TaskSpec::from(built);
        assert!(
            name == "command" || expected != Task::from(Command::new(["true"])).into(),
            "{name} has no effect"
        );
        let in_schedules = task_spec::option(name).unwrap().scope != Scope::Submission;
        if name == "stdin" {
            std::fs::write(&stdin, argument).unwrap();
            argument = stdin.path().to_str().unwrap();
        }
        let flag = format!("--{}", name.replace('_', "-"));
        let (words, other_field) = match name {
            "kind" => (vec![&*flag, argument], ""),
            "payload" => (vec![&*flag, argument, "--kind", "custom"], r#", "kind": "custom""#),
            "command" => (vec!["--", argument], ""),
            "worker" => (vec![&*flag, "--kind", "custom"], r#", "kind": "custom""#),
            "workflow" | "fifo" => {
                (vec![&*flag, "--worker", "--kind=custom"], r#", "worker": true, "kind": "custom""#)
            }
            "on_failure_kind" => {
                (vec![&*flag, argument, "--worker", "--kind=custom"], r#", "worker": true, "kind": "custom""#)
            }
            "job" => (vec![&*flag, argument], ""),
            "param" => (vec![&*flag, argument, "--param=dir=a=b", "--job=backup"], r#", "job": "backup""#),
            "all_nodes" => (vec![&*flag, "--", "true"], r#", "command": ["true"]"#),
            "parallel" => (
                vec![&*flag, argument, "--all-nodes", "--", "true"],
                r#", "all_nodes": true, "command": ["true"]"#,
            ),
            "stop_on_failure" => {
                (vec![&*flag, "--all-nodes", "--", "true"], r#", "all_nodes": true, "command": ["true"]"#)
            }
            "poll_interval" | "poll_on" => (
                vec![&*flag, argument, "--poll-timeout=1m", "--", "true"],
                r#", "poll_timeout": "1m", "command": ["true"]"#,
            ),
            "rate_key" => (
                vec![&*flag, argument, "--rate=5/s", "--", "true"],
                r#", "rate": "5/s", "command": ["true"]"#,
            ),
            "debounce" => (
                vec![&*flag, argument, "--unique=k", "--", "true"],
                r#", "unique": "k", "command": ["true"]"#,
            ),
            "debounce_max" => (
                vec![&*flag, argument, "--unique=k", "--debounce=9s", "--", "true"],
                r#", "unique": "k", "debounce": "9s", "command": ["true"]"#,
            ),
            _ => (vec![&*flag, argument, "--", "true"], r#", "command": ["true"]"#),
        };
        assert_eq!(flags(&["task", "submit"], &words), expected, "{flag}");
        if in_schedules {
            assert_eq!(flags(&["schedule", "add", "s", "--cron", "@daily"], &words), expected, "{flag}");
            let exported = cluster_config::write_schedule(&"s".parse().unwrap(), &daily(&expected), false);
            assert_eq!(toml(&exported).as_ref(), Ok(&expected), "{exported}");
        }
        let current = format!("\"{name}\": {value}");
        for field in [&*current].iter().chain(released) {
            // The decimal form is valid only together with `argv`, the released name of `command`.
            let json = format!("{{{field}{other_field}}}")
                .replace(r#""umask": 23, "command""#, r#""umask": 23, "argv""#);
            let key = field.split('"').nth(1).unwrap();
            assert_eq!(http("POST /v1/tasks", &json).await.as_ref(), Ok(&expected), "{json}");
            if in_schedules {
                let schedule = format!(r#"{{"cron": "@daily", "task": {json}}}"#);
                assert_eq!(
                    http("PUT /v1/schedules/s", &schedule).await.as_ref(),
                    Ok(&expected),
                    "{schedule}"
                );
            }
            if *field == current || !HTTP_ONLY.contains(&key) {
                assert_eq!(batch(&json).as_ref(), Ok(&expected), "{json}");
            }
            let is_alias = key != name && task_spec::option(key).is_some_and(|option| option.name == name);
            if in_schedules && (*field == current || is_alias) {
                assert_eq!(toml(&section(&json)).as_ref(), Ok(&expected), "{json}");
            }
            // One object cannot have the same key twice.
            if key != name {
                let both = format!("{{{field}, {current}{other_field}}}");
                let mut errors = vec![http("POST /v1/tasks", &both).await];
                errors.extend((!HTTP_ONLY.contains(&key)).then(|| batch(&both)));
                errors.extend(is_alias.then(|| toml(&section(&both))));
                for error in errors.into_iter().map(Result::unwrap_err) {
                    let names = [format!("`{key}"), format!("`{name}`"), "the same option".to_owned()];
                    assert!(names.iter().all(|part| error.contains(part)), "{both}: {error}");
                }
            }
        }
    }
}

#[test]
fn released_methods_and_flags_are_aliases() {
    let (task, second) = (|| Task::from(Command::new(["true"])), Duration::from_secs(1));
    let old = task().backoff(2 * second, 3 * second).start_at(UNIX_EPOCH + second).retries(4);
    let words = [
        "--retry-backoff=2s",
        "--retry-backoff-max=3s",
        "--at=1970-01-01T00:00:01Z",
        "--retry=4",
        "--",
        "true",
    ];
    assert_eq!(flags(&["task", "submit"], &words), old.into());
}

fn daily(task: &TaskSpec) -> ScheduleSpec {
    ScheduleSpec::new("@daily", task.clone())
}

fn flags(command: &[&str], words: &[&str]) -> TaskSpec {
    let work = match Cli::try_parse_from([&["taskd"], command, words].concat()).unwrap().command {
        args::Command::Task(args::TaskArgs { command: TaskCommand::Submit(args), .. }) => {
            submit::work(&args.work)
        }
        args::Command::Schedule(args::ScheduleArgs { command: ScheduleCommand::Add(args), .. }) => {
            submit::work(&args.work)
        }
        other => panic!("{other:?}"),
    };
    let (mut spec, after) = work.unwrap();
    // The real command resolves the full ID through the cluster.
    for (id, on) in after {
        spec.rules.get_or_insert_default().after.push(Dependency { task: id.parse().unwrap(), on });
    }
    spec
}

fn batch(json: &str) -> Result<TaskSpec, String> {
    Ok(batch::parse(std::io::Cursor::new(json.to_owned()))?.remove(0).submission.spec)
}

/// Writes a task's JSON as a schedule in TOML, with the payload as a string.
fn section(json: &str) -> String {
    let json = json.replace(PAYLOAD, &serde_json::to_string(PAYLOAD).unwrap());
    let task: toml::Table = serde_json::from_str(&json).unwrap();
    let keys: String = task.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
    format!("[schedule.s]\ncron = \"@daily\"\n{keys}")
}

fn toml(text: &str) -> Result<TaskSpec, String> {
    let job = "[job.backup]\nparams = { level = 1, dir = '' }\nstep.main.kind = 'noop'";
    let config = cluster_config::parse(&format!("{text}{job}"), 0).map_err(|errors| errors.to_string())?;
    Ok(config.workload.schedules.into_values().next().unwrap().spec.task)
}

/// Sends a request to the HTTP server. Returns the task that reaches the node, or else the response.
async fn http(request: &str, body: &str) -> Result<TaskSpec, String> {
    let (node, length) = (Node::default(), body.len());
    let (mut client, stream) = tokio::io::duplex(1 << 16);
    let headers = "Host: localhost\r\nConnection: close\r\nContent-Type: application/json";
    let request = format!("{request} HTTP/1.1\r\n{headers}\r\nContent-Length: {length}\r\n\r\n{body}");
    client.write_all(request.as_bytes()).await.unwrap();
    let (server, mut response) = (web::Server::new(&[], web::Limits::default()), String::new());
    let slot = web::Slot::default();
    let (_, read) = tokio::join!(server.serve(stream, Arc::new(node.clone()), &slot), async move {
        client.read_to_string(&mut response).await.map(|_| response)
    });
    node.0.lock().unwrap().take().ok_or(read.unwrap())
}

/// A node that records the task of a request, and then rejects the request.
#[derive(Clone, Debug, Default)]
struct Node(Arc<Mutex<Option<TaskSpec>>>);

impl web::Permits for Node {
    fn check(&self, _: &web::Intent<'_>) -> Result<(), ApiError> {
        Ok(())
    }

    fn grants(&self) -> access::Grants {
        access::Grants::default()
    }
}

impl web::Backend for Node {
    fn check(&self, _: web::Check<'_>) -> Result<String, web::CheckError> {
        Ok(String::new())
    }

    fn metrics(&self) -> BoxFuture<'_, String> {
        Box::pin(async { String::new() })
    }

    fn is_encrypted(&self) -> bool {
        false
    }

    fn enter(
        &self,
        _: Option<String>,
        _: web::Proxied,
        _: web::Headers<'_>,
    ) -> BoxFuture<'_, Result<web::Session, BadToken>> {
        let node = self.clone();
        let api = web::Calls::new(move |_, request| {
            let error = ApiError::new(ApiErrorKind::NoLeader, "recorded");
            let (task, response) = match request {
                ApiRequest::Submit { mut tasks, .. } => {
                    (tasks.remove(0).spec, ApiResponse::Submit(Err(error)))
                }
                ApiRequest::ScheduleOrder { order: ScheduleOrder::Add { spec, .. }, .. } => {
                    (spec.task, ApiResponse::ScheduleOrder(Err(error)))
                }
                other => panic!("{other:?}"),
            };
            *node.0.lock().unwrap() = Some(task);
            Box::pin(async { Ok(response) })
        });
        let (who, node, permits) = ("user:ada".to_owned(), "n1".to_owned(), Arc::new(self.clone()));
        Box::pin(async { Ok(web::Session { who, role: Role::Operator, node, api, permits, sso: None }) })
    }
}
