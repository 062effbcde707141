//! taskd's rows in the table of `cargo xtask bench peers`, measured with the load of `bench tasks`.

use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use harness::Interrupt;
use harness::cluster::{Choice, Cluster, Kind};
use tooling::local::{ClusterArgs, Plan};
use tooling::workspace::{Profile, Workspace};

use super::{idle, tasks};
use crate::measure::LOW_RATE;
use crate::options::Options;
use crate::report::Row;

/// Comes with the run for latency, which measures throughput as well; nobody looks at that.
const TASKS_MIN: u32 = 100;

/// Measures taskd on Debian's ZooKeeper and on a keeper, or on the service that `args` selects.
pub(crate) fn measure_taskd(
    workspace: &Workspace,
    args: &ClusterArgs,
    options: &Options,
    interrupt: &Interrupt,
) -> Result<Vec<Row>> {
    let load = tasks::driver(workspace)?;
    let choices = match &args.zookeeper {
        Some(choice) => vec![choice.clone()],
        None => vec![Choice::Own(Kind::ZooKeeper), Choice::Own(Kind::Keeper)],
    };
    let mut rows = Vec::new();
    for coordination in choices {
        let plan = Plan { slots: tasks::SLOTS, coordination, ..args.plan(Profile::Release) };
        let mut cluster = plan.start(workspace, interrupt)?;
        let row = measure(&cluster, &load, options, interrupt);
        let stopped = cluster.stop();
        rows.push(row?);
        stopped?;
    }
    Ok(rows)
}

fn measure(cluster: &Cluster, load: &Path, options: &Options, interrupt: &Interrupt) -> Result<Row> {
    let (tasks, name, nodes) = (options.tasks(), cluster.service.kind().name(), cluster.nodes.len());
    let (mut per_s, mut p50, mut p99, mut cpu) = (vec![], vec![], vec![], vec![]);
    let singles = |count: u32, tasks: u32| {
        let mut command = tasks::load_command(cluster, load, tasks);
        command.args([count.to_string(), LOW_RATE.to_string()]);
        tasks::json::<tasks::Load>(&mut command, tasks::LOAD_WITHIN)
    };
    for round in 1..=options.rounds() {
        interrupt.check()?;
        println!("round {round} of {}: taskd on the {name}", options.rounds());
        let begun = Instant::now();
        while begun.elapsed() < options.warm_up() {
            singles(1, tasks)?;
        }
        let latency = singles(LOW_RATE * options.latency_s(), TASKS_MIN)?;
        p50.push(latency.started_p50_us);
        p99.push(latency.started_p99_us);
        let before = idle::children_cpu_time();
        let many = singles(1, tasks)?;
        let used = idle::children_cpu_time().saturating_sub(before);
        println!("  batches of 500: {:.0} tasks/s", many.tasks_per_s);
        per_s.push(many.tasks_per_s);
        cpu.push(used.as_secs_f64() * 1e6 / f64::from(tasks));
    }
    Ok(Row {
        system: format!("taskd ({name})"),
        durability: "fsync each commit".to_owned(),
        submission: "batches of 500".to_owned(),
        workers: format!("{nodes} nodes, {} at a time each", tasks::SLOTS),
        per_s,
        start_p50_us: p50,
        start_p99_us: p99,
        cpu_us: cpu,
        others_cores: Vec::new(),
    })
}
