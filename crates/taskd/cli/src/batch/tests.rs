//! Tests of the batch file parser with realistic input.

use std::collections::BTreeMap;

use proto::task::{Condition, Dependency, Limit};

use super::*;

fn read(text: &str) -> Result<Vec<Item>, String> {
    parse(std::io::Cursor::new(text.to_owned()))
}

#[test]
fn a_graph_in_any_order_is_put_in_order() {
    let text = r#"
        {"ref": "c", "kind": "noop", "after": {"b": "always", "a": "failure"}}
        {"ref": "b", "kind": "noop", "after": {"a": "success"}, "locks": ["disk"], "limits": {"pool": 4}}

        {"ref": "a", "command": ["true"], "delay": "90s", "retries": 2, "no_retry_on": [2]}
    "#;
    let items = read(text).unwrap();
    let names: Vec<_> = items.iter().map(|item| (item.name.as_deref().unwrap(), item.position)).collect();
    assert_eq!(names, [("a", 5), ("b", 3), ("c", 2)]);
    let (a, b) = (items[0].submission.id, items[1].submission.id);
    let after = &items[2].submission.spec.rules().after;
    let expected =
        [Dependency { task: b, on: Condition::Always }, Dependency { task: a, on: Condition::Failure }];
    assert_eq!(*after, expected);
    let rules = items[0].submission.spec.rules();
    assert_eq!((rules.delay_ms, rules.permanent_exit_codes.as_slice()), (Some(90_000), &[2][..]));
    let limit = |key: &str, max| Limit { key: key.to_owned(), max };
    assert_eq!(items[1].submission.spec.rules().limits, [limit("disk", 1), limit("pool", 4)]);
}

#[test]
fn what_is_wrong_is_said_with_its_line() {
    let rows = [
        ("", "the file contains no tasks"),
        ("{\"kind\": \"noop\"}\n{\"kinds\": 1}", "line 2: unknown field `kinds`: did you mean `kind`?"),
        ("{}", "line 1: missing command: set \"command\""),
        ("{\"kind\": \"noop\", \"after\": {\"x\": \"success\"}}", "neither a \"ref\" in this file nor"),
        (
            "{\"kind\": \"noop\", \"ref\": \"a\", \"after\": {\"a\": \"always\"}}",
            "line 1: the task depends on itself",
        ),
        (
            r#"{"ref": "report", "kind": "noop", "after": {"a": "success"}}
               {"ref": "a", "kind": "noop", "after": {"b": "success"}}
               {"ref": "b", "kind": "noop", "after": {"a": "success"}}"#,
            "lines 2, 3 form a dependency cycle",
        ),
        (
            r#"{"ref": "a", "kind": "noop"}
               {"kind": "noop", "after": {"a": "success", "a": "failure"}}"#,
            "line 2: \"after\" lists the same task twice",
        ),
        ("{\"kind\": \"noop\", \"after\": [\"copy-*\"]}", "does not match any \"ref\" in this file"),
        (
            "{\"kind\": \"noop\", \"ref\": \"a\"}\n{\"kind\": \"noop\", \"ref\": \"a\"}",
            "is already used by line 1",
        ),
        ("{\"kind\": \"noop\", \"priority\": 500}", "line 1: priority 500"),
        (
            "{\"kind\": \"noop\", \"after\": {\"a\": \"maybe\"}}",
            "is not one of \"success\", \"failure\", \"always\"",
        ),
        ("{\"kind\": \"noop\", \"at\": \"tomorrow\"}", "expected a timestamp such as 2026"),
        (
            "{\"kind\": \"noop\"}\n\n{\"kind\": \"noop\", \"retrys\": 1}",
            "line 3: unknown field `retrys`: did you mean `retries`?",
        ),
        ("{\"kind\": \"noop\"}\n{\"kind\" \"noop\"}", "line 2, column 9: expected `:`"),
        ("{\"kind\": \"noop\", \"kind\": \"noop\"}", "line 1: duplicate field `kind`"),
        ("{\"kind\": \"noop\"}\n  {\"kind\": noop}", "line 2, column 13: expected ident"),
        (
            "[\n {\"kind\": \"noop\",\n  \"delay\": 5\n }]",
            "line 3: `delay`: missing unit in duration 5: add one, such as 5s (in the task starting on line 2)",
        ),
        ("{“kind”: “noop”}", "line 1, column 2: key must be a string (“ is not a valid JSON quote; use \")"),
        ("{'kind': 'noop'}", "' is not a valid JSON quote"),
        (
            "{\"command\": [\"true\"], \"resources\": {\"memory\": 5}}",
            "`resources`: unknown field `memory`: did you mean",
        ),
        ("{\"kind\": \"noop\", \"idempotency_key\": \"\"}", "line 1: the idempotency key is empty"),
    ];
    for (text, expected) in rows {
        let said = read(text).unwrap_err();
        assert!(said.contains(expected), "{text:?}: {said}");
    }
}

