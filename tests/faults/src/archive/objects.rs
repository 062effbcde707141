//! The contents of the store, read as `docs/reference/archive-format.md` describes them, and the checks on them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use harness::s3;
use proto::TaskId;
use proto::task::TaskState;
use serde::Deserialize;
use serde_json::Value;

use super::workload::{Outcomes, SECRET, STEPS, VARIABLE, Work};

/// A row of a `tasks` file.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Record {
    pub(super) id: TaskId,
    pub(super) revision: u64,
    pub(super) state: TaskState,
    pub(super) attempt_count: u32,
    node: Option<String>,
    run: Option<TaskId>,
    step: Option<String>,
}

/// A row of an `output` file. The workload prints only text.
#[derive(Debug, Deserialize)]
struct Piece {
    task: TaskId,
    attempt: u32,
    node: String,
    position: usize,
    text: String,
    #[serde(default)]
    is_last: bool,
}

/// The archived output of one attempt.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) node: String,
    pieces: BTreeSet<(usize, String)>,
    is_ended: bool,
}

impl Output {
    /// Joins the pieces, which may overlap but must not contradict each other or leave holes.
    pub(super) fn text(&self) -> Result<String> {
        let mut text = String::new();
        for (position, piece) in &self.pieces {
            let known = text.get(*position..).context("the output has a hole")?;
            let overlap = known.len().min(piece.len());
            ensure!(known[..overlap] == piece[..overlap], "two pieces differ at {position}");
            text.push_str(&piece[overlap..]);
        }
        Ok(text)
    }
}

/// A node whose disk was destroyed.
#[derive(Debug)]
pub(super) struct Destroyed {
    pub(super) node: String,
    /// The tasks whose output was in the store at that time.
    pub(super) uploaded: Outcomes,
}

/// The files that have been downloaded.
#[derive(Debug, Default)]
pub(super) struct Objects {
    pub(super) files: BTreeSet<String>,
    /// The records of each task, by ascending revision.
    pub(super) tasks: BTreeMap<TaskId, Vec<Record>>,
    pub(super) outputs: BTreeMap<(TaskId, u32), Output>,
    /// The sum of the tasks in all gaps.
    pub(super) gap_tasks: u64,
    audit_entries: usize,
    has_variable: bool,
    leak: Option<String>,
}

impl Objects {
    /// Downloads the files that are new.
    pub(super) fn download(&mut self, store: &s3::Server) -> Result<()> {
        let mut new = store.files("")?;
        new.retain(|key| self.files.insert(key.clone()));
        for stream in ["tasks", "output", "audit", "gaps"] {
            let keys: Vec<_> =
                new.iter().filter(|key| key.split('/').nth(2) == Some(stream)).cloned().collect();
            store.records(&keys)?.iter().try_for_each(|row| self.add(stream, row))?;
        }
        Ok(())
    }

    fn add(&mut self, stream: &str, row: &Value) -> Result<()> {
        let line = row.to_string();
        self.has_variable |= line.contains(VARIABLE);
        if line.contains(SECRET) {
            self.leak = Some(line.clone());
        }
        let invalid = || format!("invalid row in {stream}: {line}");
        match stream {
            "tasks" => {
                let record: Record = serde_json::from_str(&line).with_context(invalid)?;
                let records = self.tasks.entry(record.id).or_default();
                records.push(record);
                records.sort_by_key(|record| record.revision);
            }
            "output" => {
                let piece: Piece = serde_json::from_str(&line).with_context(invalid)?;
                let output = self.outputs.entry((piece.task, piece.attempt)).or_default();
                output.node = piece.node;
                output.pieces.insert((piece.position, piece.text));
                output.is_ended |= piece.is_last;
            }
            "gaps" => self.gap_tasks += row["tasks"].as_u64().with_context(invalid)?,
            _ => self.audit_entries += 1,
        }
        Ok(())
    }

    /// Returns the newest record of each task.
    pub(super) fn newest(&self) -> impl Iterator<Item = &Record> {
        self.tasks.values().filter_map(|records| records.last())
    }

