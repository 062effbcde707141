//! The change feed: its messages, their recipients and their timing.

use proto::change::{Changes, Subject};
use proto::operate::{Annotation, OperateOrder};
use proto::schedule::{ScheduleName, ScheduleOrder, ScheduleSpec};
use proto::task::ExecPayload;

use super::*;

const SOON: Duration = Duration::from_secs(5);

fn words(changes: &Changes) -> Vec<&str> {
    changes.changes.iter().map(|change| change.words.as_str()).collect()
}

/// Follows the feed until a message contains `wanted`. Returns all messages, and the position after them.
async fn follow(handle: &Handle, mut after: String, wanted: &str) -> (Vec<String>, String) {
    let mut said = Vec::new();
    for _ in 0..100 {
        let changes = handle.changes(Some(after), SOON).await.expect("it leads");
        assert!(!changes.reset, "{changes:?}");
        said.extend(changes.changes.into_iter().map(|change| change.words));
        after = changes.next;
        if said.iter().any(|words| words.contains(wanted)) {
            return (said, after);
        }
    }
    panic!("never {wanted:?}: {said:#?}");
}

fn exec(id: u64, name: Option<&str>, argv: &[&str]) -> Submission {
    let argv = argv.iter().map(ToString::to_string).collect();
    let payload = serde_json::to_vec(&ExecPayload { argv, ..ExecPayload::default() }).expect("JSON");
    let mut submission = task(id, "exec");
    submission.spec.payload = payload;
    submission.spec.name = name.map(str::to_owned);
    submission
}

#[tokio::test(start_paused = true)]
async fn followers_are_woken_by_what_has_committed_and_see_no_arguments() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    runners[0].state().users = Some(Vec::new());
    let term = lead(&log, clock, 7, &runners).await;
    let handle = &term.handle;
    assert!(runners[0].beat(handle).await);
    let first = handle.changes(None, SOON).await.expect("it leads");
    assert_eq!((words(&first), first.next.as_str()), (vec!["leader leads (epoch 7)"], "7.1"));
    let began = tokio::time::Instant::now();
    let none = handle.changes(Some(first.next.clone()), Duration::from_secs(2)).await.expect("it leads");
    assert_eq!((none.changes.len(), none.next.as_str(), none.reset), (0, "7.1", false));
    assert!(began.elapsed() >= Duration::from_secs(2) && began.elapsed() < Duration::from_secs(3));

    let mut waits = Box::pin(handle.changes(Some(none.next), Duration::from_secs(60)));
    assert!(futures::poll!(&mut waits).is_pending());
    log.hold(true);
    let submission = exec(1, None, &["/bin/rsync", "hunter2"]);
    let id = submission.id;
    let mut accepted = Box::pin(handle.submit(vec![submission]));
    assert!(tokio::time::timeout(SOON, &mut accepted).await.is_err());
    assert!(futures::poll!(&mut waits).is_pending(), "shown before it was committed");
    log.hold(false);
    let told = tokio::time::timeout(Duration::from_secs(1), waits).await.expect("woken").expect("it leads");
    assert_eq!(words(&told)[0], "rsync was submitted");
    assert_eq!((told.changes[0].task, told.changes[0].state.as_deref()), (Some(id), Some("queued")));
    accepted.await.expect("accepted");
    until(handle, &runners, id, |_| runners[0].state().started.len() == 1).await;
    let attempt = runners[0].state().started[0];
    runners[0].end(attempt, AttemptEnd::Failed { message: "no such file: hunter2".to_owned() });
    until(handle, &runners, id, |view| view.state.is_final()).await;
    let (said, after) = follow(handle, told.next, "failed").await;
    assert!(said.iter().any(|words| words.starts_with("rsync failed on n1")), "{said:?}");
    let all = handle.changes(None, SOON).await.expect("it leads");
    assert!(!format!("{all:?}").contains("hunter2"), "{all:?}");

    // Many similar events are merged into one change, and operator commands are reported too.
    let many = (10..40).map(|id| exec(id, Some(&format!("scrub-v{id}")), &["true"])).collect();
    handle.submit(many).await.expect("accepted");
    let (_, after) = follow(handle, after, "scrub-v: 30 tasks were submitted").await;
    let said = Annotation { by: Some("ada".into()), reason: Some("new disks".into()), at_ms: 0 };
    handle.operate(OperateOrder::Pause { said }).await.expect("paused");
    follow(handle, after, "the cluster was paused by ada (new disks)").await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_begins_with_what_ended_last_and_says_that_it_is_another() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1), FakeRunner::new("n2", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    for runner in &runners {
        assert!(runner.beat(&term.handle).await);
    }
    let name: ScheduleName = "nightly".parse().expect("valid");
    let spec = ScheduleSpec::new("@daily", TaskSpec::new("wait", vec![]));
    let add = ScheduleOrder::Add {
        name: name.clone(),
        id: proto::ScheduleId::from_u128(9),
        spec: Box::new(spec),
        replace: false,
    };
    term.handle.schedule_order(add).await.expect("added");
    let id = TaskId::from_u128(5 << 96);
    term.handle.schedule_order(ScheduleOrder::Trigger { name, task: id }).await.expect("triggered");
    until(&term.handle, &runners, id, is(TaskState::Running)).await;
    let started = |runner: &FakeRunner| runner.state().started.first().copied();
    until(&term.handle, &runners, id, |_| runners.iter().any(|runner| started(runner).is_some())).await;
    let on = runners.iter().find(|runner| started(runner).is_some()).expect("it runs");
    on.end(started(on).expect("it runs"), AttemptEnd::Exited { code: 3 });
    until(&term.handle, &runners, id, |view| view.state.is_final()).await;
    let (_, after) = follow(&term.handle, "1.0".to_owned(), "the last run of schedule nightly failed").await;
    drop(term);

    let term = lead(&log, clock, 2, &runners).await;
    let changes = term.handle.changes(Some(after), Duration::from_secs(60)).await.expect("it leads");
    assert!(changes.reset);
    let told = words(&changes);
    assert!(told[0].starts_with("nightly failed on n") && told[0].ends_with(": exit 3"), "{told:?}");
    assert_eq!(told[1], "leader leads (epoch 2)");
    assert_eq!((changes.changes[1].what, changes.next.as_str()), (Subject::Leader, "2.2"));

    // A node stops sending heartbeats, resumes them, and then leaves.
    for _ in 0..40 {
        runners[0].beat(&term.handle).await;
        runners[1].beat(&term.handle).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    for _ in 0..40 {
        runners[0].beat(&term.handle).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let (said, after) = follow(&term.handle, changes.next, "n2 is not sending heartbeats").await;
    assert_eq!(said, ["n2 is not sending heartbeats"], "those that were there are no news");
    runners[1].beat(&term.handle).await;
    let (_, after) = follow(&term.handle, after, "n2 is sending heartbeats again").await;
    term.members.send_replace(members_of(&runners[..1]));
    follow(&term.handle, after, "n2 left the cluster").await;

    // The followers of a leader that stops receive `NoLeader`.
    let end = term.handle.changes(None, SOON).await.expect("it leads").next;
    let mut waits = Box::pin(term.handle.changes(Some(end), Duration::from_secs(60)));
    assert!(futures::poll!(&mut waits).is_pending());
    tokio::time::sleep(Duration::from_millis(300)).await;
    let stopping = term.dispatcher.drain().stop(Duration::from_secs(2));
    let (answer, _) = tokio::join!(waits, stopping);
    assert_eq!(answer.map_err(|error| error.kind), Err(ApiErrorKind::NoLeader));
}
