use proto::job::{Job, ParamType};
use proto::task::Condition;

use super::*;

const BACKUP: &str = r#"
    [job.backup]
    timeout = "2h"
    defaults = { retries = 2, user = "backup", env = { A = "1", B = "1" }, parallel = 2 }
    params.volume = "v1"
    params.level = { min = 0, max = 9 }
    params.hosts = ["a", "b"]
    params.dry = false
    step.list = { command = ["sh", "-c", 'ls "$1" ${volume} | awk "{print}"', "sh", "{volume}", "{{x}}"] }
    step.copy = { command = ["copy", "{item}"], for_each = "{steps.list}", env = { B = "2" }, retries = 0 }
    step.check = { kind = "shop.check", payload = { copies = "{steps.copy.0}" }, after = ["list"] }
    step.alert = { kind = "pager", worker = false, after = { copy = "failure", check = "always" } }

    [schedule.nightly]
    cron = "@every 24h"
    job = "backup"
    param = { level = 3, hosts = ["c", "d"] }
"#;

fn backup(config: &ClusterConfig) -> &Job {
    &config.workload.jobs[&"backup".parse().expect("valid")]
}

#[test]
fn steps_keep_their_order_and_get_the_defaults_that_apply() {
    let config = good(BACKUP);
    let job = backup(&config);
    let params: Vec<_> =
        job.params.iter().map(|it| (&*it.name, it.value_type, it.default.as_deref())).collect();
    let expected = [
        ("volume", ParamType::String, Some("v1")),
        ("level", ParamType::Integer, None),
        ("hosts", ParamType::List, Some("a,b")),
        ("dry", ParamType::Boolean, Some("false")),
    ];
    assert_eq!(params, expected);
    let steps = job.steps.iter().map(|step| {
        let after: Vec<_> = step.after.iter().map(|it| (&*it.step, it.on)).collect();
        let rules = step.task.rules();
        (&*step.name, step.task.retries.max, rules.worker, rules.fan_out.and_then(|it| it.parallel), after)
    });
    let expected = [
        ("list", 2, false, None, vec![]),
        ("copy", 0, false, Some(2), vec![("list", Condition::Success)]),
        ("check", 2, true, None, vec![("list", Condition::Success), ("copy", Condition::Success)]),
        ("alert", 2, false, None, vec![("copy", Condition::Failure), ("check", Condition::Always)]),
    ];
    assert_eq!(steps.collect::<Vec<_>>(), expected);
    let copy: ExecPayload = serde_json::from_slice(&job.steps[1].task.payload).expect("a command");
    assert_eq!(
        serde_json::json!([copy.user, copy.env]),
        serde_json::json!(["backup", { "A": "1", "B": "2" }])
    );
    let exported = written(&config.workload);
    let (definition, _) = BACKUP.split_once("[schedule").expect("the job comes first");
    assert_eq!(good(&format!("{definition}{exported}")), config, "{exported}");
}

#[test]
fn every_error_in_a_job_has_its_line() {
    let errors = parse(include_str!("wrong-jobs.toml"), NOW_MS).expect_err("invalid");
    insta::assert_snapshot!(errors.to_string());
}

#[test]
fn new_sections_and_expressions_need_the_third_level() {
    for text in [
        "job.j.step.s.kind = 'noop'",
        "notify.ops.webhook = 'http://127.0.0.1:9/'",
        "schedule.s = { cron = '@reboot', kind = 'noop' }",
        "schedule.s = { cron = '@every 5s', kind = 'noop' }",
        "schedule.s = { cron = '@daily', kind = 'noop', all_nodes = false }",
    ] {
        let config = good(text);
        assert!(config.workload_feature().level() == level::THIRD && !config.workload.is_empty(), "{text}");
        assert!(vip::config::parse(text).is_ok(), "{text}");
    }
    assert!(parse("[job]", NOW_MS).is_err() && parse("[notify]", NOW_MS).is_err());
}

#[test]
fn defaults_cannot_multiply_the_size_of_the_file_without_limit() {
    let steps: String = (0..1_000).map(|n| format!("step.s{n}.command = ['x']\n")).collect();
    let text = format!("[job.j]\ndefaults.stdin = '{}'\n{steps}", "x".repeat(15_000));
    let errors = parse(&text, NOW_MS).expect_err("too large");
    assert!(errors.0.len() == 1 && errors.0[0].what.contains("too large"), "{errors}");
}

