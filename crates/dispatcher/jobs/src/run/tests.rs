use proto::job::{FanOut, Param, ParamType, StepDependency};
use proto::task::ExecPayload;
use serde_json::{Value, json};

use super::*;

fn step(name: &str, after: &[(&str, Condition)]) -> JobStep {
    let after = after
        .iter()
        .map(|(step, on)| StepDependency { step: (*step).to_owned(), on: *on, or_skipped: false })
        .collect();
    JobStep { after, ..JobStep::new(name, TaskSpec::new("noop", Vec::new())) }
}

fn command(name: &str) -> JobStep {
    JobStep::new(name, TaskSpec::new("exec", br#"{"argv":["true"]}"#.to_vec()))
}

/// Runs a job to completion. Returns the names of the tasks in the order of their creation.
fn play(steps: Vec<JobStep>, failing: &[&str]) -> (Run, Vec<String>) {
    let (mut run, mut names) = (Run::new(Job { steps, ..Job::default() }, BTreeMap::new()), Vec::new());
    let own = TaskSpec::new("job", Vec::new());
    while run.outcome().is_none() {
        while let Some(step) = run.next_ready(0) {
            run.prepare(step, None, &|_| Ok(None)).unwrap();
        }
        let Some((step, index)) = run.next_start(false) else { continue };
        let name = run.task(step, index, (TaskId::from_u128(0), &own), 0).0.name.unwrap();
        let id = TaskId::from_u128(names.len() as u128);
        run.created(step, index, id);
        let state = if failing.contains(&name.as_str()) { TaskState::Dead } else { TaskState::Succeeded };
        assert_eq!(run.finished(index, id, state.into()), Some(step));
        assert_eq!(
            run.finished(index, id, TaskState::Succeeded.into()),
            None,
            "a late success changes nothing"
        );
        names.push(name);
    }
    (run, names)
}

#[test]
fn handlers_run_only_after_a_failure_and_do_not_make_the_run_succeed() {
    use Condition::{Always, Failure, Success};
    let steps = || {
        vec![
            step("extract", &[]),
            step("load", &[("extract", Success)]),
            step("alert", &[("load", Failure)]),
            step("escalate", &[("alert", Failure)]),
            step("clean", &[("load", Always)]),
        ]
    };
    for (failing, expected) in [
        (&[][..], "extract load clean"),
        (&["extract"], "extract alert clean"),
        (&["load", "alert"], "extract load alert escalate clean"),
    ] {
        let (run, names) = play(steps(), failing);
        assert_eq!((names.join(" ").as_str(), run.outcome()), (expected, Some(failing.is_empty())));
    }
}

#[test]
fn a_fan_out_stops_after_a_failure_only_if_told_to() {
    for (stop_on_failure, expected) in [(false, "each[0] each[1] each[2]"), (true, "each[0] each[1]")] {
        let mut each = JobStep { for_each: Some("[1,2,3]".to_owned()), ..step("each", &[]) };
        let mut fan_out = FanOut::default();
        fan_out.stop_on_failure = stop_on_failure;
        each.task.rules.get_or_insert_default().fan_out = Some(fan_out);
        let (run, names) = play(vec![each, step("next", &[("each", Condition::Success)])], &["each[1]"]);
        assert_eq!((names.join(" ").as_str(), run.state(1, false)), (expected, StepState::Skipped));
    }
}

#[test]
fn an_empty_list_succeeds_without_tasks() {
    let each = JobStep { for_each: Some("[]".to_owned()), ..step("each", &[]) };
    assert_eq!(play(vec![each, step("next", &[("each", Condition::Success)])], &[]).1, ["next"]);
}

/// Builds the task of a step that follows a step `a` with this result.
fn filled(task: TaskSpec, result: &str) -> Result<Value, String> {
    let param = Param { name: "level".to_owned(), value_type: ParamType::Integer, ..Param::default() };
    let steps = vec![step("a", &[]), JobStep { task, ..step("b", &[("a", Condition::Success)]) }];
    let job = Job { steps, params: vec![param], ..Job::default() };
    let mut run = Run::new(job, [("level".to_owned(), "7".to_owned())].into());
    run.restore(Mode::Normal, [(0, None, TaskId::from_u128(1), TaskState::Succeeded.into())]);
    run.prepare(1, None, &|_| Ok(Some(result.to_owned()))).map_err(|error| error.to_string())?;
    let (task, problem) = run.task(1, None, (TaskId::from_u128(0), &TaskSpec::new("job", Vec::new())), 0);
    problem.map_or_else(|| Ok(serde_json::from_slice(&task.payload).unwrap()), Err)
}

#[test]
fn values_fill_whole_arguments_and_are_never_expanded_again() {
    let argv = |argv: &[&str], result: &str| {
        let command =
            ExecPayload { argv: argv.iter().map(|it| (*it).to_owned()).collect(), ..ExecPayload::default() };
        filled(TaskSpec::new("exec", serde_json::to_vec(&command).unwrap()), result)
            .map(|it| it["argv"].clone())
    };
    assert_eq!(
        argv(&["p", "{level}", "{steps.a.x.1}", "{{level}}", "{}"], r#"{"x": [0, "{level}; rm"]}"#),
        Ok(json!(["p", "7", "{level}; rm", "{level}", "{}"]))
    );
    assert_eq!(argv(&["p", "--", "{steps.a}"], "-rf"), Ok(json!(["p", "--", "-rf"])));
    assert_eq!(argv(&["p", "{steps.a}"], "1.10"), Ok(json!(["p", "1.10"])));
    let exact = r#"{"z":1.10,"a":12345678901234567890123}"#;
    assert_eq!(argv(&["p", "{steps.a}", "{steps.a.z}"], exact), Ok(json!(["p", exact, "1.10"])));
    for (arguments, result, error) in [
        (&["env", "--", "p", "{steps.a}"][..], "-rf", "starts with \"-\""),
        (&["p", "{steps.a}"], "-rf", "starts with \"-\""),
        (&["p", "{steps.a}", "{steps.a}"], "--", "starts with \"-\""),
        (&["p", "{steps.a.y}"], "{}", "does not exist"),
        (&["p", "{steps.a}"], "null", "has no value"),
        (&["p", "{steps.a}"], r#""a\u0000""#, "NUL"),
        (&["p", "{steps.a}"], &"x".repeat(20_000), "larger than"),
    ] {
        assert!(argv(arguments, result).unwrap_err().contains(error), "{arguments:?}");
    }
}

#[test]
fn a_payload_receives_typed_values() {
    let task =
        TaskSpec::new("shop.check", br#"{"args": ["{level}", "{steps.a}", "level {level}"]}"#.to_vec());
    assert_eq!(filled(task, "[true]"), Ok(json!({"args": [7, [true], "level {level}"]})));
}

#[test]
fn a_list_is_an_array_or_lines_and_must_have_been_returned() {
    let items_of = |source: JobStep, result: Option<&str>| {
        let each =
            JobStep { for_each: Some("\"{steps.a}\"".to_owned()), ..step("b", &[("a", Condition::Success)]) };
        let mut run = Run::new(Job { steps: vec![source, each], ..Job::default() }, BTreeMap::new());
        run.restore(Mode::Normal, [(0, None, TaskId::from_u128(1), TaskState::Succeeded.into())]);
        let prepared = run.prepare(1, None, &|_| Ok(result.map(str::to_owned)));
        prepared.map(|()| Value::from_iter((0..).map_while(|index| run.item(1, index)))).ok()
    };
    assert_eq!(items_of(step("a", &[]), Some("{}")), None, "only commands return lines");
    let items = |result| items_of(command("a"), result);
    assert_eq!(items(Some(r#""a\r\n\r\nb\r""#)), Some(json!(["a", "b"])));
    assert_eq!(items(Some("1.10")), Some(json!(["1.10"])));
    assert_eq!(items(Some(r#""""#)), Some(json!([])));
    assert_eq!((items(None), items(Some("{}"))), (None, Some(json!(["{}"]))));
}

#[test]
fn one_line_of_json_is_an_item_like_each_of_several() {
    for (result, count) in [(r#"{"id":1.10}"#, 1), (r#""{\"id\":1.10}\n{\"id\":2}""#, 2)] {
        let task = TaskSpec::new("shop.check", br#"["{item}","{item.id}"]"#.to_vec());
        let for_each = Some("\"{steps.a}\"".to_owned());
        let steps = vec![command("a"), JobStep { for_each, task, ..step("b", &[("a", Condition::Success)]) }];
        let mut run = Run::new(Job { steps, ..Job::default() }, BTreeMap::new());
        run.restore(Mode::Normal, [(0, None, TaskId::from_u128(1), TaskState::Succeeded.into())]);
        run.prepare(1, None, &|_| Ok(Some(result.to_owned()))).unwrap();
        let (task, problem) =
            run.task(1, Some(0), (TaskId::from_u128(0), &TaskSpec::new("job", Vec::new())), 0);
        assert_eq!((run.total(1), problem), (Some(count), None));
        assert_eq!(str::from_utf8(&task.payload), Ok(r#"["{\"id\":1.10}",1.10]"#));
    }
}

#[test]
fn the_cleanup_of_an_item_receives_the_result_of_that_item() {
    let setup = JobStep { for_each: Some("[1,2]".to_owned()), ..step("open", &[]) };
    let mut job = Job {
        steps: vec![setup, JobStep { undoes: Some("open".to_owned()), ..step("close", &[]) }],
        ..Job::default()
    };
    crate::add_implied_dependencies(&mut job);
    let mut run = Run::new(job, BTreeMap::new());
    let states = [TaskState::Succeeded, TaskState::Failed];
    run.restore(
        Mode::Normal,
        (0..)
            .zip(states)
            .map(|(index, state)| (0, Some(index), TaskId::from_u128(index.into()), state.into())),
    );
    let inputs = |index| Input::to_json(run.inputs(1, Some(index), &|_| Ok(Some("7".to_owned()))).unwrap());
    assert_eq!([inputs(0), inputs(1)], [r#"{"open":7}"#, r#"{"open":null}"#]);
}

/// Returns a job whose step selects its nodes and its lock with the parameters `zones` and `db`.
fn selecting() -> Job {
    let param = |name: &str, value_type| Param {
        name: name.to_owned(),
        value_type,
        pattern: Some("(?s).*".to_owned()),
        ..Param::default()
    };
    let mut task = TaskSpec::new("noop", br#"["{node}"]"#.to_vec());
    task.labels.insert("zone".to_owned(), "{zones}".to_owned());
    task.rules
        .get_or_insert_default()
        .limits
        .push(proto::task::Limit { key: "db-{db}/{node}".to_owned(), max: 1 });
    let params = vec![param("zones", ParamType::List), param("db", ParamType::String)];
    Job {
        steps: vec![JobStep::new("a", task)],
        params,
        locks: vec!["all-{db}".to_owned()],
        node_by_node: true,
        ..Job::default()
    }
}

#[test]
fn parameters_select_nodes_and_locks_and_are_not_expanded_again() {
    let job = selecting();
    assert_eq!(crate::check(&job), []);
    let resolve = |zones: &str, db: &str| {
        crate::params::resolve(
            &job,
            &[("zones", zones), ("db", db)].map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            None,
        )
    };
    for (zones, db, error) in [("", "x", "empty"), ("a|b", "x", "\"|\""), ("a", "\u{1}job j", "invalid lock")]
    {
        assert!(resolve(zones, db).unwrap_err().to_string().contains(error), "{zones:?} {db:?}");
    }
    assert!(resolve(&"a".repeat(257), "x").unwrap_err().to_string().contains("256 bytes"));
    let params = resolve("a,b", "{node}").unwrap();
    assert_eq!(crate::run_locks(&job, &params), ["all-{node}"]);
    let run = Run::new(job.clone(), params).on_node("n1".parse().ok());
    let (task, problem) = run.task(0, None, (TaskId::from_u128(0), &TaskSpec::new("job", Vec::new())), 0);
    assert_eq!((task.name.as_deref(), &task.payload[..], problem), (Some("a@n1"), &br#"["n1"]"#[..], None));
    assert_eq!(json!(task.labels), json!({"node": "n1"}));
    assert_eq!(json!(task.rules().placing.as_ref().unwrap().require), json!(["zone=a|b"]));
    assert_eq!(task.rules().limits[0].key, "db-{node}/n1");
}

#[test]
fn keys_that_cannot_place_a_run_are_rejected() {
    type Change = fn(&mut Job);
    let rows: [(Change, &str); 8] = [
        (|job| job.params[1].pattern = None, "requires choices or a pattern"),
        (|job| job.locks = vec!["{zones}".to_owned()], "is a list"),
        (|job| job.locks = vec!["{bd}".to_owned()], "unknown parameter"),
        (|job| job.params[0].name = "node".to_owned(), "rename the parameter"),
        (|job| job.workspace_bytes = Some(1 << 30), "requires a command"),
        (|job| job.node_by_node = false, "unknown parameter \"node\""),
        (|job| _ = job.steps[0].task.labels.insert("zone".to_owned(), "eu-{db}".to_owned()), "longer label"),
        (
            |job| {
                job.steps[0].task.rules.get_or_insert_default().fan_out.get_or_insert_default().all_nodes =
                    true
            },
            "remove all_nodes",
        ),
    ];
    for (change, expected) in rows {
        let mut job = selecting();
        change(&mut job);
        let problems = crate::check(&job);
        assert!(problems.iter().any(|it| it.message.contains(expected)), "{expected}: {problems:?}");
    }
}

#[test]
fn the_inputs_of_a_command_distinguish_null_from_an_unavailable_result() {
    let input = |step: &str, result: Option<&str>| Input {
        step: step.to_owned(),
        task: None,
        state: TaskState::Succeeded,
        result: result.map(str::to_owned),
    };
    assert_eq!(Input::to_json(vec![input("a", None), input("b", Some("null"))]), r#"{"b":null}"#);
}

#[test]
fn a_result_is_read_once_for_all_references_until_it_is_forgotten() {
    use proto::job::{Comparison, Operand, Test};
    let compare = |index: usize| {
        let operand = Operand::Value(format!("{{steps.a.hosts.{index}.ok}}"));
        let when = vec![Comparison { operand, test: Test::Equals(vec!["true".to_owned()]) }];
        JobStep { when, ..step(&format!("s{index}"), &[("a", Condition::Success)]) }
    };
    let steps = [step("a", &[])].into_iter().chain((0..4).map(compare)).collect();
    let mut run = Run::new(Job { steps, ..Job::default() }, BTreeMap::new());
    run.restore(Mode::Normal, [(0, None, TaskId::from_u128(1), TaskState::Succeeded.into())]);
    let reads = std::cell::Cell::new(0);
    let result = |_| {
        reads.set(reads.get() + 1);
        Ok(Some(r#" {"hosts": [{"ok": true}, {"ok": false}, 7, {"ok": true}]}"#.to_owned()))
    };
    assert_eq!([1, 2, 3].map(|step| run.select(step, &result).ok()), [Some(true), Some(false), None]);
    assert_eq!(reads.get(), 1);
    run.forget_results();
    assert_eq!((run.select(4, &result), reads.get()), (Ok(true), 2));
}
