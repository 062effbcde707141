//! Compares the records that the steps wrote with the job's definition, the cluster's final states and the notifications.
//!
//! A line of the history is `RUN SCHEDULE TICK ROUND STEP INDEX TASK EVENT`. The event is `start` or an exit code, and the round is
//! 1 after the run was resumed. The order of the lines is the order of the events.

use std::collections::{BTreeMap, BTreeSet};

use checkers::tasks::ScheduleView;

use checkers::tasks::Condition::{self, Always, Failure, Success};

/// The steps of `cluster.toml` in topological order, with their dependencies.
const STEPS: [(&str, &[(&str, Condition)]); 6] = [
    ("list", &[]),
    ("copy", &[("list", Success)]),
    ("side", &[("list", Success)]),
    ("merge", &[("copy", Success), ("side", Success)]),
    ("alert", &[("merge", Failure)]),
    ("clean", &[("merge", Always), ("alert", Always)]),
];
/// The step that fans out. It has `TICK % 5` items.
const FAN_OUT: &str = "copy";
const PARALLEL: usize = 2;

/// The input of the checker.
#[derive(Debug)]
pub(crate) struct Evidence {
    pub(crate) history: String,
    /// The final state of each run, according to the cluster.
    pub(crate) states: BTreeMap<String, String>,
    /// The runs whose retry the cluster acknowledged.
    pub(crate) resumed: BTreeSet<String>,
    /// The schedules. Those without `all` forbid overlapping runs.
    pub(crate) schedules: Vec<ScheduleView>,
    /// The name of each target, and the messages that it accepted.
    pub(crate) inboxes: [(&'static str, String); 2],
}

/// The result of the checker.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) violations: Vec<String>,
    pub(crate) runs: usize,
    pub(crate) tasks: usize,
    /// The number of runs that failed in their first round.
    pub(crate) failed: usize,
}

#[derive(Debug, Default)]
struct Run<'a> {
    schedule: &'a str,
    tick: u64,
    /// The tasks by round, step and index.
    tasks: BTreeMap<(u8, &'a str, u64), Task<'a>>,
}

#[derive(Debug)]
struct Task<'a> {
    id: &'a str,
    /// The line of the first start.
    start: usize,
    /// The line of the first exit, and whether the command succeeded. Further attempts can follow if a node lost the outcome.
    end: Option<(usize, bool)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Succeeded,
    Failed,
    SkippedAfterFailure,
    Skipped,
}

pub(crate) fn check(evidence: &Evidence) -> Report {
    let mut report = Report::default();
    let mut runs = BTreeMap::new();
    for (place, line) in evidence.history.lines().enumerate() {
        if let Err(rule) = parse(&mut runs, place, line) {
            report.violations.push(format!("{rule}: line {}: {line}", place + 1));
        }
    }
    for (id, run) in &runs {
        let mut found = |rule: &str, text: String| {
            report.violations.push(format!("{rule}: run {id} of tick {}: {text}", run.tick));
        };
        let resumed = evidence.resumed.contains(*id) || run.tasks.keys().any(|(round, ..)| *round > 0);
        let failed = check_round(run, 0, &mut found);
        let fails = if resumed { check_round(run, 1, &mut found) } else { failed };
        let expected = if fails { "failed" } else { "succeeded" };
        let state = evidence.states.get(*id).map_or("unfinished or unknown", String::as_str);
        if state != expected {
            found("WrongState", format!("it {expected} according to its steps, but is {state}"));
        }
        for (target, messages) in &evidence.inboxes {
            match (failed, messages.contains(id)) {
                (true, false) => found("NotNotified", format!("its failure did not reach the {target}")),
                (false, true) => found("FalseAlarm", format!("the {target} received a failure")),
                _ => {}
            }
        }
        report.runs += 1;
        report.tasks += run.tasks.len();
        report.failed += usize::from(failed);
    }
    for schedule in &evidence.schedules {
        check_ticks(schedule, &runs, &mut report.violations);
    }
    report
}

