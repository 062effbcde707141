//! Retries of archived tasks.

use proto::bulk::BulkDone;
use proto::task::{Condition, Dependency};

use super::*;
use crate::RestoreOptions;

/// Starts a leader that purges finished tasks and their final states as soon as a backlog of this size allows.
async fn leader(log: &MemoryLog, clock: TokioClock, epoch: u64, backlog_bytes: u64) -> Term {
    lead_with(log, clock, epoch, &[], |config| {
        config.levels = watch::channel(Arc::new(Levels { cluster: 4, members: Vec::new() })).1;
        config.archive_backlog_bytes = Some(backlog_bytes);
        (config.retention.age, config.retention.state_age) = (Duration::ZERO, Duration::ZERO);
    })
    .await
}

/// Submits a worker task whose payload is stored separately.
async fn submit_large(handle: &Handle) -> TaskId {
    let mut task = task(1, "shop.charge");
    task.spec.payload = vec![b'7'; 200];
    task.spec.rules.get_or_insert_default().worker = true;
    submit(handle, task).await
}

async fn purged(handle: &Handle, id: TaskId) {
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!(handle.retained(vec![id]).await, Ok(vec![false]));
}

async fn cancel_and_archive(handle: &Handle, id: TaskId) -> proto::archive::FinishedTask {
    handle.cancel(id.to_string()).await.expect("cancelled");
    let mut batch = handle.archive_batch().await.expect("leads").expect("one task");
    handle.batch_archived(batch.id, Vec::new()).await.expect("leads");
    purged(handle, id).await;
    batch.tasks.remove(0)
}

async fn restore(handle: &Handle, listed: &TaskView, newest: &TaskView) -> BulkDone {
    let read = |ids: Vec<TaskId>| async move { Ok(ids.iter().map(|_| newest.clone()).collect()) };
    handle.restore(std::slice::from_ref(listed), RestoreOptions::default(), read).await.expect("leads")
}

#[tokio::test(start_paused = true)]
async fn an_outcome_is_retried_once_despite_concurrency_leader_changes_and_retention() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let term = leader(&log, clock, 1, 1 << 20).await;
    let id = submit_large(&term.handle).await;
    let first = cancel_and_archive(&term.handle, id).await.task;
    let (one, other) =
        tokio::join!(restore(&term.handle, &first, &first), restore(&term.handle, &first, &first));
    assert_eq!((one.done, other.done, other.omitted.get("changed")), (1, 0, Some(&1)));
    drop(term);

    let term = leader(&log, clock, 2, 1 << 20).await;
    let restored = term.handle.show(id.to_string()).await.expect("retained");
    assert_eq!((restored.state, &restored.spec), (TaskState::Queued, &first.spec));
    assert_eq!(restore(&term.handle, &first, &first).await.done, 0);
    let second = cancel_and_archive(&term.handle, id).await;
    assert!(second.is_revised && second.task.submitted_ms == first.submitted_ms);
    assert_eq!(restore(&term.handle, &first, &second.task).await.done, 0);
    assert_eq!(restore(&term.handle, &second.task, &second.task).await.done, 1);
}

#[tokio::test(start_paused = true)]
async fn a_task_whose_retry_was_lost_in_a_gap_is_not_retried_again() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let term = leader(&log, clock, 1, 1 << 20).await;
    let id = submit_large(&term.handle).await;
    let archived = cancel_and_archive(&term.handle, id).await.task;
    assert_eq!(restore(&term.handle, &archived, &archived).await.done, 1);
    drop(term);

    let term = leader(&log, clock, 2, 0).await;
    term.handle.cancel(id.to_string()).await.expect("cancelled");
    purged(&term.handle, id).await;
    drop(term);

    let term = leader(&log, clock, 3, 1 << 20).await;
    let done = restore(&term.handle, &archived, &archived).await;
    assert!(done.done == 0 && done.refused[0].message.contains("gap"), "{done:?}");
}

#[tokio::test(start_paused = true)]
async fn a_dependent_is_not_restored_before_its_dependency() {
    for (on, payload_bytes) in [(Condition::Always, 1), (Condition::Success, 200)] {
        let (log, clock) = (MemoryLog::new(), TokioClock::start());
        let term = leader(&log, clock, 1, 1 << 20).await;
        let root = cancel_and_archive(&term.handle, submit_large(&term.handle).await).await.task;
        let mut dependent = root.clone();
        (dependent.id, dependent.note) = (TaskId::from_u128(77 << 64), Some("cancelled".to_owned()));
        dependent.spec.payload.truncate(payload_bytes);
        dependent.spec.rules.get_or_insert_default().after = vec![Dependency { task: root.id, on }];
        let tasks = [dependent, root];
        for (page, restored) in [(&tasks[..1], 0), (&tasks[..], 2)] {
            let options = RestoreOptions { has_more_pages: true, ..RestoreOptions::default() };
            let done =
                term.handle.restore(page, options, |_| async { Ok(page.to_vec()) }).await.expect("leads");
            assert_eq!(done.done, restored, "{done:?}");
        }
        let dependent = term.handle.show(tasks[0].id.to_string()).await.expect("retained");
        assert_eq!(dependent.state, TaskState::Blocked);
    }
}
