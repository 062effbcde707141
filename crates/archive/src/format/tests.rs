use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use proto::job::RunView;
use proto::task::TaskState;
use serde_json::{Value, json};

use super::*;
use crate::testing::{NOW_MS, finished, piece};

/// Encodes `rows`, and returns the rows of the blocks and the lines of the file.
fn encode(rows: Rows) -> (Vec<Rows>, Vec<String>) {
    let Encoded { bytes, blocks } = Encoder::default().encode(rows, Rows::clone).unwrap();
    let (texts, result) = texts(&bytes);
    assert_eq!((texts.len(), result), (blocks.len(), Ok(())));
    for ((range, text), (written, _)) in texts.iter().zip(&blocks) {
        assert_eq!(range, written);
        assert_eq!(inflate(&bytes[range.start as usize..range.end as usize]).as_ref(), Ok(text));
    }
    let lines = texts.iter().flat_map(|(_, text)| text.lines().map(str::to_owned)).collect();
    (blocks.into_iter().map(|(_, rows)| rows).collect(), lines)
}

type Texts = Vec<(Range<u64>, String)>;

/// Returns the blocks of a file up to the first error, and that error.
fn texts(file: &[u8]) -> (Texts, Result<(), Corrupt>) {
    let mut texts = Vec::new();
    let result = read_blocks(file, |range, text| {
        texts.push((range, text.to_owned()));
        Ok(())
    });
    (texts, result)
}

fn gzip(text: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text).unwrap();
    encoder.finish().unwrap()
}

/// Returns a record in which every field has a value other than its default.
fn elaborate() -> FinishedTask {
    let other = format!("{:032x}", 9);
    let mut task = serde_json::to_value(finished(1, TaskState::Failed, NOW_MS).task).unwrap();
    task["attempts"][0]["usage"] = json!({"cpu_ms": 5, "peak_memory_bytes": 4096, "output_bytes": 2});
    task["attempts"][0]["output"] = json!({"log_bytes": 3, "stream_bytes": 4});
    let changes = json!({
        "spec": {
            "kind": "job", "payload": [0xff, 0], "name": "n\"\n", "priority": -3, "labels": {"zone": "a"},
            "retries": {"max": 2}, "run_timeout_ms": 7, "on_lost": "fail", "idempotency_key": "k", "owner": "user:ada",
            "rules": {"job": "backup", "step": {"run": other, "step": "dump"}},
            "origin": {"schedule": "nightly", "tick_ms": 4},
            "nominal": {"local_time": "1970-01-01T01:00:00", "zone": "Europe/Berlin"},
        },
        "not_before_ms": 6, "waits_for": [{"task": other}], "note": "note", "progress": {"percent": 50},
        "steps": {"steps": [{"at_ms": 1, "state": "queued"}], "forgotten": 2}, "result": "{\"a\": 1.50}",
        "error": {"type": "E", "message": "raised"}, "run_started_ms": 8, "acknowledged": {"by": "ada", "at_ms": 9},
        "archived": true,
    });
    task.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let mut run: RunView = serde_json::from_value(json!({
        "task": task, "params": {"day": "1"}, "round": 1,
        "steps": [{
            "step": {"name": "dump", "kind": "exec", "after": [], "for_each": false, "all_nodes": false},
            "state": "failed", "total": 1, "running": 0, "succeeded": 0, "failed": 1,
            "tasks": [{"id": other, "index": 0, "state": "failed", "attempt_count": 1, "submitted_ms": 2}],
        }],
    }))
    .unwrap();
    (run.task.spec.payload, run.task.result) = (Vec::new(), None);
    FinishedTask {
        task: serde_json::from_value(task).unwrap(),
        run: Some(Box::new(run)),
        failure: serde_json::from_value(json!({"type": "F", "message": "failed"})).unwrap(),
        is_result_lost: true,
        is_revised: true,
    }
}

