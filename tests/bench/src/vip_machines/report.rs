//! The result tables.

use std::time::Duration;

use super::machines::{Fault, Role};
use super::{Case, Contender, Results, Slowed, cases, slow_cases};
use crate::table;

impl Contender {
    fn title(self) -> &'static str {
        match self {
            Self::Keepalived => "keepalived",
            Self::Taskd => "taskd",
            Self::NoGap => "taskd, T = 10 s",
            Self::Untuned => "taskd, `tickTime=2000`, `syncLimit=5`",
        }
    }

    /// Returns the longest acceptable gap in seconds, if there is a goal, and whether every round met it.
    fn goal(self, role: Role, gaps: &[Duration]) -> Option<(u64, bool)> {
        let goal = match (self, role.holds) {
            (Self::Taskd, false) => 5,
            (Self::Taskd, true) => 10,
            (Self::NoGap, false) => 0,
            _ => return None,
        };
        Some((goal, gaps.iter().all(|gap| *gap <= Duration::from_secs(goal))))
    }
}

fn seconds(gaps: impl Iterator<Item = Duration>) -> String {
    table::spread(&gaps.map(|gap| gap.as_secs_f64()).collect::<Vec<_>>(), 2)
}

/// Returns the number of cases in which a contender missed its goal.
pub(super) fn missed(contenders: &[Contender], results: &[Results<Duration>]) -> usize {
    let goals = contenders.iter().zip(results).flat_map(|(contender, results)| {
        cases().zip(results).filter_map(|(case, gaps)| contender.goal(case.role, gaps))
    });
    goals.filter(|(_, is_met)| !is_met).count()
}

/// Formats the gaps of one case.
fn cell(contender: Contender, role: Role, gaps: &[Duration]) -> String {
    let verdict =
        contender.goal(role, gaps).map(|(goal, is_met)| table::verdict(&format!("; goal {goal}"), is_met));
    seconds(gaps.iter().copied()) + &verdict.unwrap_or_default()
}

fn render(head: [&str; 2], contenders: &[Contender], rows: impl Iterator<Item = Vec<String>>) -> String {
    let head: Vec<_> = head.into_iter().chain(contenders.iter().map(|it| it.title())).collect();
    table::markdown(&head, rows)
}

pub(super) fn faults(contenders: &[Contender], results: &[Results<Duration>]) -> String {
    let rows = cases().enumerate().map(|(index, Case { fault, role })| {
        let fault = if fault == Fault::PowerLoss { "Power loss" } else { "Carrier lost" };
        let machine = if role.holds { "Holder" } else { "Other" };
        let server = if role.leads { "leader" } else { "follower" };
        let cells = contenders.iter().zip(results).map(|(&it, results)| cell(it, role, &results[index]));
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
    fn one_slow_round_misses_the_goal() {
        let (other, ms) = (Role { holds: false, leads: true }, Duration::from_millis);
        let gaps = [ms(0), ms(0), ms(10)];
        assert_eq!(cell(Contender::NoGap, other, &gaps), "0.00 (0.00–0.01); goal 0, **missed**");
        assert_eq!(cell(Contender::Taskd, other, &gaps), "0.00 (0.00–0.01); goal 5, met");
        assert_eq!(cell(Contender::Keepalived, other, &gaps), "0.00 (0.00–0.01)");
        let results = [vec![gaps.to_vec(); cases().count()]];
        assert_eq!([Contender::NoGap, Contender::Taskd].map(|it| missed(&[it], &results)), [4, 0]);
    }
}
