//! Runs one case: starts the cluster, submits tasks while the fault lasts, heals it, and checks the record.

use std::fs;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, anyhow};
use checkers::history::Timing;
use checkers::tasks::facts;
use proto::status::Health;
use proto::task::TaskView;

use super::case::{Case, Mode, Peer};
use super::lab::Lab;
use super::oracle;
use super::record::Record;
use super::rules::{Rule, Rules, Violation};
use super::user::{User, Work};
use crate::lateness::Pass;
use crate::noise::Noise;
use crate::time::{between, boot_ns};

/// The default timing of a node.
const TIMING: Timing = Timing {
    timeout: Duration::from_secs(4),
    margin: Duration::from_millis(2_100),
    tick: Duration::from_secs(2),
};
/// Timeout of each step before the fault.
const READY_WITHIN: Duration = Duration::from_secs(90);
/// Timeout of each step of the recovery. It includes the backoff of TCP and of a quarantine, which grow while the fault lasts.
const RECOVERED_WITHIN: Duration = Duration::from_secs(60);
/// Interval between two submissions. Halfway through it, one node after the other is asked for its status.
const STEP: Duration = Duration::from_millis(1_500);
/// Steps between two requested handovers: far less than a fence.
const HANDOVER_STEPS: usize = 5;

/// Share of the time in which threads waited for a CPU, above which a failed case also reports that load.
const OVERLOAD: f64 = 0.8;

/// The result of a case.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) record: Record,
    pub(super) violations: Vec<Violation>,
    /// Time bounds that were missed by no more than the pauses of the machine.
    pub(super) inconclusive: Vec<Violation>,
    /// Time from the healing until every node was healthy and had run a task.
    pub(super) recovery: Duration,
    /// Time that the machine lost during the fault.
    pub(super) lost: Duration,
    /// Exits of daemons, which were restarted, and remarks about the machine's load.
    pub(super) notes: Vec<String>,
}

/// Returns how long the fault of a case lasts.
fn duration(case: Case, fence: Duration) -> Duration {
    match case {
        Case::Network(_, _, Mode::LightLoss) => Duration::from_secs(180),
        Case::Dead => fence + Duration::from_secs(20),
        _ => fence + Duration::from_secs(15),
    }
}

/// Runs a case. The calling thread must be on the client's host.
pub(super) fn play(case: Case, lab: &mut Lab, fence: Duration, noise: &Noise, pass: Pass) -> Result<Outcome> {
    let mut user = User::new(lab)?;
    start(lab, &mut user)?;
    lab.inject()?;
    let begun_ns = boot_ns();
    let mut notes = observe(case, lab, &mut user, duration(case, fence))?;
    let healed_ns = boot_ns();
    lab.heal()?;
    let recovered = recover(lab, &mut user)?;
    let recovery = between(healed_ns, boot_ns());
    user.release()?;
    let mut views = Vec::new();
    // A cluster that has not recovered gets only the time for its long tasks to finish.
    let within = if recovered.is_ok() { RECOVERED_WITHIN } else { STEP };
    let finished = lab.wait(within, |_| Ok(finished(&user, &mut views)))?;

    let record = Record::collect(&user, &views, (&lab.histories(), TIMING), (begun_ns, healed_ns))?;
    let instant = |seconds: f64| begun_ns + (seconds * 1e9) as u64;
    let lost = |from, to| match pass {
        Pass::First => noise.paused(instant(from), instant(to)).as_secs_f64(),
        Pass::Repeat => 0.0,
    };
    let expected = oracle::expect(case);
    let rules =
        Rules { case, expected: &expected, record: &record, fence_s: fence.as_secs_f64(), lost: &lost };
    let mut violations = rules.check();
    let mut inconclusive = Rules { lost: &|_, _| 0.0, ..rules }.check();
    inconclusive.retain(|found| violations.iter().all(|other| other.rule != found.rule));
    violations.extend(recovered.and(finished).err().map(|text| Violation {
        rule: Rule::Recovery,
        text: format!("{:.0?} after the healing, {text}", between(healed_ns, boot_ns())),
    }));
    let pressure = noise.within(begun_ns, boot_ns()).div_duration_f64(between(begun_ns, boot_ns()));
    if !violations.is_empty() && pressure > OVERLOAD {
        notes.push(format!("the machine was overloaded: CPU pressure {:.0} %", pressure * 100.0));
    }
    let begun = SystemTime::now() - between(begun_ns, boot_ns());
    let found: String = violations.iter().map(|violation| format!("{violation}\n")).collect();
    let begun = humantime::format_rfc3339_millis(begun);
    fs::write(
        lab.cluster.dir().join("timeline"),
        format!("{case}: {expected}\n{found}began at {begun}; {record}"),
    )?;
    Ok(Outcome { record, violations, inconclusive, recovery, lost: noise.paused(begun_ns, healed_ns), notes })
}

