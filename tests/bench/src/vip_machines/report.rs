//! The result tables.

use std::time::Duration;

use harness::stats;

use super::machines::Fault;
use super::{Case, Contender, Results, Slowed, cases, slow_cases};
use crate::table;

impl Contender {
    fn title(self) -> &'static str {
        match self {
            Self::Keepalived => "keepalived",
            Self::Taskd => "taskd",
            Self::Defaults => "taskd, built-in defaults",
            Self::Untuned => "taskd, `tickTime=2000`, `syncLimit=5`",
        }
    }
}

/// Returns the goal of an installation for one case, and whether `gaps` meet it.
fn goal(case: Case, gaps: &[Duration], keepalived: &[Duration]) -> Option<(String, bool)> {
    if !case.role.holds {
        return Some(("; goal 0".to_owned(), gaps.iter().all(Duration::is_zero)));
    }
    let median =
        |gaps: &[Duration]| stats::median(&gaps.iter().map(Duration::as_secs_f64).collect::<Vec<_>>());
    let ratio = median(gaps)? / median(keepalived)?;
    let bound = if case.role.leads { 4.0 } else { 3.0 };
    (case.fault == Fault::PowerLoss).then(|| (format!("; {ratio:.2} ×, goal {bound} ×"), ratio <= bound))
}

/// Returns the [`goal`] of each case.
fn goals(contenders: &[Contender], results: &[Results<Duration>]) -> Vec<Option<(String, bool)>> {
    let gaps =
        |contender, case: usize| Some(&results[contenders.iter().position(|it| *it == contender)?][case][..]);
    let of = |(index, case)| {
        goal(case, gaps(Contender::Taskd, index)?, gaps(Contender::Keepalived, index).unwrap_or_default())
    };
    cases().enumerate().map(of).collect()
}

fn seconds(gaps: impl Iterator<Item = Duration>) -> String {
    table::spread(&gaps.map(|gap| gap.as_secs_f64()).collect::<Vec<_>>(), 2)
}

/// Returns the number of cases in which the installation missed its goal.
pub(super) fn missed(contenders: &[Contender], results: &[Results<Duration>]) -> usize {
    goals(contenders, results).into_iter().flatten().filter(|(_, is_met)| !is_met).count()
}

fn render(head: [&str; 2], contenders: &[Contender], rows: impl Iterator<Item = Vec<String>>) -> String {
    let head: Vec<_> = head.into_iter().chain(contenders.iter().map(|it| it.title())).collect();
    table::markdown(&head, rows)
}

pub(super) fn faults(contenders: &[Contender], results: &[Results<Duration>]) -> String {
    let goals = goals(contenders, results);
    let rows = cases().enumerate().map(|(index, Case { fault, role })| {
        let fault = match fault {
            Fault::PowerLoss => "Power loss",
            Fault::Reboot => "Reboot",
            Fault::CarrierLoss => "Carrier lost",
        };
        let machine = if role.holds { "Holder" } else { "Other" };
        let server = if role.leads { "leader" } else { "follower" };
        let cells = contenders.iter().zip(results).map(|(&it, results)| {
            let goal = goals[index].as_ref().filter(|_| it == Contender::Taskd);
            let verdict = goal.map(|(goal, is_met)| table::verdict(goal, *is_met));
            seconds(results[index].iter().copied()) + &verdict.unwrap_or_default()
        });
        [fault.to_owned(), format!("{machine}, ZooKeeper {server}")].into_iter().chain(cells).collect()
    });
    format!("Seconds without a response\n\n{}", render(["Fault", "Machine"], contenders, rows))
}

pub(super) fn slow_disks(contenders: &[Contender], results: &[Results<Slowed>]) -> String {
    let rows = slow_cases().enumerate().map(|(index, (disks, delay))| {
        let cells = results.iter().map(|results| {
            let rounds = || results[index].iter();
            let zookeeper: u64 = rounds().map(|it| it.zookeeper_elections).sum();
            let taskd: u64 = rounds().map(|it| it.taskd_elections).sum();
            format!("{} / {zookeeper} / {taskd}", seconds(rounds().map(|it| it.gap)))
        });
        [format!("{disks:?}"), format!("{} s", delay.as_secs_f64())].into_iter().chain(cells).collect()
    });
    let table = render(["Slow disks", "Delay"], contenders, rows);
    format!("Seconds without a response / ZooKeeper elections / taskd elections\n\n{table}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bystander_goals_apply_to_every_round_and_holder_goals_to_the_median() {
        let results = |bystander_ms, holder_ms| -> Results<Duration> {
            let gaps = |case: Case| {
                if case.role.holds { [holder_ms, holder_ms, 60_000] } else { [0, 0, bystander_ms] }
            };
            cases().map(|case| gaps(case).map(Duration::from_millis).to_vec()).collect()
        };
        for (bystander_ms, holder_ms, expected) in
            [(0, 9_000, 0), (0, 9_100, 1), (0, 12_100, 2), (10, 9_000, 6)]
        {
            let results = [results(0, 3_000), results(bystander_ms, holder_ms)];
            assert_eq!(missed(&[Contender::Keepalived, Contender::Taskd], &results), expected);
        }
    }
}
