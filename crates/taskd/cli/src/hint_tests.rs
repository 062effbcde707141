//! Checks that the CLI accepts every command in the hints of `taskd task why`.

use std::collections::BTreeSet;

use clap::Parser as _;
use proto::hint::Hint;
use proto::message::ResumeAdvice;
use proto::{NodeId, TaskId};
use strum::VariantNames as _;

use crate::args::Cli;

/// Returns at least one hint of each variant.
fn samples() -> Vec<Hint> {
    let task = TaskId::from_u128(7 << 100);
    let node = || "n1".parse::<NodeId>().unwrap();
    let kind = || "shop.ship".to_owned();
    vec![
        Hint::Retry(task),
        Hint::RetryWithDependents(task),
        Hint::RetryIfRepeatable { task, with_dependents: false },
        Hint::RetryIfRepeatable { task, with_dependents: true },
        Hint::RetryFrom { run: task, steps: vec!["dump".to_owned(); 2], may_be_done: false },
        Hint::RetryFrom { run: task, steps: vec!["dump".to_owned(); 4], may_be_done: true },
        Hint::PreviewForcedRetry(task),
        Hint::ResumeRun(task, ResumeAdvice::StartOver),
        Hint::ResumeRun(task, ResumeAdvice::CurrentDefinition),
        Hint::ResumeRun(task, ResumeAdvice::SkipCleanup),
        Hint::RunNow(task),
        Hint::Signal { gate: task, name: Some("release".to_owned()) },
        Hint::SignalWithValue { gate: task, name: None },
        Hint::ResumeCluster,
        Hint::ResumeKind(kind()),
        Hint::Undrain(node()),
        Hint::Show(task),
        Hint::FollowLog(task),
        Hint::Explain(task),
        Hint::JobStatus(task),
        Hint::ClusterStatus,
        Hint::ListNodes,
        Hint::ListQuotas,
        Hint::ListRetrying(kind()),
        Hint::RaiseRunningQuota(kind()),
        Hint::RaisePerNodeQuota(kind()),
        Hint::RaiseBytesQuota(kind()),
        Hint::RaiseLogBudget,
        Hint::WaitForRate,
        Hint::AddNodes,
        Hint::AddWorkers,
        Hint::StartEligibleNode,
        Hint::StartNodeForKind(kind()),
        Hint::StartNodeWithCapability("--task-memory-max".to_owned()),
        Hint::StartNodeForUser("backup".to_owned()),
        Hint::StartLargerNode,
        Hint::StartNamedNode("n1".to_owned()),
        Hint::StartMatchingNode("disk=ssd".to_owned()),
        Hint::StartWorker,
        Hint::StartMatchingWorker,
        Hint::CheckNodes,
        Hint::FixNode { node: node(), advice: "free up disk space".to_owned() },
        Hint::RestoreNode(node()),
        Hint::ReleaseNode(node()),
        Hint::ReleaseWorker(node()),
        Hint::KillProcesses(node()),
        Hint::KillProcessesOrRelease(node()),
        Hint::UpgradeWorkers(task),
        Hint::FixWorkflow(task),
    ]
}

/// Returns the command with which a clause ends. Only two phrases mention taskd without being a command.
fn command_in(clause: &str) -> Option<&str> {
    let is_prose = clause.contains("start taskd on ") || clause.contains("where taskd runs ");
    clause.find("taskd ").filter(|_| !is_prose).map(|start| &clause[start..])
}

#[test]
fn every_command_in_a_hint_parses() {
    let samples = samples();
    let sampled: BTreeSet<&str> = samples.iter().map(<&str>::from).collect();
    assert_eq!(
        sampled,
        Hint::VARIANTS.iter().copied().collect::<BTreeSet<_>>(),
        "each variant needs a sample"
    );
    let hints: Vec<_> = samples.iter().map(ToString::to_string).collect();
    let commands: Vec<_> = hints.iter().flat_map(|hint| hint.split("; ")).filter_map(command_in).collect();
    assert!(commands.len() > samples.len() / 2, "{commands:?}");
    for command in commands {
        let args = command.split(' ').map(|arg| if matches!(arg, "N" | "JSON") { "1" } else { arg });
        if let Err(error) = Cli::try_parse_from(args) {
            panic!("{command}: {error}");
        }
    }
}
