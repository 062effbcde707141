//! Follows every hint of `taskd task why`.
//!
//! A row creates a problem, waits until the hints lead from the submitted task to the expected one, and acts on the printed text.
//! [`World::finish`] then checks that the work succeeds and that nothing else has changed.

mod application;
mod capacity;
mod commands;
mod executors;
mod outages;
mod retries;
mod waits;
mod world;

use std::collections::BTreeSet;
use std::panic::catch_unwind;

use proto::hint::Hint;
use strum::VariantNames as _;

use self::world::Executor::{self, Node, Worker};
use self::world::Setting::{self, Alone, Chain, Child, Job, Workflow};
use self::world::World;

type Cases = &'static [(Setting, Executor)];

const ON_NODES: Cases = &[(Alone, Node), (Chain, Node), (Job, Node)];
const ON_WORKERS: Cases =
    &[(Alone, Worker), (Chain, Worker), (Job, Worker), (Workflow, Worker), (Child, Worker)];
const ANYWHERE: Cases = &[
    (Alone, Node),
    (Chain, Node),
    (Job, Node),
    (Alone, Worker),
    (Chain, Worker),
    (Job, Worker),
    (Workflow, Worker),
    (Child, Worker),
];
const IN_CHAINS: Cases = &[(Chain, Node), (Chain, Worker)];
const IN_JOBS: Cases = &[(Job, Node), (Job, Worker)];
const IN_WORKFLOWS: Cases = &[(Workflow, Worker), (Child, Worker)];

struct Row {
    name: &'static str,
    cases: Cases,
    play: fn(&mut World),
}

macro_rules! rows {
    ($($play:path: $cases:expr,)*) => {
        &[$(Row { name: stringify!($play), cases: $cases, play: $play }),*]
    };
}

const ROWS: &[Row] = rows![
    retries::failure: ANYWHERE,
    retries::failure_with_rollback: IN_JOBS,
    retries::kept_step_before_rollback: IN_JOBS,
    retries::failure_with_compensation: IN_WORKFLOWS,
    retries::lost_attempt: ANYWHERE,
    retries::forgotten_dependents: IN_CHAINS,
    retries::cause_that_cannot_be_retried: IN_CHAINS,
    retries::lost_workspace: &[(Job, Node)],
    retries::full_workspace: &[(Job, Node)],
    retries::cleanup_on_removed_node: &[(Job, Worker)],
    retries::bug_in_workflow: IN_WORKFLOWS,
    retries::outdated_workers: IN_WORKFLOWS,
    waits::healthy_attempt: ANYWHERE,
    waits::running_step: IN_JOBS,
    waits::backoff: ANYWHERE,
    waits::delay: ANYWHERE,
    waits::approval: &[(Job, Worker)],
    waits::signal: IN_WORKFLOWS,
    waits::lock: ANYWHERE,
    waits::rate_limit: ANYWHERE,
    waits::paused_cluster: ANYWHERE,
    waits::paused_kind: ANYWHERE,
    waits::drained_node: ON_NODES,
    waits::drain_with_deadline: ON_NODES,
    waits::step_for_drained_node: &[(Job, Node)],
    capacity::running_quota: ANYWHERE,
    capacity::per_node_quota: ANYWHERE,
    capacity::queued_quota: IN_WORKFLOWS,
    capacity::bytes_quota: IN_WORKFLOWS,
    capacity::log_full_of_retries: &[(Alone, Worker), (Job, Worker)],
    capacity::log_reserved_for_results: &[(Chain, Worker)],
    capacity::busy_nodes: ON_NODES,
    capacity::busy_workers: ON_WORKERS,
    capacity::missing_kind: ON_NODES,
    capacity::missing_capability: ON_NODES,
    capacity::missing_user: ON_NODES,
    capacity::small_nodes: ON_NODES,
    capacity::missing_named_node: ON_NODES,
    capacity::missing_node_label: ON_NODES,
    capacity::missing_worker: ON_WORKERS,
    capacity::missing_worker_label: ON_WORKERS,
    outages::stopping_node: ON_NODES,
    outages::no_heartbeat_since_election: ON_NODES,
    outages::silent_idle_node: ON_NODES,
    outages::node_fault: ON_NODES,
    outages::disconnected_node: ON_NODES,
    outages::powered_off_node: ON_NODES,
    outages::reinstalled_node: ON_NODES,
    outages::exited_worker: ON_WORKERS,
    outages::unkillable_processes: ON_NODES,
    outages::unkillable_processes_on_disconnected_node: ON_NODES,
    outages::unkillable_processes_on_powered_off_node: ON_NODES,
    outages::reboot: &[(Job, Node)],
];

#[test]
fn following_any_hint_ends_the_problem_without_other_harm() {
    let mut followed = BTreeSet::new();
    let mut failures = Vec::new();
    for row in ROWS {
        for &(setting, executor) in row.cases {
            let result = catch_unwind(|| {
                let mut world = World::new(setting, executor);
                (row.play)(&mut world);
                world.finish()
            });
            match result {
                Ok(variants) => followed.extend(variants),
                // The panic has printed the details.
                Err(_) => {
                    let case = format!("{} ({setting:?}, {executor:?})", row.name);
                    eprintln!("^ {case}");
                    failures.push(case);
                }
            }
        }
    }
    assert!(failures.is_empty(), "failed rows: {failures:#?}");
    let missing: Vec<_> = Hint::VARIANTS.iter().filter(|name| !followed.contains(**name)).collect();
    assert!(missing.is_empty(), "no row follows these hints: {missing:?}");
}