#[test]
fn a_task_is_rebuilt_exactly_from_its_row() {
    let (blocks, lines) = encode(Rows::Tasks(vec![elaborate()]));
    assert_eq!(blocks, [Rows::Tasks(vec![elaborate()])]);
    assert_eq!(read_task(&lines[0]), Ok(elaborate()));
    assert_eq!(
        read_task(&lines[0].replacen('{', r#"{"later":[{}],"#, 1)),
        Ok(elaborate()),
        "unknown fields are ignored"
    );
    let row: Value = serde_json::from_str(&lines[0]).unwrap();
    let columns = ["job", "step", "schedule", "is_run", "cpu_ms", "peak_memory_bytes", "payload_base64"];
    assert_eq!(
        json!(columns.map(|column| &row[column])),
        json!(["backup", "dump", "nightly", true, 5, 4096, "/wA="])
    );
    let documented = include_str!("../../../../docs/reference/archive-format.md");
    for column in row.as_object().unwrap().keys() {
        assert!(documented.contains(&format!("`{column}`")), "{column} is not documented");
    }
}

#[test]
fn the_row_of_a_plain_task_is_stable() {
    let (_, lines) = encode(Rows::Tasks(vec![finished(1, TaskState::Succeeded, 100)]));
    let expected = r#"{"id":"00000000000000000000000000000001","revision":3,"state":"succeeded","kind":"noop","node":"n1","submitted_ms":90,"started_ms":92,"finished_ms":100,"duration_ms":8,"attempt_count":1,"exit_code":0,"attempts":[{"number":1,"node":"n1","incarnation":"00000000000000000000000000000007","token":{"cluster":"000000000000000000000000000000c1","epoch":1},"grant":1,"assigned_ms":91,"started_ms":92,"ended_ms":100,"end":{"exited":{"code":0}}}]}"#;
    assert_eq!(lines, [expected]);
}

#[test]
fn environment_values_standard_input_and_checkpoints_are_never_written() {
    let rows = [
        (
            r#"{"argv":["cat"],"env":{"KEY":"hunter2"},"stdin":"hunter2"}"#,
            r#"{"argv":["cat"],"env":{"KEY":""},"cwd":null}"#,
        ),
        (r#"{"argv":["cat"],"later":"hunter2"}"#, ""),
        ("hunter2", ""),
    ];
    for (payload, expected) in rows {
        let mut record = elaborate();
        (record.task.spec.kind, record.task.spec.payload) = ("exec".to_owned(), payload.into());
        record.task.checkpoint = proto::progress::Checkpoint::new("hunter2").ok();
        record.run.as_mut().unwrap().task = record.task.clone();
        let (blocks, lines) = encode(Rows::Tasks(vec![record]));
        let read = read_task(&lines[0]).unwrap();
        assert!(!lines[0].contains("hunter2"), "{}", lines[0]);
        assert_eq!((read.task.spec.payload.as_slice(), &read.task.checkpoint), (expected.as_bytes(), &None));
        assert_eq!(blocks, [Rows::Tasks(vec![read])]);
    }
}

#[test]
fn tasks_are_sorted_into_blocks() {
    let tasks = (0..300).map(|n| finished(n, TaskState::Succeeded, NOW_MS - n as u64)).collect();
    let (blocks, lines) = encode(Rows::Tasks(tasks));
    assert_eq!((blocks.len(), lines.len()), (2, 300));
    assert!(lines.iter().map(|line| read_task(line).unwrap().task.finished_ms).is_sorted());
}

#[test]
fn only_plain_successes_and_cancellations_are_bulk() {
    let with = |state, change: fn(&mut FinishedTask)| {
        let mut record = finished(1, state, NOW_MS);
        change(&mut record);
        is_bulk(&record)
    };
    assert!(with(TaskState::Succeeded, |_| ()) && with(TaskState::Cancelled, |_| ()));
    assert!(!with(TaskState::Failed, |_| ()));
    assert!(!with(TaskState::Succeeded, |record| record.is_revised = true));
    assert!(!with(TaskState::Succeeded, |record| record.task.spec.origin = elaborate().task.spec.origin));
    assert!(!with(TaskState::Succeeded, |record| record.task.spec.rules = elaborate().task.spec.rules));
}

#[test]
fn output_is_text_unless_it_is_not_utf_8() {
    let long = "€".repeat(30_000);
    let rows: [(&[u8], &[bool]); 5] = [
        (b"", &[true]),
        (long.as_bytes(), &[true, true]),
        (&long.as_bytes()[1..9], &[false, true]),
        (b"\x80\xff\x00", &[false]),
        (b"\x80", &[false]),
    ];
    for (bytes, is_text) in rows {
        let (_, lines) =
            encode(Rows::Output(vec![OutputRow::new(&"n1".parse().unwrap(), piece(1, 5, bytes, true))]));
        assert_eq!(lines.iter().map(|line| line.contains("\"text\"")).collect::<Vec<_>>(), is_text);
        let mut joined = Vec::new();
        for (index, row) in lines.iter().map(|line| read_output(line).unwrap()).enumerate() {
            assert_eq!((row.offset, row.is_last), (5 + joined.len() as u64, index + 1 == lines.len()));
            joined.extend(row.bytes);
        }
        assert_eq!(joined, bytes);
    }
}

#[test]
fn the_blocks_before_a_damaged_one_are_read_without_remnants_of_each_other() {
    let lines = ["a long first block\n", "", "short\n"];
    let mut file = lines.map(|text| gzip(text.as_bytes())).concat();
    file.extend(gzip(b"\xff\n"));
    file.extend(gzip(b"unreachable\n"));
    let (texts, result) = texts(&file);
    assert_eq!(texts.iter().map(|(_, text)| text.as_str()).collect::<Vec<_>>(), lines);
    assert_eq!(result, Err(Corrupt("a block is not UTF-8".to_owned())));
}

#[test]
fn damaged_files_and_bombs_are_rejected() {
    let good = gzip(b"{}\n");
    let mut flipped = good.clone();
    flipped[good.len() - 6] ^= 1;
    let rows = [
        ("empty", Vec::new()),
        ("not gzip", b"{\"id\": \"not compressed\"}\n".to_vec()),
        ("truncated", good[..good.len() - 1].to_vec()),
        ("wrong checksum", flipped),
        ("trailing bytes", [good.as_slice(), b"x"].concat()),
        ("not UTF-8", gzip(b"\xff\n")),
        ("too many lines", gzip(&[b'\n'; 70_000])),
        ("too large", gzip(&vec![b' '; BLOCK_BYTES_MAX + 1])),
    ];
    for (name, file) in rows {
        assert!(texts(&file).1.is_err(), "{name}");
    }
    assert!(inflate(&good).is_ok() && read_task("{}").is_err());
}
