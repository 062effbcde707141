//! The memory, disk writes and CPU time of a single node with default settings, compared with release 0.5.0.
//!
//! Both binaries run concurrently, on new nodes for each part.

mod idle;
mod load;
mod subject;

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Args, ValueEnum};
use harness::Interrupt;
use tooling::released::Release;
use tooling::workspace::{Profile, Workspace};
use tooling::{install, shell};

use self::subject::Subject;
use crate::table;

/// The release to which the goals refer.
const BASELINE_FORMAT: u32 = 5;

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Run only these parts
    #[arg(long, value_delimiter = ',', value_name = "PART,…", default_value = "idle,tasks,workflows")]
    only: Vec<Part>,
    /// Number of worker tasks to finish
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    tasks: u32,
    /// Number of waiting workflows
    #[arg(long, default_value_t = 40_000, value_parser = clap::value_parser!(u32).range(1..=40_000))]
    workflows: u32,
    /// Duration of the idle measurement
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Run the keeper in a separate process, which is not measured, and use no archive
    #[arg(long)]
    keeper: bool,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    taskd: Option<PathBuf>,
    /// Compare with this binary [default: release 0.5.0, for x86-64]
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// Syncs, written bytes and CPU time without work
    Idle,
    /// Memory after small worker tasks have finished
    Tasks,
    /// Memory while workflows wait for a signal
    Workflows,
}

/// The upper bound of a figure.
#[derive(Clone, Copy, Debug)]
enum Goal {
    Value(f64),
    Ratio(f64),
}

/// A measurement of one binary.
#[derive(Debug)]
struct Figure {
    name: String,
    value: f64,
    goal: Goal,
}

impl Figure {
    fn row(&self, baseline: f64) -> Vec<String> {
        let ratio = self.value / baseline;
        let verdict = match self.goal {
            Goal::Value(max) => table::verdict(&format!("At most {max}"), self.value <= max),
            Goal::Ratio(max) => table::verdict(&format!("Ratio at most {max}"), ratio <= max),
        };
        let show = |value: f64| format!("{value:.*}", if value < 10.0 { 2 } else { 0 });
        vec![self.name.clone(), show(baseline), show(self.value), format!("{ratio:.3}"), verdict]
    }
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let interrupt = &Interrupt::install()?;
    install::programs(&[("strace", "strace")])?;
    let dir = workspace.run_dir()?;
    let unpack = || Release::of_format(BASELINE_FORMAT)?.copy_to(workspace, dir.path());
    let baseline = options.baseline.clone().map_or_else(unpack, Ok)?;
    let current = options.taskd.clone().map_or_else(|| workspace.build_taskd(Profile::Release), Ok)?;
    let subjects = [("baseline", baseline), ("current", current)].map(|(name, binary)| Subject {
        name,
        binary,
        is_embedded: !options.keeper,
        workspace,
        interrupt,
    });
    let mut rows = Vec::new();
    for &part in &options.only {
        println!("{part:?}");
        let start = Instant::now();
        let [baseline, current] = thread::scope(|scope| {
            let threads = subjects.each_ref().map(|it| scope.spawn(move || measure(it, part, options)));
            threads.map(shell::join)
        });
        rows.extend(current?.iter().zip(baseline?).map(|(current, baseline)| current.row(baseline.value)));
        println!("  finished after {} s", start.elapsed().as_secs());
    }
    let setup = if options.keeper { "Node with a separate keeper" } else { "Default single node" };
    let baseline = if options.baseline.is_some() { "Baseline" } else { "0.5.0" };
    println!("\n{}", table::markdown(&[setup, baseline, "Current", "Ratio", "Goal"], rows));
    Ok(())
}

fn measure(subject: &Subject<'_>, part: Part, options: &Options) -> Result<Vec<Figure>> {
    let figure = |name: &str, value, goal| Figure { name: name.to_owned(), value, goal };
    Ok(match part {
        Part::Idle => {
            let day = idle::daily_usage(subject, Duration::from_secs(options.seconds))?;
            vec![
                figure("Idle syncs per day", day.syncs, Goal::Ratio(0.1)),
                figure("Idle writes per day (MB)", day.written_bytes / 1e6, Goal::Ratio(0.1)),
                figure("Idle CPU time (% of a core)", day.cpu_s / idle::DAY_S * 100.0, Goal::Ratio(0.5)),
            ]
        }
        Part::Tasks => {
            let mib = subject.memory_after(|node| load::tasks(node, options.tasks, subject.interrupt))?;
            let name = format!("Memory after {} small worker tasks (MiB)", options.tasks);
            vec![figure(&name, mib, Goal::Value(250.0))]
        }
        Part::Workflows => {
            let mib =
                subject.memory_after(|node| load::workflows(node, options.workflows, subject.interrupt))?;
            let name = format!("Memory with {} waiting workflows (MiB)", options.workflows);
            vec![figure(&name, mib, Goal::Ratio(0.5))]
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_bounds_the_value_or_the_ratio() {
        for (goal, verdict) in [
            (Goal::Value(300.0), "At most 300, met"),
            (Goal::Value(250.0), "At most 250, **missed**"),
            (Goal::Ratio(0.5), "Ratio at most 0.5, met"),
            (Goal::Ratio(0.1), "Ratio at most 0.1, **missed**"),
        ] {
            let figure = Figure { name: "Memory".to_owned(), value: 300.0, goal };
            assert_eq!(figure.row(750.0), ["Memory", "750", "300", "0.400", verdict]);
        }
    }
}
