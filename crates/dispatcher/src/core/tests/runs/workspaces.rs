//! The explanation of a run that has lost its workspace.

use proto::task::Condition::Success;
use proto::task::{AttemptEnd, Dependency};
use runs::testing::{command, etl};

use super::fixture::begin;

#[test]
fn advice_to_start_over_replaces_the_hint_of_any_retry() {
    for has_dependent in [false, true] {
        let (mut leader, run) = begin(etl());
        if has_dependent {
            let mut spec = command(&["true"]);
            spec.rules.get_or_insert_default().after.push(Dependency { task: run, on: Success });
            leader.submit(spec);
        }
        let message = "the workspace is lost; use taskd job resume --start-over".to_owned();
        leader.report(leader.running()["extract"], AttemptEnd::Refused { message }, None);
        leader.settle();
        let why = leader.cluster.core.why(leader.cluster.now(), leader.task(run), false);
        assert!(why.reason.contains("--start-over"), "{}", why.reason);
        assert!(why.remedy.unwrap().ends_with(&format!("run taskd job resume --start-over {run}")));
    }
}