/// Adds a line to its run, or returns the rule that it violates.
fn parse<'a>(runs: &mut BTreeMap<&'a str, Run<'a>>, place: usize, line: &'a str) -> Result<(), &'static str> {
    let words: Vec<&str> = line.split(' ').collect();
    let [run, schedule, tick, round, step, index, id, event] = words[..] else { return Err("Malformed") };
    let (Ok(tick), Ok(round), Ok(index)) = (tick.parse(), round.parse(), index.parse()) else {
        return Err("Malformed");
    };
    let run = runs.entry(run).or_insert_with(|| Run { schedule, tick, ..Run::default() });
    let task = run.tasks.entry((round, step, index)).or_insert(Task { id, start: place, end: None });
    if task.id != id {
        return Err("StepTwice");
    }
    if event != "start" {
        task.end.get_or_insert((place, event == "0"));
    }
    // A step exits with 8 if it receives a wrong item or result.
    if event == "8" { Err("WrongInput") } else { Ok(()) }
}

/// Checks that exactly the required tasks ran in a round, each after its dependencies. Returns true if a step failed.
fn check_round(run: &Run<'_>, round: u8, found: &mut impl FnMut(&str, String)) -> bool {
    let mut required = BTreeSet::new();
    // For each step: its outcome, the line of its last exit, and whether it has to run in this round.
    let mut steps: BTreeMap<&str, (Outcome, usize, bool)> = BTreeMap::new();
    for (step, after) in STEPS {
        let mut outcome = Outcome::Succeeded;
        let (mut ready, mut repeats_all) = (0, round == 0);
        for (dependency, condition) in after {
            let (other, end, repeated) = steps[dependency];
            let failed = matches!(other, Outcome::Failed | Outcome::SkippedAfterFailure);
            (ready, repeats_all) = (ready.max(end), repeats_all || repeated);
            match condition {
                Success if failed => outcome = Outcome::SkippedAfterFailure,
                Success if other == Outcome::Skipped => outcome = Outcome::Skipped,
                Failure if !failed => outcome = Outcome::Skipped,
                _ => {}
            }
        }
        let (mut end, mut repeated) = (ready, repeats_all);
        let count = if step == FAN_OUT { run.tick % 5 } else { 1 };
        for index in 0..if outcome == Outcome::Succeeded { count } else { 0 } {
            let first_end = run.tasks.get(&(0, step, index)).and_then(|task| task.end);
            if !repeats_all && first_end.is_some_and(|(_, succeeded)| succeeded) {
                continue;
            }
            repeated = true;
            required.insert((step, index));
            let name = format!("{step}[{index}] in round {round}");
            let Some(&Task { start, end: Some((exit, succeeded)), .. }) =
                run.tasks.get(&(round, step, index))
            else {
                found("StepMissing", format!("{name} did not run to its end"));
                continue;
            };
            if start < ready {
                found("TooEarly", format!("{name} started before its dependencies had finished"));
            }
            let concurrent = run.tasks.iter().filter(|(key, task)| {
                key.1 == step && task.start <= start && task.end.is_some_and(|(exit, _)| exit > start)
            });
            if concurrent.count() > PARALLEL {
                found("TooParallel", format!("{name} started while {PARALLEL} other items were running"));
            }
            end = end.max(exit);
            if !succeeded {
                outcome = Outcome::Failed;
            }
        }
        steps.insert(step, (outcome, end, repeated));
    }
    for (_, step, index) in run.tasks.keys().filter(|key| key.0 == round) {
        if !required.contains(&(*step, *index)) {
            found("Condition", format!("{step}[{index}] must not run in round {round}"));
        }
    }
    steps.values().any(|(outcome, ..)| *outcome == Outcome::Failed)
}

