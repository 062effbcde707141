//! Reads the archive's files before its limits delete them, and checks that each task is archived exactly once.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use checkers::tasks::{Attempt, Origin, Spec, View};
use harness::Client;
use serde::Deserialize;
use serde_json::Value;

use crate::files::children;
use crate::installed::journal::Journal;
use crate::tasks::pipelines::query;

/// The file in the run's directory that receives every row of the archive.
pub(super) const COPY: &str = "archived.jsonl";

/// The permitted number of lost logs. A worker that is killed just after an attempt loses the end of its log.
const LOST_LOGS_MAX: u64 = 10;

/// A row of a `gaps` file.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Gap {
    tasks: u64,
    outputs: u64,
    audit_entries: u64,
    from_ms: u64,
    until_ms: u64,
}

/// A row of a `tasks` file, as `docs/reference/archive-format.md` describes it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) id: String,
    pub(super) state: String,
    pub(super) kind: String,
    pub(super) name: Option<String>,
    pub(super) job: Option<String>,
    pub(super) is_run: bool,
    pub(super) note: Option<String>,
    pub(super) result: Option<String>,
    /// The run, if the task is a step.
    pub(super) run: Option<String>,
    revision: u64,
    attempt_count: u32,
    attempts: Vec<Attempt>,
    origin: Option<Origin>,
    #[serde(skip)]
    file: PathBuf,
}

impl Record {
    pub(super) fn view(&self) -> View {
        let Self { id, revision, state, attempt_count, attempts, name, origin, .. } = self.clone();
        View { id, revision, state, attempt_count, attempts, spec: Spec { name, origin } }
    }
}

/// Everything that the archive has ever contained.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The newest record of each task.
    pub(super) tasks: BTreeMap<String, Record>,
    files: BTreeSet<PathBuf>,
    revisions: BTreeSet<(String, u64)>,
    ticks: BTreeMap<(String, u64), String>,
    gaps: Vec<Gap>,
    /// The times at which the attempts with a live log have ended.
    log_ends_ms: BTreeSet<u64>,
}

