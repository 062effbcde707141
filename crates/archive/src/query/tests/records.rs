//! Lookups, lists and trends.

use proto::api::ApiErrorKind;
use proto::archive::{Grouping, TrendQuery};
use proto::job::{RunQuery, RunView};
use proto::task::TaskState::{Cancelled, Failed, Succeeded};

use super::*;

#[tokio::test(start_paused = true)]
async fn a_block_whose_records_are_not_sorted_is_searched_completely() {
    let node = Fixture::new().await;
    let age_ms = |n: u64| n * 7 % 20 * 9_000;
    let mut text = String::new();
    for n in 1..=20 {
        let rows = format::Rows::Tasks(vec![task(n, Succeeded, NOW_MS - age_ms(n))]);
        text += &format::inflate(&Encoder::default().encode(rows, |_| ()).unwrap().bytes).unwrap();
    }
    // Another tool has rewritten the file.
    let (name, _) = node.plant(CLUSTER, NOW_MS, format::Rows::Tasks(Vec::new()));
    let mut file = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut file, text.as_bytes()).unwrap();
    fs::write(node.path(&name), file.finish().unwrap()).unwrap();
    node.index.confirm().await.unwrap();

    let mut numbers: Vec<u64> = (1..=20).collect();
    numbers.sort_by_key(|n| age_ms(*n));
    let expected: Vec<_> = numbers.iter().map(|n| (id(*n), Succeeded)).collect();
    assert_eq!(node.list(ListFilter { limit: Some(3), ..ListFilter::default() }).await, expected);
    for n in numbers {
        let ms = NOW_MS - age_ms(n);
        let filter =
            ListFilter { ended_since_ms: Some(ms), ended_until_ms: Some(ms + 1), ..ListFilter::default() };
        assert_eq!(
            (node.list(filter).await, node.state(n).await),
            (vec![(id(n), Succeeded)], Some(Succeeded))
        );
    }
    assert_eq!(node.status().records, 20);
}

#[tokio::test(start_paused = true)]
async fn lists_merge_blocks_that_overlap_in_time() {
    let node = Fixture::new().await;
    // Several tasks finish in the same millisecond, and each file covers the whole period of 11 minutes.
    let tasks: Vec<_> = (1..=90)
        .map(|n| {
            let mut one = task(n, if n % 7 == 0 { Failed } else { Succeeded }, NOW_MS - n / 4 * 30_000);
            one.task.spec.name = (n % 3 > 0).then(|| format!("cöpy \"{n}\""));
            one.task.attempts[0].node = format!("n{}", n % 2).parse().unwrap();
            one
        })
        .collect();
    for file in 0..4 {
        node.write(NOW_MS + file as u64, tasks.iter().skip(file).step_by(4).cloned().collect()).await;
    }
    let rebuilt = Fixture::open(Arc::clone(&node.root), "other").await;

    type Row = (fn(&mut ListFilter), fn(u64) -> bool);
    let rows: [Row; 10] = [
        (|_| {}, |_| true),
        (|f| f.states = vec![Failed, Cancelled], |n| n % 7 == 0),
        (|f| f.name = Some("y \"4".to_owned()), |n| n % 3 > 0 && (n == 4 || n / 10 == 4)),
        (|f| f.name = Some("9".to_owned()), |n| n % 3 > 0 && n % 10 == 9),
        (|f| f.name_prefix = Some("c".to_owned()), |n| n % 3 > 0),
        (|f| f.name_prefix = Some("py".to_owned()), |_| false),
        (|f| (f.node, f.state) = ("n1".parse().ok(), Some(Failed)), |n| n % 14 == 7),
        (|f| f.kind = Some("\" OR *".to_owned()), |_| false),
        (|f| (f.since_ms, f.until_ms) = (Some(10), Some(20)), |n| (10..20).contains(&n)),
        (
            |f| (f.ended_since_ms, f.ended_until_ms) = (Some(NOW_MS - 150_000), Some(NOW_MS - 30_000)),
            |n| (8..24).contains(&n),
        ),
    ];
    for (row, (change, is_listed)) in rows.into_iter().enumerate() {
        let mut expected: Vec<_> =
            tasks.iter().map(|one| &one.task).filter(|one| is_listed(one.submitted_ms)).collect();
        expected.sort_by_key(|one| std::cmp::Reverse((one.finished_ms, one.id)));
        let expected: Vec<_> = expected.iter().map(|one| (one.id, one.state)).collect();
        for (node, limit) in [(&node, 11), (&rebuilt, 1_000)] {
            let mut filter = ListFilter { limit: Some(limit), ..ListFilter::default() };
            change(&mut filter);
            assert_eq!(node.list(filter).await, expected, "row {row}, limit {limit}");
        }
    }
    assert_eq!(node.status(), rebuilt.status());
    let invalid =
        node.queries.list(ListFilter { after: Some("s5".to_owned()), ..ListFilter::default() }).await;
    assert_eq!(invalid.unwrap_err().kind, ApiErrorKind::Invalid);
}

