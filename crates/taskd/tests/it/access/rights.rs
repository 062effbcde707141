//! Error messages, the visibility of other users' tasks, and permissions on one's own.

use proto::TaskId;
use proto::api::{Submission, Via};
use proto::placement::Placing;
use proto::task::{Rules, TaskSpec};

use super::super::released::release::Release;
use super::*;

#[tokio::test]
async fn people_are_told_what_to_do() {
    if !crate::support::root_or_skip() {
        return;
    }
    let (dir, address, taskd, mut node) = started(|_| ()).await;

    let ran = taskd.run(NOBODY, &address, &["task", "submit", "--", "id"]);
    assert_eq!((ran.code, ran.stdout.as_str()), (77, ""), "{ran:?}");
    assert!(
        ran.stderr
            .contains("permission denied: user:nobody has read-only access; run the command as another user")
    );
    let ran = taskd.run(GAMES, &address, &["task", "submit", "--", "id"]);
    let file = dir.path().join("access.toml");
    assert!(
        ran.stderr
            .contains(&format!("to add \"user:games\" to submitter in {} on every node", file.display())),
        "{ran:?}"
    );
    assert_eq!(taskd.run(NOBODY, &address, &["task", "submit", "--wait", "--", "id"]).code, 125);
    assert_eq!(taskd.run(NOBODY, &address, &["cluster", "pause"]).code, 77);
    let ran = taskd.run(BIN, &address, &["task", "list"]);
    assert_eq!(ran.code, 77);
    assert!(ran.stderr.contains(&format!(
        "permission denied: user:bin has no access to this node; the caller is on the deny list in {}",
        file.display()
    )));
    assert_eq!(taskd.run(NOBODY, &address, &["task", "list"]).code, 0);

    // Root in a user namespace counts as the user outside of it.
    let unshared =
        ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups", "unshare", "--map-root-user"];
    let ran = taskd.run_by(&unshared, &address, &["task", "submit", "--", "id"]);
    assert_eq!(ran.code, 77, "{ran:?}");
    assert!(ran.stderr.contains("user:nobody has read-only access"), "{ran:?}");
    node.stop().await;
}

#[tokio::test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the released program is for x86-64")]
async fn the_released_command_line_is_refused_in_the_same_words() {
    if !crate::support::root_or_skip() {
        return;
    }
    let (dir, address, _, mut node) = started(|_| ()).await;
    for release in Release::all() {
        let Some(binary) = release.program_or_skip() else { continue };
        let taskd = Program::copied(&binary, dir.path());
        assert_eq!(taskd.run(ROOT, &address, &["task", "submit", "--wait", "--", "true"]).code, 0);
        // A client that retried the rejected request would not return.
        let ran = taskd.run(NOBODY, &address, &["task", "submit", "--submit-timeout", "1h", "--", "id"]);
        let code = if release.name() == "1" { 2 } else { 77 };
        assert_eq!(ran.code, code, "the first release knows no better code: {ran:?}");
        assert!(ran.stderr.contains("user:nobody has read-only access"), "{ran:?}");
        assert_eq!(taskd.run(NOBODY, &address, &["task", "list"]).code, 0);
    }
    node.stop().await;
}

#[tokio::test]
async fn a_task_shows_its_content_to_its_owner_and_to_operators() {
    if !crate::support::root_or_skip() {
        return;
    }
    let (dir, address, taskd, mut node) = started(|_| ()).await;

    let secrets =
        ["s3cret-argument", "s3cret-variable", "s3cret-input", "s3cret-output", "s3cret-key", "s3cret-hook"];
    let input = dir.path().join("input");
    std::fs::write(&input, "s3cret-input").unwrap();
    let script = "echo s3cret-output; exit 7";
    let ran = taskd.run(
        DAEMON,
        &address,
        &[
            "task",
            "submit",
            "--name",
            "backup",
            "--env",
            "P=s3cret-variable",
            "--stdin",
            input.to_str().unwrap(),
            "--idempotency-key",
            "s3cret-key",
            "--on-failure",
            "true s3cret-hook",
            "--",
            "sh",
            "-c",
            script,
            "s3cret-argument",
        ],
    );
    assert_eq!(ran.code, 0, "{ran:?}");
    let id = ran.stdout.trim().to_owned();
    assert_eq!(taskd.run(DAEMON, &address, &["task", "wait", &id]).code, 1);

    let looks: [&[&str]; 8] = [
        &["task", "show", &id],
        &["task", "show", &id, "-o", "json"],
        &["task", "show", &id, "--timeline"],
        &["task", "why", &id],
        &["task", "list"],
        &["task", "list", "-o", "json"],
        &["task", "logs", &id],
        &["cluster", "status", "-o", "json"],
    ];
    for look in looks {
        let seen = taskd.run(NOBODY, &address, look);
        let seen = format!("{}{}", seen.stdout, seen.stderr);
        for secret in secrets {
            assert!(!seen.contains(secret), "{look:?} shows {secret}: {seen}");
        }
    }
    let seen = taskd.run(NOBODY, &address, &["task", "show", &id, "-o", "json"]).json();
    assert_eq!((&seen["spec"]["name"], &seen["spec"]["owner"]), (&"backup".into(), &"user:daemon".into()));
    assert_eq!(
        (&seen["state"], &seen["attempts"][0]["end"]["exited"]["code"]),
        (&"failed".into(), &7.into())
    );

    for user in [DAEMON, ROOT] {
        let seen = taskd.run(user, &address, &["task", "show", &id, "-o", "json"]).stdout;
        assert!(seen.contains("s3cret-key"), "{seen}");
        assert!(taskd.run(user, &address, &["task", "logs", &id]).stdout.contains("s3cret-output"));
    }
    node.stop().await;
}