/// Checks that each tick has one run, or that the schedule is permitted to skip it and has counted it.
fn check_ticks(schedule: &ScheduleView, runs: &BTreeMap<&str, Run<'_>>, violations: &mut Vec<String>) {
    let ScheduleView { name, every_s, counts, .. } = schedule;
    let first = (schedule.created_ms / 1_000 / every_s + 1) * every_s;
    let last = schedule.last.as_ref().map_or(0, |last| last.at_ms / 1_000);
    let mut remaining: BTreeSet<u64> = (first..=last).filter(|tick| tick % every_s == 0).collect();
    let mut runs: Vec<_> = runs.iter().filter(|(_, run)| run.schedule == name).collect();
    runs.sort_by_key(|(_, run)| run.tick);
    let mut previous_end = 0;
    for (id, run) in &runs {
        if !remaining.remove(&run.tick) {
            violations.push(format!("TickTwice: run {id} is an extra run of {name} at {}", run.tick));
        }
        let tasks = || run.tasks.iter().filter(|(key, _)| key.0 == 0).map(|(_, task)| task);
        if !schedule.all && tasks().any(|task| task.start < previous_end) {
            violations
                .push(format!("Overlap: run {id} of {name} started before the previous run had finished"));
        }
        previous_end = tasks().filter_map(|task| Some(task.end?.0)).max().unwrap_or(previous_end);
    }
    let skipped = if schedule.all { 0 } else { counts.overlapped + counts.missed };
    if remaining.len() as u64 != skipped || runs.len() as u64 != counts.tasks {
        let count = runs.len();
        violations.push(format!(
            "TickCount: {name} had {count} runs, none at {remaining:?}, and reports {counts:?}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A run with three items that fails and is resumed. `+` is a start, and `=` an exit.
    const VALID: &str = "0list0+ 0list0=0 0copy0+ 0copy1+ 0side0+ 0copy0=7 0copy2+ 0copy1=0 0copy2=0 0side0=0 \
        0alert0+ 0alert0=0 0clean0+ 0clean0=0 1copy0+ 1copy0=0 1merge0+ 1merge0=0 1clean0+ 1clean0=0";

    fn evidence(events: &str) -> Evidence {
        let line = |event: &str| {
            let (task, code) = event.split_once(['+', '=']).unwrap();
            let (round, step, index) = (&task[..1], &task[1..task.len() - 1], &task[task.len() - 1..]);
            let event = if code.is_empty() { "start" } else { code };
            format!("R s 8 {round} {step} {index} {task} {event}\n")
        };
        let counts = json!({"tasks": 1, "overlapped": 0, "missed": 0});
        let schedule = json!({"name": "s", "created_ms": 6_500, "counts": counts, "last": {"at_ms": 8_000}});
        Evidence {
            history: events.split(' ').map(line).collect(),
            states: [("R".to_owned(), "succeeded".to_owned())].into(),
            resumed: BTreeSet::new(),
            schedules: vec![ScheduleView { every_s: 2, ..serde_json::from_value(schedule).unwrap() }],
            inboxes: [("webhook", "R".to_owned()), ("mail", "R".to_owned())],
        }
    }

    #[test]
    fn wrong_histories_are_detected() {
        assert_eq!(check(&evidence(VALID)).violations, [""; 0]);
        let edited = |from: &str, to: &str| evidence(&VALID.replace(from, to));
        let changed = |change: fn(&mut Evidence)| {
            let mut evidence = evidence(VALID);
            change(&mut evidence);
            evidence
        };
        for (rule, evidence) in [
            ("Condition", edited("0alert0+", "0merge0+ 0alert0+")),
            ("Condition", edited("1clean0+", "1alert0+ 1clean0+")),
            ("Condition", edited("1copy0+", "1copy1+ 1copy0+")),
            ("StepMissing", edited("0alert0+ 0alert0=0 ", "")),
            ("StepMissing", edited(" 1clean0+ 1clean0=0", "")),
            ("TooEarly", edited("0side0=0 0alert0+", "0alert0+ 0side0=0")),
            ("TooParallel", edited("0copy0=7 0copy2+", "0copy2+ 0copy0=7")),
            ("WrongInput", edited("0copy0=7", "0copy0=8")),
            ("WrongState", edited("1clean0=0", "1clean0=7")),
            ("FalseAlarm", edited("0copy0=7", "0copy0=0")),
            ("WrongState", changed(|wrong| wrong.states.clear())),
            ("NotNotified", changed(|wrong| wrong.inboxes[1].1.clear())),
            ("StepTwice", changed(|wrong| wrong.history += "R s 8 0 list 0 other start")),
            ("TickTwice", changed(|wrong| wrong.history += "S s 8 0 list 0 other start")),
            ("Overlap", changed(|wrong| wrong.history.insert_str(0, "S s 10 0 list 0 other start\n"))),
            ("TickCount", changed(|wrong| wrong.schedules[0].created_ms = 4_500)),
        ] {
            let violations = check(&evidence).violations;
            assert!(violations.iter().any(|text| text.starts_with(rule)), "{rule}: {violations:?}");
        }
    }
}
