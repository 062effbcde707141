//! Checks what tasks saw themselves against what the cluster says.
//!
//! Each attempt appends lines to one file: `S`(tart), `P`(ulse) several times a second, `E`(nd), each with its task, its
//! attempt, the time and a word. An attempt that was killed has no `E`; its last pulse shows how long it lived at least.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::client::{End, Task};

/// Script that an attempt runs. It writes both the time since boot, which no step of the wall clock changes, and the wall clock.
const SCRIPT: &str = r#"#!/bin/sh
# Arguments: the trace, stalls to live for (5 a second), and a file to digest, if any.
export PATH=/usr/local/bin:/usr/bin:/bin
trace=$1 stalls=$2 file=$3
say() {
    read -r up _ </proc/uptime
    printf '\t%s\n' "$1 $TASKD_TASK_ID $TASKD_ATTEMPT $up $(date +%s%N) $2" >>"$trace" || exit 9
}
say S -
digest=-
if [ -n "$file" ]; then
    digest=$(sha256sum "$file") || exit 8
    digest=${digest%% *}
fi
while [ "$stalls" -gt 0 ]; do
    sleep 0.2
    stalls=$((stalls - 1))
    say P -
done
say E "$digest"
"#;

/// The script and the file that it writes to.
#[derive(Clone, Debug)]
pub struct Trace {
    script: PathBuf,
    file: PathBuf,
}

impl Trace {
    /// Writes the script into `dir`, and begins a trace there.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn create(dir: &Path) -> Result<Self> {
        let (script, file) = (dir.join("attempt.sh"), dir.join("trace"));
        fs::write(&script, SCRIPT).with_context(|| format!("failed to write {}", script.display()))?;
        fs::write(&file, "").with_context(|| format!("failed to write {}", file.display()))?;
        Ok(Self { script, file })
    }

    /// The command of a task that lives for `stalls` fifths of a second and digests `file`.
    pub fn argv(&self, stalls: u32, file: Option<&Path>) -> Vec<String> {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let mut argv = vec!["/bin/sh".to_owned(), text(&self.script), text(&self.file), stalls.to_string()];
        argv.extend(file.map(text));
        argv
    }

    /// Every attempt that has been written up to now.
    ///
    /// # Errors
    /// The file cannot be read, or makes no sense.
    pub fn read(&self) -> Result<Vec<Run>> {
        let text = fs::read_to_string(&self.file)
            .with_context(|| format!("failed to read {}", self.file.display()))?;
        parse(&text)
    }
}

/// A line of the trace: its number, and hundredths of a second since boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Moment {
    line: usize,
    up: u64,
}

impl Moment {
    /// Returns whether this moment came first by either measure. Lines are in the order of their writing.
    fn is_before(self, other: Self) -> bool {
        self.line < other.line || self.up < other.up
    }
}

/// An attempt of a task, as its own process saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// Id of the task.
    pub task: String,
    /// Number of the attempt, from 1.
    pub attempt: u32,
    /// Count of starts: more than one is a violation.
    pub starts: u32,
    /// Start by the wall clock: nanoseconds since 1970.
    pub started_ns: u64,
    started: Moment,
    /// Last line of the attempt.
    seen: Moment,
    /// Word of the last line, if the attempt came to its end.
    pub finished: Option<String>,
}

/// Groups the lines by attempt. A last line without an end is still being written and does not count.
fn parse(text: &str) -> Result<Vec<Run>> {
    let mut runs: BTreeMap<(&str, u32), Run> = BTreeMap::new();
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    for (index, line) in whole.lines().enumerate() {
        // Each record starts with a tab. Text before the last one is from a write that SIGKILL interrupted.
        let line = line.rsplit('\t').next().unwrap_or(line);
        let fields: Vec<&str> = line.split(' ').collect();
        let &[kind, task, attempt, up, wall, word] = &fields[..] else {
            bail!("{line:?} is not a line of a trace")
        };
        let number = |text: &str| text.parse::<u64>().with_context(|| format!("{line:?} has a bad number"));
        // "123.45" as hundredths: the kernel always writes two digits.
        let now = Moment { line: index + 1, up: number(&up.replace('.', ""))? };
        let (attempt, wall) = (u32::try_from(number(attempt)?)?, number(wall)?);
        let run = runs.entry((task, attempt)).or_insert_with(|| Run {
            task: task.to_owned(),
            attempt,
            starts: 0,
            started_ns: wall,
            started: now,
            seen: now,
            finished: None,
        });
        run.seen = now;
        match kind {
            "S" => run.starts += 1,
            "P" => {}
            "E" => run.finished = Some(word.to_owned()),
            _ => bail!("{line:?} is of an unknown kind"),
        }
    }
    Ok(runs.into_values().collect())
}

