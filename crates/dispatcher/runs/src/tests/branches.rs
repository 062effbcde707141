//! Conditional steps and allowed failures.

use proto::job::{AllowedFailures, Comparison, JobStep, Operand, Test};
use proto::task::Condition::{Failure, Success};
use proto::task::TaskState;

use super::fixture::begin;
use crate::testing::{step, valid_job};

fn when(name: &str, operand: Operand, test: Test) -> JobStep {
    JobStep { when: vec![Comparison { operand, test }], ..step(name, &[]) }
}

fn allowing(name: &str, exit_codes: &[i32]) -> JobStep {
    JobStep { allow_failure: Some(AllowedFailures { exit_codes: exit_codes.to_vec() }), ..step(name, &[]) }
}

#[test]
fn an_exit_code_selects_a_branch_under_any_leader_and_the_branches_join() {
    let code = |name, code: &str| {
        when(name, Operand::ExitCode("check".to_owned()), Test::Equals(vec![code.to_owned()]))
    };
    let mut join = step("join", &[("same", Success), ("changed", Success)]);
    join.after.iter_mut().for_each(|it| it.or_skipped = true);
    let mut check = allowing("check", &[1]);
    check.task.retries.max = 1;
    let job = valid_job(vec![check, code("same", "0"), code("changed", "1"), join]);
    for (code, branch) in [(0, "same"), (1, "changed")] {
        let (mut leader, run) = begin(job.clone());
        leader.exit("check", code, None);
        leader.fail_over();
        leader.exit(branch, 1, None);
        assert!(leader.note(run).starts_with(&format!("step {branch} failed")), "{}", leader.note(run));
        leader.retry(run);
        leader.succeed_in_turn(&format!("{branch} join"));
        assert_eq!(leader.task(run).state(), TaskState::Succeeded);
    }
    let (mut leader, run) = begin(job);
    leader.exit("check", 2, None);
    leader.pass(10_000);
    leader.exit("check", 2, None);
    assert_eq!(leader.states(run), (TaskState::Failed, "failed skipped skipped skipped".to_owned()));
}

#[test]
fn a_result_is_compared_as_text_or_as_a_number_and_must_exist() {
    let texts = |text: &str| vec!["x".to_owned(), text.to_owned()];
    for (result, test, expected) in [
        (r#"{"n":1.10}"#, Test::Equals(texts("1.10")), "running"),
        (r#"{"n":1.10}"#, Test::Equals(texts("1.1")), "skipped"),
        (r#"{"n":"a"}"#, Test::NotEquals(texts("a")), "skipped"),
        (r#"{"n":"10"}"#, Test::GreaterThan(9.into()), "running"),
        (r#"{"n":9007199254740993}"#, Test::GreaterThan(9_007_199_254_740_992_u64.into()), "running"),
        (r#"{"n":9.0}"#, Test::LessThan(9.into()), "skipped"),
        (r#"{"n":"nan"}"#, Test::LessThan(9.into()), "failed"),
        (r#"{"n":null}"#, Test::NotEquals(texts("a")), "failed"),
        ("{}", Test::NotEquals(texts("a")), "failed"),
    ] {
        let b = when("b", Operand::Value("{steps.a.n}".to_owned()), test);
        let (mut leader, run) = begin(valid_job(vec![step("a", &[]), b]));
        leader.exit("a", 0, Some(result));
        assert_eq!(leader.states(run).1, format!("succeeded {expected}"), "{result}");
    }
}

#[test]
fn an_allowed_failure_runs_both_dependents_and_handlers_but_a_cancellation_is_not_allowed() {
    let each = JobStep { for_each: Some("[1,2]".to_owned()), ..allowing("each", &[]) };
    let job = valid_job(vec![each, step("next", &[("each", Success)]), step("warn", &[("each", Failure)])]);
    for (is_cancelled, names, state) in
        [(false, "next warn", TaskState::Succeeded), (true, "warn", TaskState::Failed)]
    {
        let (mut leader, run) = begin(job.clone());
        if is_cancelled {
            leader.cancel(leader.running()["each[0]"].task);
        }
        leader.exit("each[0]", 9, None);
        leader.exit("each[1]", 0, None);
        assert_eq!(leader.names(), names);
        names.split(' ').for_each(|name| leader.exit(name, 0, None));
        assert_eq!(leader.task(run).state(), state);
    }
}