#[test]
fn a_text_from_windows_and_numbers_of_any_length_arrive_as_they_were_written() {
    let items =
        read("\u{feff}{\"kind\": \"noop\", \"payload\": {\"id\": 12345678901234567890123, \"b\": 1.0}}\r\n")
            .unwrap();
    let payload = String::from_utf8(items[0].submission.spec.payload.clone()).unwrap();
    assert_eq!(payload, "{\"id\": 12345678901234567890123, \"b\": 1.0}");
}

#[test]
fn one_task_in_every_spelling() {
    let plain = r#"{"ref": "a", "kind": "noop"}
        {"name": "b", "command": ["sleep", "5"], "retries": 2, "priority": 5, "labels": {"rack": "7"}, "env": {"PORT": "80"},
         "after": {"a": "success"}, "at": "2026-12-01T03:00:00Z", "no_retry_on": [2], "locks": ["disk"]}"#;
    let spelled = r#"[{"ref": "a", "kind": "noop", "name": null, "labels": {"x": null}, "after": null,},
        {"name": "b", "command": ["sleep", 5], "retries": 2.0, "priority": "5", "labels": {"rack": 7}, "env": {"PORT": 80},
         "after": "a", "at": "2026-12-01 05:00:00+02:00", "no_retry_on": 2, "locks": "disk", "payload": null, "delay": null},
        ]"#;
    let specs = |text: &str| {
        let items = read(text).unwrap();
        let a = items[0].submission.id;
        let mut specs: Vec<_> = items.into_iter().map(|item| item.submission.spec).collect();
        let after = std::mem::take(&mut specs[1].rules.get_or_insert_default().after);
        assert_eq!(after, [Dependency { task: a, on: Condition::Success }]);
        specs
    };
    assert_eq!(specs(plain), specs(spelled));
}

/// Returns the indices of each item's dependencies, with joins resolved to their own dependencies.
fn waited_for(items: &[Item]) -> Vec<Vec<usize>> {
    let places: BTreeMap<_, _> =
        items.iter().enumerate().map(|(index, item)| (item.submission.id, index)).collect();
    let mut waited: Vec<Vec<usize>> = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let mut all = Vec::new();
        for dependency in &item.submission.spec.rules().after {
            let on = places[&dependency.task];
            assert!(on < index, "what a task waits for is submitted before it");
            if items[on].join { all.extend(&waited[on]) } else { all.push(on) }
        }
        waited.push(all);
    }
    waited
}

#[test]
fn one_final_step_waits_for_thousands() {
    for (copies, joins) in [(64, 0), (65, 2), (500, 8), (10_000, 157 + 3)] {
        let mut text: String =
            (0..copies).map(|n| format!("{{\"ref\": \"copy-{n}\", \"kind\": \"noop\"}}\n")).collect();
        text.push_str(
            "{\"ref\": \"copy\", \"kind\": \"noop\", \"after\": [\"copy-*\"], \"idempotency_key\": \"k\"}",
        );
        let items = read(&text).unwrap();
        assert_eq!(items.iter().filter(|item| item.join).count(), joins, "{copies} copies");
        let last = items.len() - 1;
        assert_eq!(items[last].name.as_deref(), Some("copy"));
        for item in &items {
            item.submission.spec.check().unwrap();
        }
        let mut all = waited_for(&items).pop().unwrap();
        all.sort_unstable();
        let copies: Vec<_> = (0..last).filter(|&index| !items[index].join).collect();
        assert_eq!(all, copies, "each once");
    }
    let text: String = (0..10_001).map(|n| format!("{{\"ref\": \"c{n}\", \"kind\": \"noop\"}}\n")).collect();
    let said = read(&(text + "{\"kind\": \"noop\", \"after\": [\"c*\"]}")).unwrap_err();
    assert_eq!(said, "line 10002: the task has 10001 dependencies; the limit is 10000");
}

#[test]
fn patterns_in_every_line_are_limited() {
    let first: String = (0..2_000).map(|n| format!("{{\"ref\": \"a{n}\", \"kind\": \"noop\"}}\n")).collect();
    let said = read(&(first + &"{\"kind\": \"noop\", \"after\": [\"a*\"]}\n".repeat(2_000))).unwrap_err();
    assert!(
        said.starts_with("line 3001: the total number of dependencies exceeds the limit of 2000000"),
        "{said}"
    );
}

#[test]
fn an_error_quotes_only_the_ends_of_a_long_value() {
    let said =
        read(&format!("{{\"kind\": \"noop\", \"retries\": \"{}\"}}", "x".repeat(100_000))).unwrap_err();
    assert!(said.starts_with("line 1: `retries`") && said.ends_with("is not an integer"), "{said}");
    assert!(said.len() < 1_100, "{}", said.len());
}
