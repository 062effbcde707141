//! The history of a run: one file that every task's process and every observer appends to.
//!
//! A line is one `write` to a file that is open for appending: the order of the lines is the order in which they were
//! written, on whichever node. No clock has to be believed; the stamps are for people.

use std::collections::{BTreeMap, BTreeSet};

use crate::journal;

/// Script that tasks run: it writes a line when it starts, while it lives, and when it ends. Arguments: the history, its job, its
/// length in fifths of a second, the number of attempts that fail, and `stubborn` if it ignores SIGTERM.
///
/// Nothing is forked for the shortest ones, so that ten thousand of them are cheap. `/proc/uptime` is CLOCK_BOOTTIME.
pub const SCRIPT: &str = r#"#!/bin/sh
export PATH=/usr/local/bin:/usr/bin:/bin
history=$1 job=$2 stalls=$3 fails=$4
[ "$5" = stubborn ] && trap '' TERM
say() { read -r up _ </proc/uptime; printf '\t%s\n' "$1 $TASKD_TASK_ID $TASKD_ATTEMPT $job $up $TASKD_NODE $2" >>"$history" || exit 9; }
say S
while [ "$stalls" -gt 0 ]; do
    sleep 0.2
    stalls=$((stalls - 1))
    say P
done
code=0
[ "$TASKD_ATTEMPT" -le "$fails" ] && code=7
say E $code
exit $code
"#;

/// Exit code of an attempt that fails.
pub(super) const FAILS_WITH: i32 = 7;

/// An attempt, by the lines of its own process. Places are lines of the history, from 1.
#[derive(Clone, Debug)]
pub struct Run {
    /// The task ID.
    pub task: String,
    pub(super) attempt: u32,
    /// The name of the job.
    pub job: String,
    /// The node that ran the attempt.
    pub node: String,
    /// Time of the first line, in seconds since boot.
    pub(super) at: String,
    /// The number of the attempt's first line.
    pub started: usize,
    /// The last that was heard of it.
    pub heard: usize,
    /// Exit code that the process wrote before it ended.
    pub code: Option<i32>,
}

impl Run {
    /// Describes the attempt for people.
    pub(super) fn what(&self) -> String {
        let Self { task, attempt, job, node, at, started, heard, .. } = self;
        format!("attempt {attempt} of {job} ({task}) on {node}, from {at} s, lines {started} to {heard}")
    }
}

/// The end of a task, as taskd reported it to a client.
#[derive(Debug)]
pub(super) struct End {
    /// The line of the history.
    pub(super) place: usize,
    pub(super) state: String,
    /// The number of attempts that had been assigned by then.
    pub(super) attempts: u32,
}

/// The history, read.
#[derive(Debug, Default)]
pub struct Facts {
    /// Attempts by their beginning.
    pub runs: Vec<Run>,
    /// Ids that were acknowledged for each job.
    pub acknowledged: BTreeMap<String, BTreeSet<String>>,
    /// Tasks whose cancelling was acknowledged.
    pub(super) cancelled: BTreeSet<String>,
    /// The first acknowledged end of each task.
    pub(super) over: BTreeMap<String, End>,
    /// Attempts that said twice that they start.
    pub(super) twice: Vec<String>,
    /// Lines that make no sense.
    pub(super) malformed: Vec<String>,
}

/// Reads a history. The end of the last line may be missing.
pub fn parse(text: &str) -> Facts {
    let mut facts = Facts::default();
    let mut known: BTreeMap<(String, u32), usize> = BTreeMap::new();
    for (index, line) in journal::records(text).enumerate() {
        if take(&mut facts, &mut known, index + 1, line).is_none() {
            facts.malformed.push(format!("line {}: {line:?}", index + 1));
        }
    }
    facts
}

fn take(
    facts: &mut Facts,
    known: &mut BTreeMap<(String, u32), usize>,
    place: usize,
    line: &str,
) -> Option<()> {
    let mut words = line.split_ascii_whitespace();
    let (kind, first, second) = (words.next()?, words.next()?, words.next()?);
    match kind {
        "A" => drop(facts.acknowledged.entry(first.to_owned()).or_default().insert(second.to_owned())),
        "C" | "D" => {
            if kind == "C" {
                facts.cancelled.insert(first.to_owned());
            }
            // A reply that it is being cancelled says nothing about its end.
            if !matches!(second, "cancelling") {
                let attempts = words.next().map_or(Some(0), |count| count.parse().ok())?;
                facts.over.entry(first.to_owned()).or_insert(End {
                    place,
                    state: second.to_owned(),
                    attempts,
                });
            }
        }
        "S" | "P" | "E" => {
            let attempt = second.parse().ok()?;
            let (job, at, node) = (words.next()?, words.next()?, words.next()?);
            let key = (first.to_owned(), attempt);
            let run = known.get(&key).copied().and_then(|index| facts.runs.get_mut(index));
            match (kind, run) {
                ("S", Some(run)) => {
                    facts.twice.push(format!("{}, and again on {node} at {at} s, line {place}", run.what()));
                }
                ("S", None) => {
                    known.insert(key, facts.runs.len());
                    let (task, job, node, at) =
                        (first.to_owned(), job.to_owned(), node.to_owned(), at.to_owned());
                    facts.runs.push(Run {
                        task,
                        attempt,
                        job,
                        node,
                        at,
                        started: place,
                        heard: place,
                        code: None,
                    });
                }
                (_, Some(run)) => {
                    run.heard = place;
                    if kind == "E" {
                        run.code = Some(words.next()?.parse().ok()?);
                    }
                }
                // It lives and never began.
                (_, None) => return None,
            }
        }
        _ => return None,
    }
    Some(())
}
