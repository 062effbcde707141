//! The directories that the commands of a run share.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use proto::TaskId;
use proto::job::{Workspace, WorkspaceId, WorkspaceState};
use proto::runner::{Start, StartContext, StartReply};
use proto::task::{AttemptEnd, ExecPayload};
use runner::{Exec, ExecPolicy, Options, Services};

use crate::common::{Link, Node, attempt, eventually, options, sh};

const SUCCESS: AttemptEnd = AttemptEnd::Exited { code: 0 };

fn workspace(key: u64, must_exist: bool) -> Workspace {
    let id = WorkspaceId { run: TaskId::from_u128(7), key };
    Workspace {
        id,
        bytes_max: 1 << 20,
        users: vec![None],
        must_exist,
        exited: Vec::new(),
        is_for_cleanup: false,
    }
}

async fn run(
    node: &Node,
    link: &Link,
    n: u128,
    workspace: Workspace,
    user: Option<&str>,
    script: &str,
) -> AttemptEnd {
    let mut spec = sh(script);
    let command =
        ExecPayload { user: user.map(str::to_owned), ..serde_json::from_slice(&spec.payload).unwrap() };
    spec.payload = serde_json::to_vec(&command).unwrap();
    let context = StartContext { wants_result: true, workspace: Some(workspace), ..StartContext::default() };
    let start = Start { attempt: attempt(n), spec, checkpoint: None, context: Some(context.into()) };
    assert_eq!(node.try_start(node.batch(vec![start])).await, Ok(vec![StartReply::Accepted]));
    link.end_of(attempt(n)).await
}

fn assert_refused(end: &AttemptEnd, text: &str) {
    assert!(matches!(end, AttemptEnd::Refused { message } if message.contains(text)), "{end:?}");
}

#[tokio::test]
async fn a_workspace_is_bounded_and_is_removed_without_following_its_links() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let node = Node::boot(options(dir.path(), &link, 1), &link).await;
    let (precious, id) = (dir.path().join("precious"), workspace(1, false).id);
    fs::create_dir_all(precious.join("below")).unwrap();
    let script = format!("ln -s {} link; head -c 2000000 /dev/urandom >big", precious.display());
    assert_refused(&run(&node, &link, 1, workspace(1, false), None, &script).await, "limit of 1 MiB");
    assert_refused(&run(&node, &link, 2, workspace(1, true), None, "exec sleep 600").await, "limit of 1 MiB");
    let for_cleanup = || Workspace { is_for_cleanup: true, ..workspace(1, true) };
    assert_eq!(
        run(&node, &link, 3, for_cleanup(), None, r#"test -s big -a -s "$TASKD_WORKSPACE/big""#).await,
        SUCCESS
    );

    eventually("a listing", || link.with(|it| (it.beats.last()?.workspaces == [id]).then_some(()))).await;
    link.with(|leader| leader.workspaces = vec![(id, WorkspaceState::Obsolete)]);
    let is_empty = |name: &str| fs::read_dir(dir.path().join("runner").join(name)).unwrap().next().is_none();
    eventually("the removal", || (is_empty("workspaces") && is_empty("trash")).then_some(())).await;
    assert!(precious.join("below").exists());
    assert_refused(&run(&node, &link, 4, workspace(1, true), None, "true").await, "no longer exists");
    let script = r#"test -n "$TASKD_WORKSPACE" -a ! -e "$TASKD_WORKSPACE""#;
    assert_eq!(run(&node, &link, 5, for_cleanup(), None, script).await, SUCCESS);
}

