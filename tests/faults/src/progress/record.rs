//! The record of one case, which the rules check. Times are seconds since the fault began.

use std::fmt;

use anyhow::Result;
use checkers::history::{self, Life, Timing};
use checkers::journal;
use checkers::tasks::{self, Evidence, Job, facts};
use proto::status::Health;
use proto::task::{TaskState, TaskView};

use super::case::Peer;
use super::user::{User, Work};

/// A task: its submission, and its attempts according to their own processes.
#[derive(Clone, Debug)]
pub(super) struct Task {
    pub(super) name: String,
    pub(super) work: Work,
    pub(super) node: Peer,
    pub(super) via: Peer,
    pub(super) submitted: f64,
    /// The time of the acknowledgement, or the reason why there was none.
    pub(super) acknowledged: Result<f64, String>,
    pub(super) runs: Vec<Run>,
    /// The node of each attempt according to the leader, with the attempt's end.
    pub(super) attempts: Vec<(String, String)>,
}

/// The process of an attempt.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub(super) node: String,
    pub(super) started: f64,
    pub(super) last_seen: f64,
    pub(super) finished: bool,
}

/// A node's status while the fault lasted.
#[derive(Clone, Debug)]
pub(super) struct Status {
    pub(super) node: String,
    pub(super) requested: f64,
    pub(super) received: f64,
    pub(super) is_healthy: bool,
    /// The members that lead or are candidates.
    pub(super) electable: Vec<String>,
    pub(super) summary: String,
}

/// The observations of one case.
#[derive(Clone, Debug, Default)]
pub(super) struct Record {
    /// The end of the fault.
    pub(super) healed: f64,
    /// The tasks, in the order of submission.
    pub(super) tasks: Vec<Task>,
    pub(super) statuses: Vec<Status>,
    /// The node and the beginning of each term after the first.
    pub(super) changes: Vec<(String, f64)>,
    /// Each leader, with the time at which it had opened and replayed the task log.
    pub(super) openings: Vec<(Peer, f64)>,
    /// Findings of the checkers of tasks and of leadership.
    pub(super) unsafe_events: Vec<String>,
}

