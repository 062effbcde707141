//! `taskd vip` and `taskd config` against a fake node with fixed responses.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::cli_support::{FakeNode, UNREADABLE, run};

const FILE: &str = "[service.iscsi]\nvips = [{ address = \"172.0.20.241/24\", interface = \"storage\" }]\n";

#[test]
fn what_people_see_of_services() {
    let node = FakeNode::start();
    let (code, list, _) = node.run(&["vip", "list"]);
    assert_eq!(code, 0);
    for text in [
        "SERVICE  STATE",
        "iscsi    held     n1",
        "nfs      BLOCKED  n1",
        "172.0.20.241/24 on storage",
        "nfs: 52:54:00:12:34:56 answers",
        "hint: take it off the other machine",
        "note: DRY RUN on n1",
        "n3       ",
        "kernel update",
    ] {
        assert!(list.contains(text), "should say {text:?}:\n{list}");
    }
    let (code, shown, _) = node.run(&["vip", "show", "iscsi"]);
    assert_eq!(code, 0);
    for text in ["holder   n1", "order    n1, n2: n1 is preferred", "dry run", "took it"] {
        assert!(shown.contains(text), "should say {text:?}:\n{shown}");
    }
    let (code, why, _) = node.run(&["vip", "why", "nfs"]);
    assert_eq!(
        (code, why.as_str()),
        (0, "BLOCKED: one reason\n  n1 is preferred\nhint: take it off the other machine\n")
    );
    for command in ["show", "why"] {
        let (code, _, error) = node.run(&["vip", command, "ftp"]);
        assert_eq!(
            (code, error.as_str()),
            (4, "taskd: service ftp not found; available services: iscsi, nfs\n")
        );
    }
    let (code, _, error) = node.run(&["vip", "show", "No_Name"]);
    assert_eq!(code, 2, "{error}");
}

/// The outcome is unknown, so the error names a command that shows it.
#[test]
fn an_order_whose_answer_is_lost() {
    let node = FakeNode::start();
    for (args, says) in [
        (
            vec!["vip", "move", "nfs", "--to", "n2"],
            "check the result with taskd vip why nfs; it is safe to rerun the original command",
        ),
        (
            vec!["vip", "move", "nfs"],
            "check the result with taskd vip why nfs; rerunning the original command may move the service again",
        ),
    ] {
        let (code, _, error) = node.run(&args);
        assert_eq!(code, 6, "{error}");
        assert!(error.contains("may or may not have been executed") && error.contains(says), "{error}");
    }
}

/// Returns the path of every key, with `*` for user-defined names and `[]` for lists.
fn keys(value: &Value) -> BTreeSet<String> {
    let below = |name: String, value: &Value| -> Vec<String> {
        let deeper = keys(value).into_iter().map(|key| format!("{name}.{key}"));
        std::iter::once(name.clone()).chain(deeper).collect()
    };
    match value {
        Value::Object(map) => map
            .iter()
            .flat_map(|(key, value)| {
                let named = ["n1", "n2", "n3", "iscsi", "nfs"].contains(&key.as_str());
                below(if named { "*".to_owned() } else { key.clone() }, value)
            })
            .collect(),
        Value::Array(values) => values.iter().flat_map(keys).map(|key| format!("[].{key}")).collect(),
        _ => BTreeSet::new(),
    }
}