#[test]
fn differences_name_steps_and_hide_confidential_values() {
    let old = format!(
        "{BACKUP}\n[job.gone]\nstep.a.kind = 'noop'\n[notify.ops]\nwebhook = 'http://127.0.0.1:9/old'"
    );
    let new = BACKUP
        .replace("max = 9", "max = 5")
        .replace("B = \"2\"", "B = \"secret\"")
        .replace("level = 3", "level = 4")
        .replace("step.alert", "step.page")
        .replace("2h", "3h");
    let new = format!("{new}\n[notify.ops]\nwebhook = 'http://127.0.0.1:9/secret'\noutput = true");
    let (old, new) = (good(&old).workload, good(&new).workload);
    let lines = diff(&PresentWorkload::from(&old), &new);
    let expected = [
        r#"job backup: timeout "2h" → "3h""#,
        "job backup: parameter level: max 9 → 5",
        "job backup: step alert: removed",
        "job backup: step copy: env.B changed",
        "job backup: step page: new",
        r#"job backup: step page: kind "pager""#,
        "job backup: step page: retries 2",
        r#"job backup: step page: after { copy = "failure", check = "always" }"#,
        "job gone: removed",
        "schedule nightly: param.level changed",
        "notify ops: output none → true",
        "notify ops: delivery settings changed",
    ];
    assert_eq!(lines, expected);
    assert_eq!(diff(&PresentWorkload::from(&new), &new), Vec::<String>::new());
}

#[test]
fn the_examples_in_the_manual_are_valid() {
    let manual = include_str!("../../../../../docs/concepts/jobs.md");
    let blocks = manual.split("```toml\n").skip(1).filter_map(|rest| Some(rest.split_once("```")?.0));
    let config = good(&blocks.collect::<String>());
    assert!(backup(&config).steps.len() > 1);
}

#[test]
fn a_subscription_to_a_condition_requires_the_fourth_level_and_appears_in_the_diff() {
    for key in ["backlog_after", "failing_after", "degraded_after"] {
        let text = format!("[notify.ops]\nwebhook = 'http://127.0.0.1:1'\nevents = []\n{key} = '1m'");
        let config = parse(&text, NOW_MS).unwrap();
        assert_eq!(config.workload_feature().level(), level::FOURTH);
        assert!(crate::diff(&Default::default(), &config.workload).concat().contains(key));
    }
}

#[test]
fn every_error_in_a_cleanup_or_a_branch_has_its_line() {
    let errors = parse(include_str!("wrong-flow.toml"), NOW_MS).expect_err("invalid");
    insta::assert_snapshot!(errors.to_string());
}