impl Record {
    /// Combines the user's observations, the leader's final view of the tasks, and the nodes' histories.
    pub(super) fn collect(
        user: &User,
        views: &[TaskView],
        (lives, timing): (&[Life], Timing),
        (begun_ns, healed_ns): (u64, u64),
    ) -> Result<Self> {
        let time = |ns: u64| (ns as f64 - begun_ns as f64) / 1e9;
        let text = user.history()?;
        let (facts, lines) = (facts::parse(&text), journal::records(&text).collect::<Vec<_>>());
        let time_of = |line: usize| {
            let uptime = lines[line - 1].split(' ').nth(4).and_then(|field| field.parse::<f64>().ok());
            uptime.unwrap_or_default() + time(0)
        };
        let mut record = Self { healed: time(healed_ns), ..Self::default() };
        for submission in user.submissions() {
            let runs = facts.runs.iter().filter(|run| run.job == submission.name).map(|run| Run {
                node: run.node.clone(),
                started: time_of(run.started),
                last_seen: time_of(run.heard),
                finished: run.code.is_some(),
            });
            let view = views.iter().find(|view| view.spec.name.as_ref() == Some(&submission.name));
            let attempts = view.iter().flat_map(|view| &view.attempts).map(|attempt| {
                (
                    attempt.node.to_string(),
                    attempt.end.as_ref().map_or("no end".to_owned(), ToString::to_string),
                )
            });
            let task = Task {
                runs: runs.collect(),
                attempts: attempts.collect(),
                name: submission.name,
                work: submission.work,
                node: submission.node,
                via: submission.via,
                submitted: time(submission.at_ns),
                acknowledged: submission.result.unwrap_or_else(|| Err("no response".to_owned())).map(time),
            };
            if let Some(view) =
                view.filter(|view| view.state.is_final() && view.state != TaskState::Succeeded)
            {
                record.unsafe_events.push(format!("a task is {}: {task}", view.state));
            }
            record.tasks.push(task);
        }
        for response in user.responses().into_iter().filter(|response| response.received_ns < healed_ns) {
            let members = response.status.members.iter().filter(|member| member.role != "member");
            record.statuses.push(Status {
                node: response.status.answered_by.to_string(),
                requested: time(response.requested_ns),
                received: time(response.received_ns),
                is_healthy: response.status.health == Health::Healthy,
                electable: members.map(|member| member.node.to_string()).collect(),
                summary: response.status.summary,
            });
        }
        let leadership = history::check(lives, timing);
        let terms = leadership.terms.iter().map(|term| (term.node.clone(), time(term.claimed.as_nanos())));
        record.changes = terms.filter(|(_, claimed)| *claimed > 0.0).collect();
        for node in Peer::NODES {
            let events =
                lives.iter().filter(|life| life.node == node.name()).flat_map(|life| life.text.lines());
            let openings = events.filter_map(|line| line.split_once(" open dispatcher ")?.0.parse().ok());
            record.openings.extend(openings.map(|ns| (node, time(ns))));
        }
        record.unsafe_events.extend(leadership.violations.iter().map(ToString::to_string));
        let jobs: Vec<_> =
            record.tasks.iter().map(|task| Job { name: task.name.clone(), ..Job::default() }).collect();
        let views: Vec<_> = serde_json::from_value(serde_json::to_value(views)?)?;
        let report = tasks::check(Evidence { jobs: &jobs, history: &text, views: &views, schedules: &[] });
        // Without the leader's list, the recovery has failed, and every task would seem lost.
        let found =
            report.violations.iter().filter(|found| !views.is_empty() || found.rule != tasks::Rule::Lost);
        record.unsafe_events.extend(found.map(ToString::to_string));
        Ok(record)
    }

    /// Returns the tasks that were submitted during the fault.
    pub(super) fn stream(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter().filter(|task| matches!(task.work, Work::Small | Work::Large))
    }

    /// Returns the first start of `task` or of a later task of its size. Until then, such work is stalled.
    pub(super) fn resumed(&self, task: &Task) -> f64 {
        let later =
            self.stream().filter(|other| other.work == task.work && other.submitted >= task.submitted);
        later.map(Task::started).fold(f64::INFINITY, f64::min)
    }

    /// Describes the leader changes, as in `n3 at 13.1 s`.
    pub(super) fn successions(&self) -> String {
        self.changes.iter().map(|(node, at)| format!("{node} at {at:.1} s")).collect::<Vec<_>>().join(", ")
    }
}

impl Task {
    /// Returns the time of the first start; infinity if there was none.
    pub(super) fn started(&self) -> f64 {
        self.runs.first().map_or(f64::INFINITY, |run| run.started)
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, via) = (self.node.name(), self.via.name());
        write!(f, "{} for {node}: submitted via {via} at {:.1} s", self.name, self.submitted)?;
        match &self.acknowledged {
            Ok(at) => write!(f, ", acknowledged at {at:.1} s")?,
            Err(error) => write!(f, ", not acknowledged ({error})")?,
        }
        for run in &self.runs {
            write!(f, ", ran on {} from {:.1} to {:.1} s", run.node, run.started, run.last_seen)?;
        }
        self.attempts.iter().try_for_each(|(node, end)| write!(f, " [{node}: {end}]"))
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "healed at {:.1} s; leader changes: {}", self.healed, self.successions())?;
        self.tasks.iter().try_for_each(|task| writeln!(f, "{task}"))?;
        self.statuses.iter().try_for_each(|status| {
            let health = if status.is_healthy { "HEALTHY" } else { "not healthy" };
            writeln!(f, "{:.1} s: {} is {health}: {}", status.requested, status.node, status.summary)
        })
    }
}