/// Pairs of attempts of one task that were alive at the same time.
pub fn overlaps(runs: &[Run]) -> Vec<String> {
    let mut sorted: Vec<&Run> = runs.iter().collect();
    sorted.sort_by(|a, b| (&a.task, a.started.line).cmp(&(&b.task, b.started.line)));
    let mut found = Vec::new();
    for (index, run) in sorted.iter().enumerate() {
        let earlier = sorted[..index].iter().rev().take_while(|earlier| earlier.task == run.task);
        let alive = earlier.filter(|earlier| run.started.is_before(earlier.seen));
        if let Some(earlier) = alive.max_by_key(|earlier| earlier.seen.up) {
            found.push(format!(
                "task {}: attempt {} started {} ms before attempt {} was last seen",
                run.task,
                run.attempt,
                earlier.seen.up.saturating_sub(run.started.up) * 10,
                earlier.attempt
            ));
        }
    }
    found
}

/// Returns violations that no fault excuses. Compares the attempts with what the cluster knows and with the tasks that were
/// acknowledged to their submitters.
pub fn check(runs: &[Run], tasks: &[Task], acknowledged: &BTreeSet<String>) -> Vec<String> {
    let mut wrong = overlaps(runs);
    let known: BTreeMap<&str, &Task> = tasks.iter().map(|task| (task.id.as_str(), task)).collect();
    let ended: BTreeSet<&str> =
        runs.iter().filter(|run| run.finished.is_some()).map(|run| run.task.as_str()).collect();
    for id in acknowledged {
        match known.get(id.as_str()) {
            None => wrong.push(format!("task {id} was acknowledged and is not there")),
            Some(task) if !task.is_final() => {
                wrong.push(format!("task {id} was acknowledged and is {}", task.state));
            }
            Some(task) if task.state == "succeeded" && !ended.contains(id.as_str()) => {
                wrong.push(format!("task {id} succeeded, and none of its attempts came to its end"));
            }
            Some(_) => {}
        }
    }
    for Run { task: id, attempt: n, starts, .. } in runs {
        if *starts != 1 {
            wrong.push(format!("task {id}: attempt {n} started {starts} times"));
        }
        let count = known.get(id.as_str()).map(|task| task.attempt_count);
        if let Some(count) = count.filter(|count| *n == 0 || n > count) {
            wrong.push(format!("task {id}: attempt {n} ran, of {count} that the cluster knows"));
        }
    }
    wrong
}

/// Result of [`explain`].
#[derive(Debug, Default)]
pub struct Findings {
    /// Violations, for people to read.
    pub violations: Vec<String>,
    /// Attempts that did not come to their end, each with a reason in the task database.
    pub cut_short: usize,
    /// Attempts that came to their end unheard, so that another followed: at least once, as promised.
    pub unheard: usize,
}