/// Every JSON output has the keys that the help documents.
#[test]
fn json_forms() {
    let node = FakeNode::start();
    let json = |args: &[&str]| -> Value {
        let (code, stdout, stderr) = node.run(&[args, &["-o", "json"]].concat());
        assert_eq!(code, 0, "{args:?}: {stderr}");
        serde_json::from_str(&stdout).unwrap()
    };
    let list = json(&["vip", "list"]);
    insta::assert_snapshot!("keys_of_the_vip_page", keys(&list).into_iter().collect::<Vec<_>>().join("\n"));
    assert_eq!(list["services"][1]["state"], "blocked");
    assert_eq!(list["services"][0]["nodes"]["n1"]["phase"], "held");
    assert_eq!(list["nodes"][0]["backend"], "dry_run");
    assert_eq!((&list["answered_by"], &list["notes"][0]), (&"n1".into(), &"DRY RUN on n1".into()));
    assert_eq!(list["drained"]["n3"]["why"], "kernel update");
    assert_eq!(list["events"][0]["what"], "took it");
    let show = json(&["vip", "show", "iscsi"]);
    assert_eq!(show["vips"][0]["interface"], "storage");
    let why = json(&["vip", "why", "nfs"]);
    assert_eq!(why["reasons"][0], "one reason");
    let moved = json(&["vip", "move", "iscsi", "--to", "n2"]);
    assert_eq!(moved["done"], "iscsi goes to n2");
    assert_eq!(json(&["vip", "drain", "n2", "--why", "x"])["done"], "n2 is drained");
    assert_eq!(json(&["vip", "undrain", "n2"])["done"], "n2 may hold services again");

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("vips.toml");
    std::fs::write(&file, FILE).unwrap();
    let file = file.to_str().unwrap();
    let check = json(&["config", "check", file]);
    assert_eq!(
        check,
        serde_json::json!({
            "services": 1, "addresses": 1, "schedules": 0, "quotas": 0, "jobs": 0, "notification_targets": 0, "warnings": [],
        })
    );
    let applied = json(&["config", "apply", file]);
    assert_eq!((&applied["revision"], &applied["changes"][0]), (&1.into(), &"service iscsi: new".into()));
    assert!(applied["warnings"][0].is_string());
    let diff = json(&["config", "diff", file]);
    let unchecked =
        "the effect on the nodes was not checked: a configuration of virtual IPs needs no such call";
    assert_eq!(diff, serde_json::json!({ "revision": 1, "changes": [], "warnings": [unchecked] }));
    let history = json(&["config", "history"]);
    assert_eq!(history[0]["revision"], 1);
    let text = json(&["config", "history", "--show", "1"]);
    assert_eq!(text["text"], FILE);
    let forms = [
        ("vip show", show),
        ("vip why", why),
        ("vip move", moved),
        ("config check", check),
        ("config diff", diff),
        ("config apply", applied),
        ("config history", history),
        ("config history --show", text),
    ];
    let forms: Vec<_> = forms
        .iter()
        .map(|(what, form)| format!("{what}: {}", keys(form).into_iter().collect::<Vec<_>>().join(" ")))
        .collect();
    insta::assert_snapshot!("keys_of_the_other_forms", forms.join("\n"));
}

#[test]
fn a_configuration_and_who_changed_it_meanwhile() {
    let node = FakeNode::start();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("vips.toml");
    let file = path.to_str().unwrap();
    std::fs::write(&path, FILE).unwrap();

    let (code, text, _) = node.run(&["config", "history"]);
    assert_eq!(
        (code, text.as_str()),
        (0, "no configuration has been applied; run taskd config apply FILE\n")
    );
    let (code, text, _) = node.run(&["config", "diff", file]);
    assert_eq!(
        (code, text),
        (
            1,
            format!(
                "service iscsi: new\nservice iscsi: + 172.0.20.241/24 on storage\nto apply these changes to revision 0: taskd config apply \
                 {file} --expect 0\n"
            )
        )
    );
    let (code, text, error) = node.run(&["config", "apply", file, "--expect", "0"]);
    assert_eq!((code, text.as_str()), (0, "service iscsi: new\nrevision 1 applied\n"));
    assert!(error.contains("warning: service.iscsi.spread"), "{error}");
    let (code, text, _) = node.run(&["config", "diff", file]);
    assert_eq!((code, text.as_str()), (0, "no changes from revision 1\n"));

    let (code, _, error) = node.run(&["config", "apply", file, "--expect", "0"]);
    assert_eq!(code, 1, "{error}");
    assert!(error.contains("revision 0 was expected, but 1 holds"), "{error}");
    let (code, text, _) = node.run(&["config", "history", "--show", "1"]);
    assert_eq!((code, text.as_str()), (0, FILE), "as it was, so that it can be applied again");
    let (code, _, _) = node.run(&["config", "history", "--show", "7"]);
    assert_eq!(code, 4);
}

