//! Trends by the minute, queue waits, and the sum of all kinds.

use proto::archive::{Figures, Grouping, TrendQuery};
use proto::task::TaskState::{Failed, Succeeded};

use super::*;
use crate::index::MINUTE_MS;

/// Returns a task that finished `minutes` ago, after it had been queued for `wait_ms`.
fn queued(number: u64, kind: &str, minutes: u64, wait_ms: u64) -> FinishedTask {
    let mut record = task(number, Succeeded, NOW_MS - minutes * MINUTE_MS + 30_000);
    record.task.spec.kind = kind.to_owned();
    record.task.submitted_ms = record.task.attempts[0].assigned_ms - wait_ms;
    record
}

fn by_minute(minutes: u64) -> TrendQuery {
    TrendQuery {
        since_ms: Some(NOW_MS - minutes * MINUTE_MS),
        step_ms: Some(MINUTE_MS),
        ..TrendQuery::default()
    }
}

/// Returns the age of each point in minutes, its successes and its longest wait.
fn outline(points: &[Figures]) -> Vec<(u64, u64, Option<u64>)> {
    points.iter().map(|it| ((NOW_MS - it.at_ms) / MINUTE_MS, it.succeeded, it.wait_p95_ms)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_period_is_exact_to_the_minute_and_all_kinds_are_summed() {
    let node = Fixture::new().await;
    let mut function = queued(4, "mail", 2, 30);
    function.task.spec.name = Some("polls.greet".to_owned());
    function.task.spec.rules.get_or_insert_default().worker = true;
    let older =
        [(91, 1), (90, 2), (30, 10)].map(|(minutes, wait_ms)| queued(minutes, "mail", minutes, wait_ms));
    let old = node.write(NOW_MS, older.into()).await;
    node.write(NOW_MS + 1, vec![function, queued(5, "charge", 2, 40), queued(6, "charge", 1, 20)]).await;

    let trends = node.queries.trends(by_minute(90)).await.unwrap();
    assert_eq!(
        (trends.since_ms, trends.step_ms, trends.notes.len()),
        (NOW_MS - 90 * MINUTE_MS, MINUTE_MS, 0)
    );
    let totals: Vec<_> = trends.series.iter().map(|it| (it.name.as_str(), it.total.succeeded)).collect();
    assert_eq!(totals, [("charge", 2), ("mail", 3)]);
    let all = trends.all.unwrap();
    assert_eq!((all.total.succeeded, all.total.wait_p50_ms), (5, Some(20)));
    assert_eq!(
        outline(&all.points),
        [(90, 1, Some(2)), (30, 1, Some(10)), (2, 2, Some(40)), (1, 1, Some(20))]
    );

    let before = TrendQuery { until_ms: Some(NOW_MS - MINUTE_MS), ..by_minute(2) };
    let totals = node.queries.trends(before).await.unwrap().series;
    assert_eq!(Vec::from_iter(totals.iter().map(|it| it.total.wait_p50_ms)), [Some(40), Some(30)]);
    let named = TrendQuery { name: Some("charge".to_owned()), step_ms: Some(5 * MINUTE_MS), ..by_minute(7) };
    let trends = node.queries.trends(named).await.unwrap();
    assert_eq!((outline(&trends.series[0].points), trends.all), (vec![(2, 2, Some(40))], None));
    let jobs = TrendQuery { by: Some(Grouping::Job), ..by_minute(90) };
    assert_eq!(node.queries.trends(jobs).await.unwrap().all, None);

    node.delete(old).await;
    assert_eq!(node.queries.trends(by_minute(90)).await.unwrap().all.unwrap().points.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_retried_task_moves_to_the_minute_of_its_latest_outcome() {
    let node = Fixture::new().await;
    node.write(NOW_MS, vec![task(1, Failed, NOW_MS - 3 * MINUTE_MS)]).await;
    node.write(NOW_MS + 1, vec![revised(1, Succeeded, NOW_MS - MINUTE_MS, 2)]).await;
    let points = node.queries.trends(by_minute(5)).await.unwrap().all.unwrap().points;
    let points: Vec<_> = points.iter().map(|it| (it.at_ms, it.succeeded, it.failed)).collect();
    assert_eq!(points, [(NOW_MS - MINUTE_MS, 1, 0)]);
}

#[tokio::test(start_paused = true)]
async fn minutes_expire_and_their_hours_remain() {
    let node = Fixture::new().await;
    node.write(NOW_MS, vec![queued(1, "mail", 10, 7), queued(2, "mail", 20, 7)]).await;
    let query = TrendQuery { until_ms: Some(NOW_MS), ..by_minute(15) };
    assert_eq!(node.queries.trends(query.clone()).await.unwrap().all.unwrap().total.succeeded, 1);

    node.clock.advance(Duration::from_hours(72));
    node.write(NOW_MS + 1, vec![queued(3, "mail", 5, 7)]).await;
    let trends = node.queries.trends(query).await.unwrap();
    assert_eq!((trends.step_ms, trends.minutes_since_ms), (HOUR_MS, Some(NOW_MS)));
    assert!(trends.notes.concat().contains("extended to whole hours"), "{trends:?}");
    assert_eq!(outline(&trends.all.unwrap().points), [(60, 3, Some(7))]);
}
