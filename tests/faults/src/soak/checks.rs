//! Applies the checkers of the other suites to the evidence: every minute to what has happened so far, and at the end to everything.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::Result;
use checkers::journal;
use checkers::tasks::{self, Evidence, Rule, ScheduleView, View, facts};
use harness::lock;

use super::history::Record;
use super::loads::{Loads, PRINTER};
use super::{applications, workers};
use crate::files::children;
use crate::installed::journal::Journal;
use crate::tasks::pipelines::check as jobs;
use crate::vips::ground::VIPS;
use crate::vips::observer::Observer;

/// The rules that no later event can satisfy, so that they apply to an incomplete history.
const EARLY_TASK_RULES: [Rule; 5] =
    [Rule::Malformed, Rule::Overlap, Rule::StartedTwice, Rule::KeyOverfull, Rule::TwoTasks];
const EARLY_JOB_RULES: [&str; 3] = ["StepTwice", "WrongInput", "TooEarly"];

/// The counters of the paused schedules, which exist only at the end.
#[derive(Debug, Default)]
pub(super) struct Schedules {
    pub(super) commands: Vec<ScheduleView>,
    pub(super) jobs: Vec<ScheduleView>,
}

/// The amount of work that each workload has completed, in the order in which it is printed.
pub(super) type Counts = Vec<(&'static str, usize)>;

/// Checks the evidence, and reports violations to the journal. With `end`, all work must have finished and be archived.
pub(super) fn check(
    loads: &Loads,
    eyes: &Observer,
    end: Option<&Schedules>,
    journal: &Journal,
) -> Result<Counts> {
    let archived = lock(&loads.history).tasks.clone();
    let checks = Checks { loads, archived, end, journal };
    let mut counts = checks.commands()?;
    counts.extend(checks.workers()?);
    counts.extend(checks.jobs()?);
    let notices = ids(&lock(&loads.webhook.inbox).accepted).join(" ");
    for (more, violations) in
        [loads.cancellations.check(&notices, end.is_some())?, applications::results(&loads.dir)]
    {
        counts.extend(more);
        violations.into_iter().for_each(|text| journal.violation(text));
    }
    counts.push(("archived", checks.archived.len()));
    let record = eyes.record()?;
    for (vip, address) in VIPS.iter().enumerate() {
        let overlap = record.overlap(vip);
        if !overlap.is_zero() {
            journal.violation(format!("TwoHolders: {address} was on two nodes for {overlap:.2?}"));
        }
    }
    for log in children(&loads.dir).iter().filter(|path| path.extension().is_some_and(|it| it == "log")) {
        let text = String::from_utf8_lossy(&fs::read(log)?).into_owned();
        for line in text.lines().filter(|line| line.contains("panicked")) {
            journal.violation(format!("Panic: {}: {line}", log.display()));
        }
    }
    Ok(counts)
}

struct Checks<'a> {
    loads: &'a Loads,
    archived: BTreeMap<String, Record>,
    end: Option<&'a Schedules>,
    journal: &'a Journal,
}