/// Removing services and replacing an unreadable configuration each require an explicit option.
#[test]
fn what_an_apply_would_destroy_is_asked_for() {
    let node = FakeNode::start();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("vips.toml");
    let file = path.to_str().unwrap();
    std::fs::write(&path, FILE).unwrap();
    assert_eq!(node.run(&["config", "apply", file]).0, 0);

    std::fs::write(&path, "").unwrap();
    let (code, text, _) = node.run(&["config", "diff", file]);
    assert_eq!(code, 1);
    assert!(text.contains(&format!("taskd config apply {file} --expect 1 --remove")), "{text}");
    for expect in ["1", "any"] {
        let (code, text, error) = node.run(&["config", "apply", file, "--expect", expect]);
        assert_eq!((code, text.as_str()), (1, ""), "{error}");
        for says in
            ["revision 1 has services that are not in the file", "iscsi", "no changes were made", "--remove"]
        {
            assert!(error.contains(says), "should say {says:?}: {error}");
        }
    }
    assert_eq!(node.run(&["config", "apply", file, "--remove"]).0, 0);

    std::fs::write(&path, format!("{UNREADABLE}\n{FILE}")).unwrap();
    assert_eq!(node.run(&["config", "apply", file]).0, 0);
    std::fs::write(&path, FILE).unwrap();
    // Exit code 1 would mean a difference.
    let (code, _, error) = node.run(&["config", "diff", file]);
    assert_eq!((code, error.contains("cannot be read")), (2, true), "{error}");
    let (code, _, error) = node.run(&["config", "apply", file]);
    assert_eq!((code, error.contains("cannot be read")), (1, true), "{error}");
    let (code, _, error) = node.run(&["config", "apply", file, "--expect", "any"]);
    assert_eq!(code, 0, "{error}");
    assert_eq!(node.run(&["config", "diff", file]).0, 0);
    let (code, _, error) = node.run(&["config", "apply", file, "--expect", "none"]);
    assert_eq!((code, error.contains("`any`")), (2, true), "{error}");
}

#[test]
fn a_file_is_checked_without_any_node() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("vips.toml");
    let file = path.to_str().unwrap();
    let (code, _, error) = run(&["config", "check", file]);
    assert_eq!(code, 2);
    assert!(error.contains("cannot read"), "{error}");

    std::fs::write(&path, FILE).unwrap();
    let (code, text, _) = run(&["config", "check", file]);
    assert_eq!((code, text), (0, format!("{file}: valid: 1 service, 1 address\n")));

    // One configuration that the cluster would reject, and one that it would accept with a warning.
    std::fs::write(&path, format!("{FILE}takeover_grace = \"100ms\"\n")).unwrap();
    let (code, _, error) = run(&["config", "check", file]);
    assert_eq!(code, 2, "{error}");
    assert!(
        error.contains("session timeout of 4s") && error.contains("service.iscsi.takeover_grace"),
        "{error}"
    );
    std::fs::write(&path, format!("{FILE}spread = \"alone\"\n")).unwrap();
    let (code, _, error) = run(&["config", "check", file]);
    assert_eq!(code, 0, "{error}");
    assert!(error.contains("warning: service.iscsi.spread"), "{error}");

    std::fs::write(
        &path,
        "[service.iscsi]\nvips = [{ address = \"nonsense\", interface = \"storage\" }]\nfailbac = true\n",
    )
    .unwrap();
    for command in ["check", "diff", "apply"] {
        // Nothing listens at this address, because an invalid file is rejected before any request.
        let (code, _, error) = run(&["config", command, file, "--addr", "127.0.0.1:1"]);
        assert_eq!(code, 2, "{error}");
        for text in ["is invalid:", "line 2: service.iscsi.vips[0].address", "line 3: service.iscsi.failbac"]
        {
            assert!(error.contains(text), "should say {text:?}:\n{error}");
        }
    }
}
