//! `cargo xtask faults --parts ordinary`: routine operations on a busy cluster, which may harm nothing.
//!
//! ```text
//!   for each operation:  begin one piece of each kind of work ─► operate ─► release and check the work ─► check the rest
//! ```
//!
//! | To add | Add a row to |
//! |---|---|
//! | An operation | `OPERATIONS` in [`operations`] |
//! | A kind of work | `KINDS` in `tests/workers/ordinary/kinds.py` |
//!
//! | Module | Purpose |
//! |---|---|
//! | [`day`] | The cluster and everything around it, as the operations use it |
//! | [`application`] | The workers, the clients and the database, and the verdict on their work |
//! | [`priority`] | The CPU time that the bound of a planned move requires |
//! | [`mocks`] | The system's programs, as the example pipelines find them |
//! | [`addresses`], [`connections`] | The verdicts of the virtual IPs' clients |
//! | [`status`], [`alerts`], [`notifications`] | The verdicts on what the cluster reports |

mod addresses;
mod alerts;
mod application;
mod connections;
mod day;
mod mocks;
mod notifications;
mod operations;
mod priority;
mod status;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use checkers::history::Timing;
use harness::Interrupt;
use tooling::install::{self, Unpacked};
use tooling::released::PREVIOUS;
use tooling::workspace::{Profile, Workspace};

use self::connections::Connections;
use self::day::Day;
use self::operations::{Operation, UPGRADE};
use crate::installed::journal::Journal;
use crate::installed::{PEOPLE_ADDRESS, Setup, Site};
use crate::lateness::{Lateness, Pass};
use crate::node::Program;
use crate::pace;
use crate::tasks::pipelines::StopOnDrop;
use crate::tasks::pipelines::receiver::{self, Receiver};
use crate::tasks::{self, TaskResults};
use crate::time::{between, boot_ns};
use crate::vips::ground::Ground;
use crate::vips::observer::Observer;

/// The timing that `taskd cluster init` writes, with which addresses survive an election of ZooKeeper.
const INSTALLED: Timing = Timing {
    timeout: Duration::from_secs(6),
    margin: Duration::from_millis(1_100),
    tick: Duration::from_secs(1),
};

/// Options of the suite.
#[derive(Clone, Debug)]
pub struct Options {
    /// The daemon. It needs no failpoints.
    pub taskd: PathBuf,
    /// The profile of the daemon, which determines the bound of a planned move.
    pub profile: Profile,
    /// The names of the operations to perform; all if this is empty.
    pub only: Vec<String>,
    /// Performs only the sample for CI, with one set of work for all of its operations.
    pub sample: bool,
    /// The directory for the logs. Without it, they are retained only after a failure.
    pub keep_logs: Option<PathBuf>,
}

/// The programs that run beside the cluster.
#[derive(Debug)]
struct Tools {
    /// The checkout, with the SDK and the alert rules.
    root: PathBuf,
    /// An interpreter with psycopg.
    python: PathBuf,
    postgres: Unpacked,
    prometheus: Unpacked,
    /// The binary of the previous release, if an operation upgrades from it.
    old_release: Option<PathBuf>,
}

/// Runs the suite.
///
/// # Errors
/// An operation is unknown, the cluster cannot be started, or the suite is [interrupted](crate::Interrupted).
pub fn run(workspace: &Workspace, options: &Options) -> Result<TaskResults> {
    let rounds = operations::select(&options.only, options.sample)?;
    install::programs(&[("python3", "python3"), ("jq", "jq")])?;
    let upgrades = rounds.iter().flatten().any(|operation| operation.name == UPGRADE);
    let tools = Tools {
        root: workspace.root.clone(),
        python: install::virtual_env(workspace, "clients/python/requirements-dev.txt", "python-sdk")?,
        postgres: Unpacked::postgres(workspace)?,
        prometheus: Unpacked::ensure(workspace, "prometheus")?,
        old_release: upgrades.then(|| PREVIOUS.ensure(workspace)).transpose()?,
    };
    let scratch = tasks::Options::of(&options.taskd, options.keep_logs.as_deref());
    tasks::in_scratch_dir(&scratch, &|_, program, dir, interrupt| {
        play(&tools, &rounds, options.profile, program, dir, interrupt)
    })
}

/// The operations that one set of work has to survive.
type Round = Vec<&'static Operation>;