#[test]
fn each_key_for_cleanups_and_branches_requires_the_fourth_level_and_appears_in_the_diff() {
    for (keys, shown) in [
        ("undoes = 'a'", r#"undoes "a""#),
        (
            "when = { value = '{steps.a}', less_than = 0.5 }",
            r#"when [{ value = "{steps.a}", less_than = 0.5 }]"#,
        ),
        ("allow_failure = [3]", "allow_failure [3]"),
        ("after = { a = 'success_or_skipped' }", r#"after { a = "success_or_skipped" }"#),
        ("capture = 'lines'", r#"capture "lines""#),
    ] {
        let config =
            good(&format!("[job.j]\nstep.a.command = ['a']\nstep.b = {{ command = ['b'], {keys} }}"));
        assert_eq!(config.workload_feature().level(), level::FOURTH, "{keys}");
        let lines = diff(&Default::default(), &config.workload);
        assert!(lines.contains(&format!("job j: step b: {shown}")), "{lines:#?}");
    }
}

#[test]
fn a_cleanup_follows_the_fan_out_of_its_setup_and_replaces_always() {
    let text = "[job.backup]\ndefaults = { all_nodes = true, parallel = 1, stop_on_failure = true }\n\
                step.a = { command = ['a'], parallel = 2 }\nstep.b = { command = ['b'], undoes = 'a' }";
    let config = good(text);
    let fan_out = backup(&config).steps[1].task.rules().fan_out.expect("inherited");
    assert_eq!((fan_out.all_nodes, fan_out.parallel, fan_out.stop_on_failure), (true, Some(2), false));
    assert_eq!(config.job_warnings(), [""; 0]);
    let warnings = good(&text.replace("undoes = 'a'", "after = { a = 'always' }")).job_warnings();
    assert!(matches!(&warnings[..], [one] if one.starts_with("job.backup.step.b.after: ")), "{warnings:?}");
}

#[test]
fn each_key_for_rollbacks_and_reboots_requires_the_fifth_level_and_appears_in_the_diff() {
    let job = "[job.j]\nnode_by_node = true\nstep.a.command = ['a']\nstep.c.command = ['c']\n\
               step.b = { command = ['b'], undoes = 'a' }\n";
    for (from, to, shown) in [
        ("true", "true\nparallel = 2", "parallel 2"),
        ("true", "true\nmax_failures = 0", "max_failures 0"),
        ("= 'a'", "= 'a', on = 'failure'", r#"on "failure""#),
        ("= 'a'", "= 'a', on = 'always'", r#"undoes "a""#),
        ("['a']", "['a']\nstep.a.survives_reboot = false", "survives_reboot false"),
        ("['c']", "['c']\nstep.c.reboot = true", r#"reboot "10m""#),
        ("['c']", "['c']\nstep.c.reboot = '1h'", r#"reboot "1h""#),
        ("['c']", "['c']\nstep.c.once = true", "once true"),
    ] {
        let config = good(&job.replace(from, to));
        assert_eq!(config.workload_feature().level(), level::FIFTH, "{to}");
        let lines = diff(&Default::default(), &config.workload);
        assert!(lines.concat().contains(shown), "{lines:#?}");
    }
}

#[test]
fn a_date_parameter_requires_the_seventh_level_and_has_no_other_source() {
    let job = |keys: &str| {
        format!(
            "[job.j]\nstep.a = {{ command = ['a', '{{day}}'], once = true }}\nparams.day = {{ {keys} }}\n\
             [schedule.s]\ncron = '@daily'\njob = 'j'"
        )
    };
    let config = good(&job("from = 'date'"));
    assert_eq!(config.workload_feature().level(), level::SEVENTH);
    let lines = diff(&Default::default(), &config.workload);
    assert!(lines.concat().contains(r#"from "date""#), "{lines:#?}");
    for (keys, message) in [
        ("from = 'today'", r#"expected one of "date""#),
        ("from = 'date', default = '2026-01-01'", "cannot combine"),
        ("from = 'date', type = 'list'", "cannot combine"),
    ] {
        let errors = parse(&job(keys), NOW_MS).expect_err(keys);
        assert!(errors.0.len() == 1 && errors.0[0].what.contains(message), "{keys}: {errors}");
    }
}

#[test]
fn keys_for_rollbacks_and_reboots_that_cannot_work_are_rejected() {
    let rollback = "step.b = { command = ['b'], undoes = 'a', on = 'failure' }";
    let reboot = "step.r = { command = ['r'], reboot = true, label.node = 'n1', after = ['a'] }";
    for (keys, message) in [
        ("parallel = 2", "requires node_by_node"),
        ("node_by_node = true\nmax_failures = 51", "0 to 50"),
        ("step.a.on = 'failure'", "on requires undoes"),
        ("step.a.survives_reboot = true", "another one undoes"),
        ("step.a.reboot = true", "could reboot any node"),
        ("step.a.reboot = true\nstep.a.all_nodes = true", "all nodes together"),
        ("step.b = { command = ['b'], for_each = '{steps.a}', once = true }", "the items can change"),
        (&format!("step.a.once = true\n{rollback}"), "remove once"),
        (&format!("{rollback}\nstep.c = {{ command = ['c'], after = ['b'] }}"), "only a cleanup can follow"),
        (&format!("{rollback}\n{reboot}"), "would invalidate step a"),
    ] {
        let errors = parse(&format!("[job.j]\nstep.a.command = ['a']\n{keys}"), NOW_MS).expect_err(keys);
        assert!(errors.0.len() == 1 && errors.0[0].what.contains(message), "{keys}: {errors}");
    }
}

#[test]
fn a_failure_step_as_a_rollback_and_a_step_after_only_a_cleanup_cause_warnings() {
    let job = "[job.j]\nstep.a.command = ['a']\nstep.b = { command = ['b'], undoes = 'a' }\n";
    for (name, after, expected) in [
        ("rollback", "{ a = 'failure' }", Some(r#"on = "failure""#)),
        ("alert", "{ a = 'failure' }", None),
        ("upload", "['b']", Some("only on a cleanup")),
        ("upload", "['a', 'b']", None),
    ] {
        let warnings =
            good(&format!("{job}step.{name} = {{ command = ['c'], after = {after} }}")).job_warnings();
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{name}: {warnings:?}");
        assert!(warnings.concat().contains(expected.unwrap_or_default()), "{warnings:?}");
    }
}

#[test]
fn once_causes_a_warning_before_a_rollback_and_on_each_node() {
    let job = "[job.j]\nstep.dump = { command = ['a'], once = true }\nstep.b = { command = ['b'], after = ['dump'] }\n\
               step.c = { command = ['c'], after = ['b'] }\n";
    for (line, expected) in [
        ("step.d = { command = ['d'], undoes = 'c', on = 'failure' }", Some("dump.once: a resumed run")),
        ("step.d = { command = ['d'], undoes = 'c' }", None),
        ("node_by_node = true", Some("dump.once: with node_by_node")),
    ] {
        let warnings = good(&format!("{job}{line}")).job_warnings();
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{line}: {warnings:?}");
        assert!(warnings.concat().contains(expected.unwrap_or_default()), "{warnings:?}");
    }
    let job = job.replace(", once = true", "") + "step.d = { command = ['d'], undoes = 'c', on = 'failure' }";
    assert!(good(&job).job_warnings().concat().contains("dump.after: a resumed run"));
}

#[test]
fn polling_and_files_of_variables_need_their_level_even_with_empty_values() {
    for (keys, feature) in [
        ("poll_timeout = '1h'", Feature::Polling),
        ("poll_on = []", Feature::Polling),
        ("env_file = ['app.env']\nfifo = false", Feature::EnvFiles),
        ("env_file = []", Feature::EnvFiles),
    ] {
        for section in ["[job.a.step.b]", "[schedule.a]\ncron = '@daily'"] {
            let text = format!("{section}\ncommand = ['true']\n{keys}");
            assert_eq!(good(&text).workload_feature(), feature, "{text}");
        }
    }
}