/// Explains every line: [`check`], and what holds as well where all clocks agree and no task is given up.
pub fn explain(runs: &[Run], tasks: &[Task], acknowledged: &BTreeSet<String>) -> Findings {
    let mut findings = Findings { violations: check(runs, tasks, acknowledged), ..Findings::default() };
    let known: BTreeMap<&str, &Task> = tasks.iter().map(|task| (task.id.as_str(), task)).collect();
    let mut by_task: BTreeMap<&str, Vec<&Run>> = BTreeMap::new();
    for run in runs {
        by_task.entry(&run.task).or_default().push(run);
    }
    let mut wrong = |text: String| findings.violations.push(text);
    for (id, runs) in &by_task {
        let Some(task) = known.get(id) else {
            wrong(format!("task {id} ran and is not there"));
            continue;
        };
        let success = task.attempts.iter().find(|attempt| attempt.end == Some(End::Exited { code: 0 }));
        for run in runs {
            let n = run.attempt;
            if success.is_some_and(|success| n > success.number) {
                wrong(format!("task {id}: attempt {n} ran although an earlier one had succeeded"));
            }
            if task.finished_ms.is_some_and(|finished| run.started_ns / 1_000_000 > finished + 1) {
                wrong(format!("task {id}: attempt {n} started after the task was {}", task.state));
            }
            // The database keeps the newest attempts only.
            let Some(attempt) = task.attempts.iter().find(|attempt| attempt.number == n) else { continue };
            match (&run.finished, &attempt.end) {
                (Some(_), Some(End::Exited { code: 0 })) => {}
                (None, Some(End::Exited { code: 0 })) => {
                    wrong(format!("task {id}: attempt {n} is a success and did not come to its end"));
                }
                (Some(_), Some(_)) => findings.unheard += 1,
                (None, Some(_)) => findings.cut_short += 1,
                (_, None) if task.is_final() => {
                    wrong(format!("task {id} is {} and nobody knows how attempt {n} ended", task.state));
                }
                (_, None) => {}
            }
        }
    }
    for task in tasks.iter().filter(|task| task.state == "succeeded") {
        let success = task.attempts.iter().find(|attempt| attempt.end == Some(End::Exited { code: 0 }));
        let ran =
            |n| by_task.get(task.id.as_str()).is_some_and(|runs| runs.iter().any(|run| run.attempt == n));
        match success {
            Some(attempt) if ran(attempt.number) => {}
            Some(attempt) => {
                wrong(format!("task {}: attempt {} succeeded and left no line", task.id, attempt.number))
            }
            None => wrong(format!("task {} succeeded and none of its attempts did", task.id)),
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::{Attempt, Spec};
    use crate::process;

    fn lost() -> Option<End> {
        Some(End::Lost { reason: "its node is gone".to_owned() })
    }

    fn task(id: &str, state: &str, ends: &[Option<End>]) -> Task {
        let attempt =
            |(n, end): (u32, &Option<End>)| Attempt { number: n, node: "n1".to_owned(), end: end.clone() };
        Task {
            spec: Spec::default(),
            id: id.to_owned(),
            state: state.to_owned(),
            submitted_ms: 1,
            finished_ms: (state == "succeeded").then_some(1_000),
            attempt_count: ends.len() as u32,
            attempts: (1..).zip(ends).map(attempt).collect(),
        }
    }

    fn ms(text: &str) -> String {
        // Rows below are in milliseconds.
        text.lines()
            .map(|line| {
                let mut fields: Vec<String> = line.split(' ').map(str::to_owned).collect();
                let ms: u64 = fields[3].parse().unwrap();
                fields[3] = format!("{}.{:02} {ms}000000", ms / 1_000, ms / 10 % 100);
                fields.join(" ") + "\n"
            })
            .collect()
    }

    #[test]
    fn every_kind_of_wrong_is_found() {
        let done = Some(End::Exited { code: 0 });
        let good = "S a 1 10 -\nP a 1 20 -\nS a 2 30 -\nE a 2 40 x";
        let rows: [(&str, Vec<Task>, &str); 11] = [
            (good, vec![task("a", "succeeded", &[lost(), done.clone()])], ""),
            (
                "S a 1 10 -\nP a 1 45 -\nS a 2 30 -\nE a 2 60 x",
                vec![task("a", "succeeded", &[lost(), done.clone()])],
                "attempt 2 started 10 ms before attempt 1",
            ),
            (
                "S a 1 10 -\nS a 1 11 -\nE a 1 12 x",
                vec![task("a", "succeeded", std::slice::from_ref(&done))],
                "started 2 times",
            ),
            (good, vec![task("a", "running", &[lost(), None])], "is running"),
            (good, vec![], "acknowledged and is not there"),
            (good, vec![task("a", "succeeded", &[done.clone(), None])], "an earlier one had succeeded"),
            (good, vec![task("a", "succeeded", std::slice::from_ref(&done))], "attempt 2 ran, of 1"),
            (
                "S a 1 10 -",
                vec![task("a", "succeeded", std::slice::from_ref(&done))],
                "did not come to its end",
            ),
            ("S a 1 10 -\nE a 1 20 x", vec![task("a", "succeeded", &[lost()])], "none of its attempts did"),
            (
                "S a 1 2000 -\nE a 1 2001 x",
                vec![task("a", "succeeded", std::slice::from_ref(&done))],
                "started after the task was",
            ),
            ("", vec![task("a", "succeeded", std::slice::from_ref(&done))], "left no line"),
        ];
        for (text, tasks, expected) in rows {
            let runs = parse(&ms(text)).unwrap();
            let found = explain(&runs, &tasks, &BTreeSet::from(["a".to_owned()])).violations;
            if expected.is_empty() {
                assert!(found.is_empty(), "{text:?}: {found:?}");
            } else {
                assert!(
                    found.iter().any(|line| line.contains(expected)),
                    "{text:?} should be {expected:?}: {found:?}"
                );
            }
        }
    }

    #[test]
    fn cut_short_and_unheard_attempts_are_counted() {
        let runs = parse(&ms("S a 1 10 -\nS a 2 30 -\nE a 2 40 x\nS a 3 50 -\nE a 3 60 x")).unwrap();
        let tasks = [task("a", "succeeded", &[lost(), lost(), Some(End::Exited { code: 0 })])];
        let findings = explain(&runs, &tasks, &BTreeSet::new());
        assert_eq!((findings.cut_short, findings.unheard, findings.violations), (1, 1, vec![]));
    }

    #[test]
    fn an_overlap_with_any_earlier_attempt_is_found() {
        let runs =
            parse(&ms("S a 1 10 -\nP a 1 90 -\nS a 2 20 -\nE a 2 30 x\nS a 3 50 -\nE a 3 60 x\nS b 1 55 -"));
        assert_eq!(overlaps(&runs.unwrap()).len(), 2);
    }

    #[test]
    fn a_line_that_is_being_written_does_not_count_and_garbage_is_refused() {
        assert_eq!(parse("S a 1 0.10 10 -\nE a 1").unwrap()[0].finished, None);
        assert!(parse("S a 1\n").is_err());
        assert!(parse("X a 1 0.10 10 -\n").is_err());
    }

    #[test]
    fn an_overlap_shows_in_the_order_of_the_lines_where_the_clock_is_too_coarse() {
        let runs = parse("S a 1 0.10 1 -\nS a 2 0.10 1 -\nP a 1 0.10 1 -\nE a 2 0.30 1 x\n").unwrap();
        assert_eq!(overlaps(&runs).len(), 1);
    }

    #[test]
    fn the_script_leaves_a_trace_that_can_be_read() {
        let dir = std::env::temp_dir().join(format!("trace-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let trace = Trace::create(&dir).unwrap();
        let argv = trace.argv(1, Some(&dir.join("attempt.sh")));
        let mut command = std::process::Command::new(&argv[0]);
        command.args(&argv[1..]).env("TASKD_TASK_ID", "a").env("TASKD_ATTEMPT", "3");
        process::run(&mut command, "").unwrap();
        let runs = trace.read().unwrap();
        #[expect(clippy::disallowed_methods, reason = "only this test writes there")]
        fs::remove_dir_all(dir).unwrap();
        assert_eq!((runs.len(), runs[0].task.as_str(), runs[0].attempt, runs[0].starts), (1, "a", 3, 1));
        assert_eq!(runs[0].finished.as_ref().map(String::len), Some(64), "a SHA-256 in hexadecimal");
        assert!(runs[0].seen.up - runs[0].started.up >= 19, "a fifth of a second, in hundredths");
    }
}