#[tokio::test]
async fn a_workspace_that_was_restored_from_an_older_copy_is_rejected() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let node = Node::boot(options(dir.path(), &link, 1), &link).await;
    let after = |numbers: &[u128]| Workspace {
        exited: numbers.iter().map(|n| attempt(*n)).collect(),
        ..workspace(1, !numbers.is_empty())
    };
    let copy = |from: &str, to: &str| {
        let mut command = std::process::Command::new("cp");
        assert!(command.args(["-a", from, to]).current_dir(dir.path()).status().unwrap().success());
    };
    assert_eq!(run(&node, &link, 1, after(&[]), None, "echo old >data").await, SUCCESS);
    copy("runner/workspaces", "backup");
    let failure = AttemptEnd::Exited { code: 3 };
    assert_eq!(run(&node, &link, 2, after(&[1]), None, "echo new >data; exit 3").await, failure);
    assert_eq!(run(&node, &link, 3, after(&[1, 2]), None, "grep new data").await, SUCCESS);

    copy("backup/.", "runner/workspaces");
    assert_refused(&run(&node, &link, 4, after(&[1, 2]), None, "true").await, "older snapshot");
    let for_cleanup = Workspace { is_for_cleanup: true, ..after(&[1, 2]) };
    let script = r#"test ! -e data -a ! -e "$TASKD_WORKSPACE" && mkdir -p "$TASKD_WORKSPACE/new""#;
    for n in [5, 6] {
        assert_eq!(run(&node, &link, n, for_cleanup.clone(), None, script).await, SUCCESS);
    }
    assert_eq!(fs::read_dir(dir.path().join("runner/workspaces")).unwrap().count(), 2);
    assert_eq!(run(&node, &link, 7, after(&[1]), None, "grep old data").await, SUCCESS);
}

#[tokio::test]
async fn an_unusable_record_neither_replaces_a_failure_nor_hides_the_files_from_a_cleanup() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let node = Node::boot(options(dir.path(), &link, 1), &link).await;
    let script = r#"touch data && rm "$TASKD_WORKSPACE.exits" && mkdir "$TASKD_WORKSPACE.exits" && exit 3"#;
    assert_eq!(run(&node, &link, 1, workspace(1, false), None, script).await, AttemptEnd::Exited { code: 3 });
    let for_cleanup = Workspace { is_for_cleanup: true, ..workspace(1, true) };
    assert_eq!(run(&node, &link, 2, for_cleanup, None, r#"test -e "$TASKD_WORKSPACE/data""#).await, SUCCESS);
}

#[tokio::test]
async fn the_users_of_a_run_share_its_workspace_and_others_cannot_enter_it() {
    if !nix::unistd::geteuid().is_root() {
        return harness::skip("running tasks as other users requires root");
    }
    // With the second mode, the users reach the workspace only through a descriptor.
    for mode in [0o711, 0o700] {
        let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
        fs::set_permissions(dir.path(), Permissions::from_mode(mode)).unwrap();
        let exec = Exec::new(ExecPolicy::Any).with_users(["nobody", "daemon", "bin"].map(str::to_owned));
        let options =
            Options { services: Services::none().with("exec", exec), ..options(dir.path(), &link, 1) };
        let node = Node::boot(options, &link).await;
        let of = |key, users: &[&str]| Workspace {
            users: users.iter().map(|it| Some((*it).to_owned())).collect(),
            ..workspace(key, false)
        };
        let shared = || of(1, &["daemon", "nobody"]);
        assert_eq!(
            run(&node, &link, 1, shared(), Some("nobody"), "mkdir d && echo a >d/file").await,
            SUCCESS
        );
        let script = r#"echo b >>d/file && cd / && touch "$TASKD_WORKSPACE/d/new""#;
        assert_eq!(run(&node, &link, 2, shared(), Some("daemon"), script).await, SUCCESS);
        let path = dir.path().join("runner/workspaces").join(shared().id.to_string());
        let script = format!("test -O . && ! cat {0}/d/file && ! ls {0}/..", path.display());
        assert_eq!(run(&node, &link, 3, of(2, &["bin"]), Some("bin"), &script).await, SUCCESS);
        assert_eq!(fs::read_to_string(path.join("d/file")).unwrap(), "a\nb\n");
    }
}