/// Starts the nodes one by one, which fixes their roles, and a long task on each.
fn start(lab: &mut Lab, user: &mut User) -> Result<()> {
    let ready = |lab: &mut Lab, check: &dyn Fn() -> Result<(), String>| {
        let result = lab.wait(READY_WITHIN, |lab| {
            lab.cluster.nodes.iter_mut().try_for_each(|node| node.check_alive())?;
            Ok(check())
        });
        result?.map_err(|error| anyhow!("the cluster is not ready after {READY_WITHIN:?}: {error}"))
    };
    for (index, node) in Peer::NODES.into_iter().enumerate() {
        lab.start(node)?;
        ready(lab, &|| healthy(user, &Peer::NODES[..=index]))?;
    }
    for node in Peer::NODES {
        user.submit(Work::Long, node, node)?;
    }
    ready(lab, &|| started(user, Work::Long))?;
    // On a busy machine, the first term may not outlast the start of the other nodes.
    if leads(user).is_err() {
        user.hand_over(Peer::Leader)?;
        ready(lab, &|| leads(user).and_then(|()| healthy(user, &Peer::NODES)))?;
    }
    Ok(())
}

/// Checks that the node with the role of the leader leads.
fn leads(user: &User) -> Result<(), String> {
    let status = user.status(Peer::Leader)?;
    let leads = status.leader.is_some_and(|leader| leader.node.to_string() == Peer::Leader.name());
    leads.then_some(()).ok_or(status.summary)
}

/// Submits tasks and requests the status for `duration`. Returns the exits of daemons.
fn observe(case: Case, lab: &mut Lab, user: &mut User, duration: Duration) -> Result<Vec<String>> {
    let (begun, mut exits) = (Instant::now(), Vec::new());
    let (mut step, mut next) = (0, Duration::ZERO);
    while next < duration {
        // Eighteen steps cover each size with each preferred node and each first address.
        let work = if step % 2 == 0 { Work::Large } else { Work::Small };
        user.submit(work, Peer::NODES[(step + 1) % 3], Peer::NODES[(step / 2 + step / 6) % 3])?;
        lab.cluster.interrupt.sleep(STEP / 2)?;
        user.poll(Peer::NODES[step % 3]);
        (step, next) = (step + 1, next + STEP);
        if case == Case::Dead && step % HANDOVER_STEPS == 0 {
            user.hand_over([Peer::Leader, Peer::Third][step / HANDOVER_STEPS % 2])?;
        }
        lab.cluster.interrupt.sleep(next.min(duration).saturating_sub(begun.elapsed()))?;
        exits.extend(lab.restart_exited()?.iter().map(|exit| format!("{exit} at {next:.0?}")));
    }
    Ok(exits)
}

/// Waits until every node has run a new task and reports a healthy cluster.
fn recover(lab: &mut Lab, user: &mut User) -> Result<Result<(), String>> {
    for node in Peer::NODES {
        user.submit(Work::Pinned, node, node)?;
    }
    lab.wait(RECOVERED_WITHIN, |lab| {
        lab.restart_exited()?;
        let recovered = started(user, Work::Pinned).and_then(|()| healthy(user, &Peer::NODES));
        if recovered.is_err() {
            lab.cluster.interrupt.sleep(Duration::from_millis(500))?;
        }
        Ok(recovered)
    })
}

/// Checks that each of `nodes` reports a healthy cluster of these nodes.
fn healthy(user: &User, nodes: &[Peer]) -> Result<(), String> {
    nodes.iter().try_for_each(|&node| {
        let status = user.status(node)?;
        if status.health == Health::Healthy && status.members.len() == nodes.len() {
            return Ok(());
        }
        Err(format!("{} reports {:?}: {}", node.name(), status.health, status.summary))
    })
}

/// Checks that each task of a kind has started on its node.
fn started(user: &User, work: Work) -> Result<(), String> {
    let runs = facts::parse(&user.history().map_err(|error| error.to_string())?).runs;
    let mut tasks = user.submissions().into_iter().filter(|task| task.work == work);
    match tasks.find(|task| !runs.iter().any(|run| run.job == task.name && run.node == task.node.name())) {
        Some(task) => {
            Err(format!("{} has not started {} (submission: {:?})", task.node.name(), task.name, task.result))
        }
        None => Ok(()),
    }
}

/// Checks that every submission has returned and every task is final. Stores the leader's list in `views`.
fn finished(user: &User, views: &mut Vec<TaskView>) -> Result<(), String> {
    let pending = user.submissions().into_iter().find(|task| task.result.is_none());
    *views = user.tasks()?;
    if let Some(task) = pending {
        return Err(format!("the submission of {} via {} has not returned", task.name, task.via.name()));
    }
    match views.iter().find(|view| !view.state.is_final()) {
        Some(view) => {
            Err(format!("{} is still {}", view.spec.name.as_deref().unwrap_or_default(), view.state))
        }
        None => Ok(()),
    }
}