fn play(
    tools: &Tools,
    rounds: &[Round],
    profile: Profile,
    program: &Program,
    dir: &Path,
    interrupt: &Interrupt,
) -> Result<TaskResults> {
    let journal = &Journal::create(dir)?;
    // The fourth machine is added by an operation.
    let mut ground = Ground::create(1, 4, 0)?;
    // As in the installation guide, the servers run on the machines of the first nodes.
    ground.servers = ground.nodes[..3].to_vec();
    let setup = Setup {
        eyes: Observer::start(&ground)?,
        ground,
        old_release: tools.old_release.as_deref(),
        timing: INSTALLED,
        kinds: &["shop.*"],
        prepare: &|node| day::prepare(node, dir),
    };
    let site = Site::start(dir, program, setup, interrupt)?;
    let webhook = &Receiver::bind(&site.lab, PEOPLE_ADDRESS, receiver::http)?;
    let stop = &Interrupt::default();
    let performed = thread::scope(|scope| {
        let _stop = StopOnDrop([stop]);
        scope.spawn(|| webhook.accept_all(stop));
        let mut day = Day::start(site, tools, profile, webhook, journal)?;
        journal.say(&format!("the cluster and the application are running; logs are in {}", dir.display()));
        let performed = perform(&mut day, rounds);
        journal.tolerate("repeat the inconclusive stops", day.site.repeat_stops(journal));
        anyhow::Ok(performed)
    })?;
    interrupt.check()?;
    let table = format!(
        "{performed} of {} operations in {:.0?}; {} violations",
        rounds.iter().flatten().count(),
        journal.elapsed(),
        journal.count()
    );
    Ok(TaskResults { violations: journal.violations(), table })
}

/// Plays the rounds until one leaves the cluster in an unknown state, and returns the number of completed operations. An operation
/// whose gap was [inconclusive](crate::lateness) is repeated at the end.
fn perform(day: &mut Day<'_>, rounds: &[Round]) -> usize {
    let mut queue: VecDeque<_> = rounds.iter().map(|round| (round.clone(), Pass::First)).collect();
    let mut performed = 0;
    while let Some((round, pass)) = queue.pop_front() {
        let Some(late) = day.journal.tolerate("complete an operation", play_round(day, &round, pass)) else {
            break;
        };
        performed += if pass == Pass::First { round.len() } else { 0 };
        queue.extend(late.into_iter().map(|operation| (vec![operation], Pass::Repeat)));
    }
    performed
}

/// Begins the work, performs the operations, and checks the work. Returns the inconclusive operations.
fn play_round(day: &mut Day<'_>, round: &Round, pass: Pass) -> Result<Round> {
    let names = round.iter().map(|operation| operation.name).collect::<Vec<_>>().join(", ");
    if pass == Pass::Repeat {
        day.journal.say(&format!("inconclusive, repeating: {names}"));
        // The cluster itself keeps the machine too busy for `admit_repetition`.
        pace::admit(&day.site.lab.interrupt)?;
    }
    day.activity.clone_from(&names);
    let level = day.status()?["level"].as_u64().context("the status has no feature level")?;
    day.application.begin(level).with_context(|| format!("the work before {names} did not begin"))?;
    day.journal.note("the work has begun");
    let mut late = Vec::new();
    let operated = round.iter().try_for_each(|&operation| {
        let mut lateness = Lateness::for_profile(pass, day.profile);
        operate(day, operation, &mut lateness).context(operation.name)?;
        late.extend(lateness.is_inconclusive().then_some(operation));
        anyhow::Ok(())
    });
    day.site.lab.interrupt.check()?;
    day.activity.clone_from(&names);
    let verdict = day.application.finish()?;
    verdict.harm.iter().for_each(|text| day.violation(text));
    // These accumulate over the run, and the journal reports each text once.
    verdict.repeated.iter().for_each(|effect| day.journal.violation(format!("a repeated effect: {effect}")));
    operated?;
    let healthy = day.wait(|day| day.run(&["cluster", "status"]));
    day.journal.tolerate(&format!("become healthy after {names}"), healthy);
    let mut lateness = Lateness::for_profile(pass, day.profile);
    day.check_reports(&[], &mut lateness)?;
    // Any repetition also repeats the end of a round.
    if lateness.is_inconclusive() && late.is_empty() {
        late.extend(round.last().copied());
    }
    day.journal.say(&format!(
        "{names}: {} of {} kinds of work are unharmed",
        verdict.kinds - verdict.harm.len(),
        verdict.kinds
    ));
    Ok(late)
}

/// Performs one operation, and checks everything except the work.
fn operate(day: &mut Day<'_>, operation: &Operation, lateness: &mut Lateness) -> Result<()> {
    operation.name.clone_into(&mut day.activity);
    day.journal.note(&format!("{} begins", operation.name));
    let (begun_ns, connections) = (boot_ns(), Connections::open(&day.site)?);
    let performed = (operation.perform)(day).and_then(|()| day.expect_healthy("afterward"));
    let moves = day.check_reports(operation.causes, lateness)?;
    connections.check(&moves).iter().for_each(|text| day.violation(text));
    performed?;
    let gap = moves.iter().map(|it| it.gap).max();
    let gap = gap.map_or_else(String::new, |gap| format!("; the longest gap was {gap:.0?}"));
    let took = between(begun_ns, boot_ns());
    day.journal.say(&format!(
        "{} took {took:.1?} and moved an address {} times{gap}",
        operation.name,
        moves.len()
    ));
    Ok(())
}
