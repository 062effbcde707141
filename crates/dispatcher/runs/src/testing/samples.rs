//! Sample tasks, steps and jobs.

use proto::config::Workload;
use proto::job::{FanOut, Job, JobStep, StepDependency, UnavailableNodes};
use proto::task::Condition::{self, Always, Failure, Success};
use proto::task::{ExecPayload, TaskSpec};

/// Returns a task that runs a command.
pub fn command(argv: &[&str]) -> TaskSpec {
    let argv = argv.iter().map(|it| (*it).to_owned()).collect();
    TaskSpec::new("exec", serde_json::to_vec(&ExecPayload { argv, ..ExecPayload::default() }).expect("valid"))
}

/// Returns a step that runs `true` after these steps.
pub fn step(name: &str, after: &[(&str, Condition)]) -> JobStep {
    let after = after
        .iter()
        .map(|(step, on)| StepDependency { step: (*step).to_owned(), on: *on, or_skipped: false })
        .collect();
    JobStep { after, ..JobStep::new(name, command(&["true"])) }
}

/// Returns a configuration with one job, named `j`.
pub fn workload(job: Job) -> Workload {
    Workload { jobs: [("j".parse().expect("valid"), job)].into(), ..Workload::default() }
}

/// Returns a step that undoes `setup`.
pub fn cleanup(name: &str, setup: &str) -> JobStep {
    JobStep { undoes: Some(setup.to_owned()), ..step(name, &[]) }
}

/// Returns a job as the configuration's parser completes it.
pub fn valid_job(steps: Vec<JobStep>) -> Job {
    let mut job = Job { steps, ..Job::default() };
    jobs::add_implied_dependencies(&mut job);
    assert_eq!(jobs::check(&job), []);
    job
}

/// Returns the submission of a run of job `j`.
pub fn call() -> TaskSpec {
    let mut spec = TaskSpec::new("job", Vec::new());
    spec.rules.get_or_insert_default().job = Some("j".parse().expect("valid"));
    spec
}

/// Returns the task `t` for all nodes. With `parallel`, it stops at the first failure.
pub fn on_all_nodes(parallel: Option<u32>) -> TaskSpec {
    let (mut spec, mut fan_out) = (command(&["echo", "{item}"]), FanOut::default());
    (fan_out.all_nodes, fan_out.parallel, fan_out.stop_on_failure) = (true, parallel, parallel.is_some());
    spec.rules.get_or_insert_default().fan_out = Some(fan_out);
    spec.name = Some("t".to_owned());
    spec
}

/// Returns the steps `list`, `copy` for each listed item and `check`, with the handlers `alert` and `clean`.
pub fn pipeline() -> Vec<JobStep> {
    let for_each = Some("\"{steps.list}\"".to_owned());
    vec![
        step("list", &[]),
        JobStep { for_each, task: command(&["copy", "{item}"]), ..step("copy", &[("list", Success)]) },
        step("check", &[("copy", Success)]),
        step("alert", &[("check", Failure)]),
        step("clean", &[("check", Always)]),
    ]
}

/// Returns the steps `stop` and `copy`, and the cleanup `start`.
pub fn backup() -> Vec<JobStep> {
    vec![step("stop", &[]), step("copy", &[("stop", Success)]), cleanup("start", "stop")]
}

/// Returns a job that runs [`backup`] node by node.
pub fn rolling(unavailable_nodes: Option<UnavailableNodes>) -> Job {
    Job { node_by_node: true, unavailable_nodes, ..valid_job(backup()) }
}

/// Returns the names of the tasks that [`rolling`] runs on these nodes, in their order.
pub fn turns(nodes: &str) -> String {
    Vec::from_iter(nodes.split(' ').map(|node| format!("stop@{node} copy@{node} start@{node}"))).join(" ")
}

/// Returns a job with a workspace, in which two items of `load` follow `extract`.
pub fn etl() -> Job {
    let load = JobStep { for_each: Some("[1,2]".to_owned()), ..step("load", &[("extract", Success)]) };
    let mut job = Job { workspace_bytes: Some(1 << 20), ..valid_job(vec![step("extract", &[]), load]) };
    job.steps[1].task.labels.insert("role".to_owned(), "db".to_owned());
    job
}