    /// Checks that the files contain exactly the finished tasks and the steps of the runs, each once and in its final state. Only a
    /// task that was retried may also have a record of its failure.
    pub(super) fn check_tasks(&self, outcomes: &Outcomes) -> Result<()> {
        let mut steps: BTreeMap<TaskId, Vec<&str>> = BTreeMap::new();
        for record in self.newest().filter(|record| !outcomes.contains_key(&record.id)) {
            let run = record.run.filter(|run| outcomes.contains_key(run));
            let run = run.with_context(|| format!("an unknown task is archived: {record:?}"))?;
            ensure!(self.tasks[&record.id].len() == 1, "step {} is archived more than once", record.id);
            steps.entry(run).or_default().push(record.step.as_deref().unwrap_or_default());
        }
        for (id, (work, state)) in outcomes {
            let records =
                self.tasks.get(id).with_context(|| format!("{work:?} task {id} is not archived"))?;
            let is_correct = match records.as_slice() {
                [only] => only.state == *state,
                [failure, retry] if *work == Work::Retried => {
                    failure.revision < retry.revision && failure.state.is_failure() && retry.state == *state
                }
                _ => false,
            };
            ensure!(is_correct, "{work:?} task {id} is {state}, but its records are {records:?}");
            if (*work, *state) == (Work::Run, TaskState::Succeeded) {
                let mut found = steps.remove(id).unwrap_or_default();
                found.sort_unstable();
                ensure!(found == STEPS, "the archived steps of run {id} are {found:?}");
            }
        }
        ensure!(self.gap_tasks == 0, "a gap of {} tasks is recorded below the bound", self.gap_tasks);
        Ok(())
    }

    /// Checks that the last attempt of each command has the output that it printed. Only the destroyed node may have lost some.
    pub(super) fn check_outputs(&self, outcomes: &Outcomes, destroyed: Option<&Destroyed>) -> Result<()> {
        let numbers = |count: usize| (1..=count).map(|number| format!("{number}\n")).collect::<String>();
        for (id, (work, state)) in outcomes {
            let record = self.tasks.get(id).and_then(|records| records.last());
            let record = record.filter(|record| record.state == *state);
            let record = record.with_context(|| format!("{work:?} task {id} is not archived as {state}"))?;
            let output = self.outputs.get(&(*id, record.attempt_count));
            let text = output.map(Output::text).transpose().with_context(|| format!("task {id}"))?;
            let text = text.unwrap_or_default();
            let expected = match work {
                Work::Noop | Work::Run => continue,
                Work::Print(count) => format!("{id}\n{}", numbers(*count as usize)),
                Work::Retried => format!("{id}\n"),
                Work::Long => numbers(text.lines().count().max(1)),
            };
            ensure!(expected.starts_with(&text), "the archived output of task {id} is wrong: {text:?}");
            let is_destroyed = destroyed.is_some_and(|destroyed| {
                record.node.as_ref() == Some(&destroyed.node) && !destroyed.uploaded.contains_key(id)
            });
            let is_complete = text == expected && output.is_some_and(|output| output.is_ended);
            ensure!(
                is_complete || is_destroyed || *state != TaskState::Succeeded,
                "only {} of {} bytes of the output are archived for {record:?}",
                text.len(),
                expected.len(),
            );
        }
        Ok(())
    }

    /// Checks that no file contains the value of a variable or standard input.
    pub(super) fn check_secrets(&self) -> Result<()> {
        ensure!(self.leak.is_none(), "a secret is archived: {:?}", self.leak);
        ensure!(self.has_variable, "the names of variables are not archived in readable form");
        ensure!(self.audit_entries > 0, "the audit log is not archived");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lost_duplicated_and_outdated_records_are_detected() {
        let id = TaskId::from_u128(1);
        for (work, records, is_valid) in [
            (Work::Noop, &[(3, "succeeded")][..], true),
            (Work::Noop, &[], false),
            (Work::Noop, &[(3, "succeeded"), (3, "succeeded")], false),
            (Work::Noop, &[(3, "failed"), (6, "succeeded")], false),
            (Work::Retried, &[(6, "succeeded"), (3, "failed")], true),
            (Work::Retried, &[(3, "failed")], false),
            (Work::Run, &[(3, "succeeded")], false),
        ] {
            let mut objects = Objects::default();
            for (revision, state) in records {
                let row = json!({ "id": id, "revision": revision, "state": state, "attempt_count": 1 });
                objects.add("tasks", &row).unwrap();
            }
            let checked = objects.check_tasks(&[(id, (work, TaskState::Succeeded))].into());
            assert_eq!(checked.is_ok(), is_valid, "{work:?} {records:?}");
        }
    }
}
