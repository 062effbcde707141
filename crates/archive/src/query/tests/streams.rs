//! Output and audit entries.

use proto::AttemptId;
use proto::audit::{AuditEntry, AuditFilter};
use proto::task::Attempt;

use super::*;
use crate::format::OutputRow;

#[tokio::test(start_paused = true)]
async fn output_is_assembled_from_pieces() {
    let node = Fixture::new().await;
    let of = |number| AttemptId { task: id(number), number: 1 };
    let pieces = [
        (1, NOW_MS, 0, "whole", true),
        // An earlier task had the same ID.
        (1, NOW_MS - DAY_MS, 0, "another output", true),
        (2, NOW_MS, 0, "abc", false),
        (2, NOW_MS, 0, "abcde", false),
        (2, NOW_MS, 4, "efg", false),
        (2, NOW_MS, 20, "xyz", false),
        (2, NOW_MS, 23, "", true),
        (3, NOW_MS, 0, "cut", false),
    ];
    for (file, (number, started_ms, offset, text, is_last)) in (0..).zip(pieces) {
        let (writer, bytes) = ("n1".parse().unwrap(), text.as_bytes().to_vec());
        let row = OutputRow { attempt: of(number), node: writer, started_ms, offset, bytes, is_last };
        node.plant(CLUSTER, NOW_MS + file, format::Rows::Output(vec![row]));
    }
    let ended = task(9, TaskState::Succeeded, NOW_MS + 9).task.attempts.remove(0);
    let running = Attempt { end: None, ended_ms: None, ..ended.clone() };
    let elsewhere = Attempt { node: "n2".parse().unwrap(), ..ended.clone() };
    let rows = [
        (1, &ended, 0, 99, Some((0, "whole", true))),
        (1, &ended, 1, 2, Some((1, "ho", false))),
        (1, &ended, 0, 0, Some((0, "", false))),
        (1, &ended, u64::MAX, 99, Some((u64::MAX, "", true))),
        (1, &elsewhere, 0, 99, None),
        (2, &ended, 0, 99, Some((0, "abcdefg", false))),
        (2, &ended, 2, 4, Some((2, "cdef", false))),
        (2, &running, 7, 99, Some((20, "xyz", true))),
        (3, &ended, 0, 99, Some((0, "cut", true))),
        (3, &running, 3, 99, Some((3, "", false))),
        (4, &ended, 0, 99, None),
    ];
    for (row, (number, record, offset, bytes_max, expected)) in rows.into_iter().enumerate() {
        let chunk = node
            .queries
            .output(of(number), record.clone(), crate::OutputSource::Runner, offset, bytes_max)
            .await
            .unwrap();
        let chunk =
            chunk.as_ref().map(|chunk| (chunk.offset, str::from_utf8(&chunk.bytes).unwrap(), chunk.complete));
        assert_eq!(chunk, expected, "row {row}");
    }
}

#[tokio::test(start_paused = true)]
async fn audit_entries_are_merged_without_repeated_uploads() {
    let node = Fixture::new().await;
    let entry = |at_ms: u64| -> AuditEntry {
        let (who, answer) = if at_ms == 2 { ("user:bob", "refused") } else { ("user:ada", "done") };
        let on = [id(at_ms << 16)];
        let entry = json!({"at_ms": at_ms, "node": "n1", "who": who, "from": "unix", "call": "cancel", "on": on, "answer": answer});
        serde_json::from_value(entry).unwrap()
    };
    for (file, times) in (0..).zip([&[1, 3, 3][..], &[2, 4], &[1, 3, 3, 5]]) {
        node.plant(CLUSTER, NOW_MS + file, format::Rows::Audit(times.iter().copied().map(entry).collect()));
    }
    type Row = (fn(&mut AuditFilter), &'static [u64], bool);
    let rows: [Row; 6] = [
        (|_| {}, &[5, 4, 3, 3, 2, 1], false),
        (|f| f.limit = Some(2), &[5, 4], true),
        (|f| (f.since_ms, f.until_ms) = (Some(2), Some(4)), &[3, 3, 2], false),
        (|f| f.who = Some("bob".to_owned()), &[2], false),
        (|f| f.refused = true, &[2], false),
        (|f| f.on = Some("00040".to_owned()), &[4], false),
    ];
    for (row, (change, times, more)) in rows.into_iter().enumerate() {
        let mut filter = AuditFilter::default();
        change(&mut filter);
        let page = node.queries.audit(filter).await.unwrap();
        let found: Vec<u64> = page.entries.iter().map(|entry| entry.at_ms).collect();
        assert_eq!((&found[..], page.more), (times, more), "row {row}");
    }
}