impl History {
    /// Reads the new files in `dir/archive`, and appends their rows to [`COPY`].
    pub(super) fn read(&mut self, dir: &Path, journal: &Journal) -> Result<()> {
        for cluster in children(&dir.join("archive")) {
            for stream in ["tasks", "gaps"] {
                for path in children(&cluster.join(stream)).iter().flat_map(|day| children(day)) {
                    if !path.to_string_lossy().ends_with(".jsonl.gz") || self.files.contains(&path) {
                        continue;
                    }
                    let Some(text) = decompress(&path)? else { continue };
                    self.files.insert(path.clone());
                    let mut copy = File::options().create(true).append(true).open(dir.join(COPY))?;
                    copy.write_all(text.as_bytes())?;
                    for line in text.lines() {
                        let found = self
                            .add_row(stream, &path, line)
                            .unwrap_or_else(|error| Some(format!("Malformed: {}: {error}", path.display())));
                        found.into_iter().for_each(|text| journal.violation(text));
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds a line of a file, and returns the rule that it violates.
    fn add_row(&mut self, stream: &str, file: &Path, line: &str) -> serde_json::Result<Option<String>> {
        let row: Value = serde_json::from_str(line)?;
        if stream == "gaps" {
            self.gaps.push(Gap::deserialize(&row)?);
            return Ok(None);
        }
        let attempts = row["attempts"].as_array().into_iter().flatten();
        let with_logs = attempts.filter(|attempt| attempt["output"]["log_bytes"].as_u64() > Some(0));
        self.log_ends_ms.extend(with_logs.filter_map(|attempt| attempt["ended_ms"].as_u64()));
        Ok(self.add(Record { file: file.to_owned(), ..Record::deserialize(&row)? }))
    }

    /// Describes the gaps, other than a few lost logs of handlers. Call this after all tasks are archived.
    pub(super) fn unexpected_gaps(&self) -> Vec<String> {
        let are_rare = self.gaps.iter().map(|gap| gap.outputs).sum::<u64>() <= LOST_LOGS_MAX;
        let is_lost_log = |gap: &Gap| {
            gap.tasks + gap.audit_entries == 0
                && [gap.from_ms, gap.until_ms].iter().all(|ms| self.log_ends_ms.contains(ms))
        };
        let unexpected = self.gaps.iter().filter(|gap| !(are_rare && is_lost_log(gap)));
        unexpected.map(|gap| format!("Gap: the archive has {gap:?}")).collect()
    }

    /// Adds a record, and returns the rule that it violates. Only a task that has not succeeded can get a newer record: a run is
    /// resumed, or the success of an abandoned attempt is reported late.
    fn add(&mut self, record: Record) -> Option<String> {
        let (id, revision) = (record.id.clone(), record.revision);
        if !self.revisions.insert((id.clone(), revision)) {
            return Some(format!(
                "ArchivedTwice: revision {revision} of task {id} is again in {}",
                record.file.display()
            ));
        }
        let tick = record.origin.as_ref().filter(|_| record.run.is_none());
        let tick = tick.map(|origin| (origin.schedule.clone(), origin.tick_ms));
        let replaced = match self.tasks.get(&id) {
            Some(newer) if newer.revision > revision => Some(record),
            _ => self.tasks.insert(id.clone(), record),
        };
        if replaced.is_some_and(|replaced| replaced.state == "succeeded") {
            return Some(format!("ArchivedTwice: task {id} has a record after its success"));
        }
        let tick = tick?;
        let first = self.ticks.entry(tick.clone()).or_insert_with(|| id.clone());
        (*first != id)
            .then(|| format!("TickTwice: tick {} of {} has the tasks {first} and {id}", tick.1, tick.0))
    }

    /// Returns the number of task files that the limits have deleted.
    pub(super) fn deleted_files(&self) -> usize {
        self.files.iter().filter(|file| !file.exists()).count()
    }

    /// Checks that `task list --history` returns each task whose file still exists once, in its archived state.
    pub(super) fn compare_with_list(&self, client: &Client) -> Result<()> {
        let mut listed = BTreeMap::new();
        let mut next: Option<String> = None;
        loop {
            let mut args = vec!["task", "list", "--history", "--steps", "--limit", "1000"];
            args.extend(next.iter().flat_map(|cursor| ["--after", cursor.as_str()]));
            let page = query(client, &args).context("the history cannot be listed")?;
            for task in page["tasks"].as_array().into_iter().flatten() {
                let id = task["id"].as_str().unwrap_or_default();
                ensure!(
                    listed.insert(id.to_owned(), task["state"].clone()).is_none(),
                    "task {id} is listed twice"
                );
                // The decisions of a workflow are steps without a name, and are not archived.
                let is_decision = task["spec"]["rules"]["step"]["step"] == "";
                ensure!(
                    is_decision || self.tasks.contains_key(id),
                    "task {id} is listed, but was never archived"
                );
            }
            next = page["next"].as_str().map(str::to_owned);
            if next.is_none() {
                break;
            }
        }
        for record in self.tasks.values().filter(|record| record.file.exists()) {
            let state = listed.get(&record.id).and_then(|state| state.as_str());
            ensure!(
                state == Some(&*record.state),
                "task {} is archived as {}, but listed as {state:?}",
                record.id,
                record.state
            );
        }
        Ok(())
    }
}

/// Returns the text of a gzip file, or `None` if it has been deleted.
fn decompress(path: &Path) -> Result<Option<String>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let output = Command::new("gzip").arg("-dc").stdin(file).output().context("failed to run gzip")?;
    ensure!(output.status.success(), "{} is corrupt", path.display());
    Ok(Some(String::from_utf8(output.stdout)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_few_lost_logs_are_expected_gaps() {
        let task = r#"{"id":"a","attempts":[{"number":1,"ended_ms":7,"output":{"log_bytes":9}},{"number":2,"ended_ms":8}]}"#;
        for (tasks, outputs, at_ms, is_expected) in
            [(0, 1, 7, true), (0, 1, 8, false), (1, 1, 7, false), (0, LOST_LOGS_MAX + 1, 7, false)]
        {
            let gap =
                format!(r#"{{"tasks":{tasks},"outputs":{outputs},"from_ms":{at_ms},"until_ms":{at_ms}}}"#);
            let mut history = History::default();
            for (stream, line) in [("gaps", &*gap), ("tasks", task)] {
                assert_eq!(history.add_row(stream, Path::new(""), line).unwrap(), None);
            }
            assert_eq!(history.unexpected_gaps().is_empty(), is_expected, "{gap}");
        }
    }

    #[test]
    fn duplicate_records_and_ticks_are_detected() {
        let mut history = History::default();
        for (id, revision, state, tick_ms, rule) in [
            ("a", 6, "succeeded", 1, ""),
            ("a", 3, "failed", 1, ""),
            ("a", 3, "failed", 1, "ArchivedTwice"),
            ("a", 7, "failed", 1, "ArchivedTwice"),
            ("b", 3, "succeeded", 2, ""),
            ("c", 3, "succeeded", 2, "TickTwice"),
        ] {
            let origin = Some(Origin { tick_ms, ..Origin::default() });
            let record = Record { id: id.into(), revision, state: state.into(), origin, ..Record::default() };
            let found = history.add(record).unwrap_or_default();
            assert_eq!(found.split(':').next(), Some(rule), "{id} {revision}");
        }
    }
}