#[tokio::test]
async fn a_submitter_rules_over_its_own() {
    if !crate::support::root_or_skip() {
        return;
    }
    let (_dir, address, taskd, mut node) = started(|config| config.set("exec.users", "[\"sys\"]")).await;
    let submit = |user| {
        let ran = taskd.run(user, &address, &["task", "submit", "--", "sleep", "100"]);
        assert_eq!(ran.code, 0, "{ran:?}");
        ran.stdout.trim().to_owned()
    };
    let (own, other) = (submit(DAEMON), submit(SYS));
    let ran = taskd.run(DAEMON, &address, &["task", "cancel", &other]);
    assert_eq!(ran.code, 77, "{ran:?}");
    assert!(ran.stderr.contains(&format!("task {other} belongs to user:sys")), "{ran:?}");
    // An ID prefix suffices, as for any caller.
    assert_eq!(taskd.run(DAEMON, &address, &["task", "cancel", &own[..8]]).code, 0);
    // A bulk cancellation affects only the caller's own tasks.
    let others = submit(DAEMON);
    let all = ["task", "cancel", "--state", "running,queued", "--yes", "-o", "json"];
    let ran = taskd.run(DAEMON, &address, &all);
    assert_eq!((ran.code, ran.json()["done"].as_u64()), (0, Some(1)), "{ran:?}");
    let state =
        |id: &str| taskd.run(ROOT, &address, &["task", "show", id, "-o", "json"]).json()["state"].clone();
    assert!(state(&others) == "cancelling" || state(&others) == "cancelled");
    assert!(state(&other) == "running" || state(&other) == "queued");
    assert_eq!(taskd.run(ROOT, &address, &["task", "cancel", &other]).code, 0);

    let ran = taskd.run(DAEMON, &address, &["task", "submit", "--user", "sys", "--", "id"]);
    assert_eq!(ran.code, 77, "{ran:?}");
    assert!(ran.stderr.contains("user:daemon cannot run commands as sys"), "{ran:?}");

    // A handcrafted request that the command line never sends is denied too.
    let mut spec = TaskSpec::new("exec", br#"{"argv": ["id"], "user": "sys"}"#.to_vec());
    let placing = Placing { user: Some("games".to_owned()), ..Placing::default() };
    spec.rules = Some(Box::new(Rules { placing: Some(Box::new(placing)), ..Rules::default() }));
    let submission = Submission { id: TaskId::from_u128(rand::random()), spec };
    let call = ApiRequest::Submit { via: Via::Client, tasks: vec![submission] };
    assert_eq!(refused(DAEMON, &address, vec![call]), ["Api.submit".to_owned()].into());

    // The explanation of a failed dependency does not quote other users' tasks.
    let ran = taskd.run(ROOT, &address, &["task", "submit", "--cwd", "/srv/customers/acme", "--", "true"]);
    let failed = ran.stdout.trim().to_owned();
    let ran = taskd.run(DAEMON, &address, &["task", "submit", "--after", &failed, "--", "true"]);
    let waits = ran.stdout.trim().to_owned();
    assert_eq!(taskd.run(DAEMON, &address, &["task", "wait", &waits]).code, 1, "{ran:?}");
    let why = |user| taskd.run(user, &address, &["task", "why", &waits]).stdout;
    assert!(why(ROOT).contains("acme"), "{}", why(ROOT));
    assert!(why(DAEMON).contains(&failed) && !why(DAEMON).contains("acme"), "{}", why(DAEMON));

    let add = |user, minute: &str| {
        taskd.run(
            user,
            &address,
            &[
                "schedule",
                "add",
                "nightly",
                "--replace",
                "--cron",
                &format!("{minute} 2 * * *"),
                "--",
                "true",
            ],
        )
    };
    assert_eq!(add(DAEMON, "1").code, 0);
    assert_eq!(add(SYS, "2").code, 77);
    assert_eq!(taskd.run(SYS, &address, &["schedule", "remove", "nightly"]).code, 77);
    assert_eq!(taskd.run(DAEMON, &address, &["schedule", "pause", "nightly"]).code, 0);
    node.stop().await;
}
