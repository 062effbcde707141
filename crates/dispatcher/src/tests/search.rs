//! Searches among the retained tasks, and bulk requests that are based on them.

use proto::bulk::{BulkAction, BulkOrder};
use proto::search::Conditions;

use super::*;

fn text(text: &str) -> Conditions {
    Conditions { text: Some(text.to_owned()), ..Conditions::default() }
}

fn cancellation() -> BulkOrder {
    let filter = ListFilter::default();
    BulkOrder { action: BulkAction::Cancel, filter, expect: None, owner: None, as_of_ms: None }
}

/// Submits 300 tasks, which fill several slices. Every tenth one is red, and every fourth one has a large payload.
async fn backlog(log: &MemoryLog) -> Term {
    let term = lead_with(log, TokioClock::start(), 1, &[], |config| config.queue_tasks_max = 1_000).await;
    for number in 1..=300 {
        let mut task = task(number, "wait");
        let padding = " ".repeat(if number.is_multiple_of(4) { 100 } else { 0 });
        let color = if number.is_multiple_of(10) { "red" } else { "blue" };
        task.spec.payload = format!(r#"{padding}["{color}",{number}]"#).into_bytes();
        submit(&term.handle, task).await;
    }
    term
}

/// Returns the previews on all pages.
async fn found(handle: &Handle, mut filter: ListFilter, search: &str) -> Vec<String> {
    let mut previews = Vec::new();
    loop {
        let page = handle.search(filter.clone(), text(search)).await.unwrap();
        assert!(page.warnings.is_empty() && page.tasks.len() <= filter.limit.unwrap_or(1_000) as usize);
        previews.extend(page.tasks.into_iter().filter_map(|task| task.preview));
        filter.after = page.next;
        if filter.after.is_none() {
            return previews;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pages_and_bulk_requests_cover_exactly_the_matches() {
    let term = backlog(&MemoryLog::new()).await;
    let handle = &term.handle;
    let red = Vec::from_iter((1..=30).rev().map(|number| format!("[red, {number}0]")));
    for limit in [1, 7, 30, 1_000] {
        let filter = ListFilter { limit: Some(limit), ..ListFilter::default() };
        assert_eq!(found(handle, filter, "RED").await, red, "{limit}");
    }

    let counted = handle.bulk_search(cancellation(), text("red"), false).await.unwrap();
    assert_eq!((counted.matched, counted.done), (30, 0));
    let order = BulkOrder { expect: Some(30), as_of_ms: Some(counted.as_of_ms), ..cancellation() };
    let done = handle.bulk_search(order.clone(), text("red"), false).await.unwrap();
    assert_eq!(done.done, 30);
    assert_eq!(handle.bulk_search(order.clone(), text("red"), false).await, Ok(done));
    // Another search is not a repetition of that request.
    let error = handle.bulk_search(order, text("blue"), false).await.unwrap_err();
    assert!(error.message.starts_with("270 tasks match"), "{error}");
    let cancelled = ListFilter { state: Some(TaskState::Cancelled), ..ListFilter::default() };
    assert_eq!(found(handle, cancelled, "wait").await, red);
}

#[tokio::test(start_paused = true)]
async fn unreadable_payloads_make_a_search_incomplete_and_prevent_changes() {
    let log = MemoryLog::new();
    let term = backlog(&log).await;
    log.state().stalls_reads = true;
    let page = term.handle.search(ListFilter::default(), text("red")).await.unwrap();
    assert!(page.next.is_some() && page.warnings[0].contains("could not be read"), "{page:?}");
    let order = BulkOrder { expect: Some(30), ..cancellation() };
    let error = term.handle.bulk_search(order, text("red"), false).await.unwrap_err();
    assert!(error.message.contains("nothing was changed"), "{error}");
    assert_eq!(term.handle.stats().await.unwrap().1, [(TaskState::Queued, 300)]);
    let list = term.handle.list(ListFilter::default()).await.unwrap();
    assert_eq!(list.tasks[0].preview.as_deref(), Some("(111 bytes)"));
}