impl Checks<'_> {
    /// Runs the task checker, for which a task that is missing from the archive is lost.
    fn tasks(&self, evidence: Evidence<'_>) {
        for violation in tasks::check(evidence).violations {
            if self.end.is_some() || EARLY_TASK_RULES.contains(&violation.rule) {
                self.journal.violation(violation.to_string());
            }
        }
    }

    /// Checks at the end that these tasks are archived.
    fn require_archived<'a>(&self, what: &str, ids: impl IntoIterator<Item = &'a str>) {
        for id in ids.into_iter().filter(|id| self.end.is_some() && !self.archived.contains_key(*id)) {
            self.journal.violation(format!("Lost: {what} {id} is not archived"));
        }
    }

    fn commands(&self) -> Result<Counts> {
        let shared = &self.loads.commands.shared;
        let commands = self.archived.values().filter(|record| record.kind == "exec" && record.run.is_none());
        let (printers, commands): (Vec<_>, Vec<_>) =
            commands.partition(|record| record.name.as_deref() == Some(PRINTER));
        let views: Vec<_> = commands.into_iter().map(Record::view).collect();
        let history = fs::read_to_string(&shared.ledger.path)?;
        let schedules = self.end.map_or(&[][..], |end| &end.commands);
        self.tasks(Evidence { jobs: &shared.jobs(), history: &history, views: &views, schedules });
        self.require_archived("command", lock(&self.loads.printers).iter().map(String::as_str));
        for seen in shared.views().iter().filter(|seen| self.end.is_some() && seen.is_final()) {
            // The late success of an abandoned attempt is the only change of a final state.
            let state = self.archived.get(&seen.id).map_or(&seen.state, |record| &record.state);
            if *state != seen.state && state != "succeeded" {
                self.journal.violation(format!(
                    "Untrue: task {} was {}, but is archived as {state}",
                    seen.id, seen.state
                ));
            }
        }
        let runs = facts::parse(&history).runs;
        let finished = |prefix: &str| {
            runs.iter().filter(|run| run.code.is_some() && run.job.starts_with(prefix)).count()
        };
        let printed = printers.iter().filter(|record| record.state == "succeeded").count();
        Ok(vec![
            ("commands", finished("j")),
            ("ticks", finished("short")),
            ("long commands", finished("long")),
            ("outputs", printed),
        ])
    }

    fn workers(&self) -> Result<Counts> {
        let records = self.loads.submissions.records()?;
        let archived = self.archived.values().filter(|record| workers::KINDS.contains(&record.kind.as_str()));
        // The checker's rules for the outcomes of attempts are about commands.
        let views: Vec<_> =
            archived.clone().map(|record| View { attempts: Vec::new(), ..record.view() }).collect();
        self.tasks(Evidence {
            jobs: &records.jobs,
            history: &records.history,
            views: &views,
            schedules: &[],
        });
        let mut numbers = BTreeSet::new();
        for Record { id, state, result, .. } in archived {
            let returned = result.as_deref().and_then(|text| serde_json::from_str::<(u64, u64)>(text).ok());
            let is_correct = returned.is_some_and(|(number, attempt)| {
                let is_own = records.acknowledged.get(id).is_none_or(|expected| *expected == number);
                is_own && numbers.insert(number) && records.returned.contains(&(id.clone(), attempt))
            });
            if !is_correct || state != "succeeded" {
                self.journal.violation(format!(
                    "WrongResult: worker task {id} is {state} with the result {result:?}"
                ));
            }
        }
        Ok(records.counts)
    }

    fn jobs(&self) -> Result<Counts> {
        let history = complete_lines(&self.loads.dir.join("jobs.history"))?;
        self.require_archived("step", history.lines().filter_map(|line| line.split(' ').nth(6)));
        let runs = self
            .archived
            .values()
            .filter(|record| record.is_run && record.job.as_deref() == Some("pipeline"));
        let [webhook, mail] =
            [&self.loads.webhook, &self.loads.mail].map(|target| ids(&lock(&target.inbox).accepted));
        let known = |ids: &[String]| ids.iter().filter(|id| self.archived.contains_key(*id)).count();
        let counts = vec![
            ("runs", runs.clone().count()),
            ("webhook events", known(&webhook)),
            ("mail events", known(&mail)),
        ];
        let evidence = jobs::Evidence {
            history,
            states: runs.map(|run| (run.id.clone(), run.state.clone())).collect(),
            resumed: lock(&self.loads.resumed).clone(),
            schedules: self.end.map(|end| end.jobs.clone()).unwrap_or_default(),
            inboxes: [("webhook", webhook.join(" ")), ("SMTP server", mail.join(" "))],
        };
        for violation in jobs::check(&evidence).violations {
            if self.end.is_some() || EARLY_JOB_RULES.iter().any(|rule| violation.starts_with(rule)) {
                self.journal.violation(violation);
            }
        }
        Ok(counts)
    }
}

/// Reads a file that other processes append to, without incomplete records.
pub(super) fn complete_lines(path: &Path) -> Result<String> {
    Ok(journal::plain_text(&fs::read_to_string(path)?))
}

/// Returns the distinct IDs in some messages. The job checker searches them once for each run.
fn ids(messages: &str) -> Vec<String> {
    let words = messages.split(|character: char| !character.is_ascii_hexdigit());
    // In quoted-printable mail, `id=` becomes `id=3D`.
    let ids: BTreeSet<_> = words.filter_map(|word| word.get(word.len().checked_sub(32)?..)).collect();
    ids.into_iter().map(str::to_owned).collect()
}