#[tokio::test(start_paused = true)]
async fn a_search_of_many_blocks_returns_a_cursor() {
    let node = Fixture::new().await;
    for n in 1..=270 {
        // A name of two bytes has no trigram by which the index could exclude the other blocks.
        let mut one = task(n, Succeeded, NOW_MS + n);
        one.task.spec.name = Some(if n == 1 { "zz" } else { "other" }.to_owned());
        node.plant(CLUSTER, NOW_MS + n, format::Rows::Tasks(vec![one]));
    }
    node.index.invalidate();
    let filter = ListFilter { name: Some("zz".to_owned()), ..ListFilter::default() };
    let first = node.queries.list(filter.clone()).await.unwrap();
    assert!(first.tasks.is_empty() && first.next.is_some(), "{first:?}");
    assert_eq!(node.list(ListFilter { after: first.next, ..filter }).await, [(id(1), Succeeded)]);
}

#[tokio::test(start_paused = true)]
async fn prefixes_find_one_task() {
    let node = Fixture::new().await;
    node.write(NOW_MS, vec![task(0x1234_5678, Succeeded, NOW_MS), task(0x1234_9999, Failed, NOW_MS)]).await;
    let rows = [
        ("1234", Err(ApiErrorKind::Ambiguous)),
        ("1234-5", Ok(Some(id(0x1234_5678)))),
        ("1234999900000000000000000000", Ok(Some(id(0x1234_9999)))),
        ("12349999000000000000000000000ABC", Ok(Some(id(0x1234_9999)))),
        ("123499991", Ok(None)),
        ("aaaa", Ok(None)),
        ("123", Err(ApiErrorKind::Invalid)),
        ("+1234", Err(ApiErrorKind::Invalid)),
    ];
    for (prefix, expected) in rows {
        let found = node.queries.find(prefix.to_owned()).await;
        assert_eq!(
            found.map(|found| found.map(|one| one.task.id)).map_err(|error| error.kind),
            expected,
            "{prefix}"
        );
    }
    let found = node.queries.find_all(vec![id(0x1234_9999), id(5), id(0x1234_9999)]).await.unwrap();
    assert_eq!(found.iter().map(Option::is_some).collect::<Vec<_>>(), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn only_the_newest_record_of_a_task_counts() {
    let (early, late) = (NOW_MS - 2 * HOUR_MS, NOW_MS - HOUR_MS);
    // Task 1 is acknowledged and then retried, and task 2 is archived again after a restore.
    let files = [
        vec![task(1, Failed, early), task(2, Succeeded, early), task(3, Failed, early)],
        vec![revised(1, Failed, early, 2), revised(2, Succeeded, early, 1)],
        vec![revised(1, Succeeded, late, 3)],
    ];
    let counts = async |node: &Fixture| {
        let trends = node.queries.trends(TrendQuery::default()).await.unwrap();
        assert_eq!(trends.notes, [""; 0]);
        trends.series.iter().map(|series| (series.total.succeeded, series.total.failed)).collect::<Vec<_>>()
    };
    let failed = ListFilter { state: Some(Failed), ..ListFilter::default() };
    for order in [[0, 1, 2], [2, 1, 0]] {
        let (node, mut names) = (Fixture::new().await, [None, None, None]);
        for file in order {
            names[file] = Some(node.write(NOW_MS + file as u64, files[file].clone()).await);
            counts(&node).await;
        }
        assert_eq!(node.state(1).await, Some(Succeeded));
        assert_eq!(
            node.list(ListFilter::default()).await,
            [(id(1), Succeeded), (id(3), Failed), (id(2), Succeeded)]
        );
        assert_eq!(node.list(failed.clone()).await, [(id(3), Failed)]);
        assert_eq!(counts(&node).await, [(2, 1)]);

        for (file, expected) in [(2, &[(1, 2)][..]), (0, &[(1, 1)]), (1, &[])] {
            node.delete(names[file].take().unwrap()).await;
            assert_eq!(counts(&node).await, expected, "without file {file}");
        }
        assert_eq!(node.status(), ArchiveStatus::default());
    }
}

#[tokio::test(start_paused = true)]
async fn trends_list_the_functions_of_a_worker_kind_separately() {
    let node = Fixture::new().await;
    let names = ["polls.greet", "polls.greet", "polls.count", "invoice 7", "invoice.7"];
    let tasks = (1..).zip(names).map(|(n, name)| {
        let mut one = task(n, Succeeded, NOW_MS);
        (one.task.spec.name, one.task.spec.rules.get_or_insert_default().worker) =
            (Some(name.to_owned()), true);
        one
    });
    node.write(NOW_MS, tasks.collect()).await;
    let counts = |all: &[proto::archive::Series]| {
        Vec::from_iter(all.iter().map(|it| format!("{} {}", it.name, it.total.succeeded)))
    };
    let all = node.queries.trends(TrendQuery::default()).await.unwrap();
    assert_eq!(counts(&all.series), ["noop 5"]);
    assert_eq!(counts(&all.functions), ["noop/polls.count 1", "noop/polls.greet 2"]);
    let query = TrendQuery { name: Some("noop/polls.greet".to_owned()), ..TrendQuery::default() };
    assert_eq!(counts(&node.queries.trends(query).await.unwrap().series), ["noop/polls.greet 2"]);
}

#[tokio::test(start_paused = true)]
async fn trends_report_percentiles_and_what_they_lack() {
    let node = Fixture::new().await;
    let mut tasks: Vec<_> = (1..=20).map(|n| task(n * 100, Succeeded, NOW_MS - n % 2 * HOUR_MS)).collect();
    tasks.extend([task(1, Failed, NOW_MS), task(2, Cancelled, NOW_MS)]);
    for (one, cpu_ms) in tasks.iter_mut().zip([10, 30]) {
        one.task.attempts[0].usage =
            serde_json::from_value(json!({"cpu_ms": cpu_ms, "peak_memory_bytes": cpu_ms})).unwrap();
        one.task.spec.origin = serde_json::from_value(json!({"schedule": "nightly", "tick_ms": 0})).unwrap();
    }
    node.write(NOW_MS, tasks).await;

    let query = TrendQuery { name: Some("noop".to_owned()), ..TrendQuery::default() };
    let trends = node.queries.trends(query).await.unwrap();
    let (total, points) = (trends.series[0].total, &trends.series[0].points);
    assert_eq!((total.succeeded, total.failed, total.cancelled), (20, 1, 1));
    assert!(
        total.p50_ms.unwrap().abs_diff(1_000) <= 20 && total.p95_ms.unwrap().abs_diff(1_900) <= 38,
        "{total:?}"
    );
    assert_eq!((total.cpu_mean_ms, total.peak_memory_bytes), (Some(20), Some(30)));
    let points: Vec<_> = points.iter().map(|point| (point.at_ms, point.succeeded)).collect();
    assert_eq!(points, [(NOW_MS - HOUR_MS, 10), (NOW_MS, 10)]);

    let gap = proto::archive::gap(5, 0, NOW_MS - 9..=NOW_MS);
    node.plant(CLUSTER, NOW_MS, format::Rows::Gaps(vec![gap]));
    node.index.invalidate();
    node.index.set_scope(scope(vec![CLUSTER], Some(NOW_MS - 1)));
    let trends = node.queries.trends(TrendQuery::default()).await.unwrap();
    let series: Vec<_> = trends.series.iter().map(|series| (series.by, series.total.succeeded)).collect();
    assert_eq!(series, [(Grouping::Schedule, 2), (Grouping::Kind, 10)]);
    assert!(
        trends.notes[0].contains("2024-10-04 00:00 UTC") && trends.notes[1].starts_with("5 tasks"),
        "{trends:?}"
    );
    assert_eq!(node.status().gaps, [gap]);
}

#[test]
fn runs_are_sampled_and_paged() {
    let mut run = task(1, Failed, NOW_MS);
    let view = |run: &FinishedTask, step: Option<&str>, offset| {
        let view = crate::query::run_view(
            run,
            &RunQuery { step: step.map(str::to_owned), offset, omits_steps: false },
        )?;
        Ok::<Vec<u32>, proto::api::ApiError>(view.steps[0].tasks.iter().map(|task| task.index).collect())
    };
    assert_eq!(view(&run, None, 0).unwrap_err().kind, ApiErrorKind::Invalid);

    let item = |index: u32| {
        let state = if index == 25 { Failed } else { Succeeded };
        json!({"id": id(2), "index": index, "state": state, "attempt_count": 1, "submitted_ms": 0})
    };
    let step = json!({
        "step": {"name": "copy", "kind": "noop", "after": [], "for_each": true, "all_nodes": false}, "state": "failed",
        "total": 30, "running": 0, "succeeded": 29, "failed": 1, "tasks": (0..30).map(item).collect::<Vec<_>>(),
    });
    let steps = vec![serde_json::from_value(step).unwrap()];
    run.run = Some(Box::new(RunView {
        task: run.task.clone(),
        params: Default::default(),
        round: 0,
        steps,
        workflow: None,
    }));
    assert_eq!(view(&run, None, 0).unwrap(), [25].into_iter().chain(0..19).collect::<Vec<_>>());
    assert_eq!(view(&run, Some("copy"), 28).unwrap(), [28, 29]);
    assert_eq!(view(&run, Some("cpoy"), 0).unwrap_err().kind, ApiErrorKind::NotFound);
}
