//! taskd as its users meet it: the command line, and its stable JSON.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Interrupt;
use crate::process::{self, Output, without_settings};

/// Longest that a list of tasks may take.
const LIST: Duration = Duration::from_secs(10);
/// Longest that a handover may take.
const HANDOVER: Duration = Duration::from_secs(60);
/// Submissions that are under way at once.
const SUBMITTERS: usize = 6;

/// The command line, pointed at some nodes.
#[derive(Clone, Debug)]
pub struct Client {
    /// Program and first arguments.
    taskd: Vec<OsString>,
    /// `HOST:PORT` of each node.
    pub addresses: Vec<String>,
    /// Longest that a node's status may take.
    pub patience: Duration,
}

/// `taskd cluster status -o json`, as far as tests use it.
#[derive(Clone, Debug, Deserialize)]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub struct Status {
    pub health: String,
    pub summary: String,
    pub leader: Option<Leader>,
    pub members: Vec<Member>,
    pub coordination: Coordination,
}

/// The leader that a node knows.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub struct Leader {
    pub node: String,
    pub address: String,
    pub epoch: u64,
    pub serving: bool,
}

/// A member of the cluster.
#[derive(Clone, Debug, Deserialize)]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub struct Member {
    pub node: String,
    pub address: String,
}

/// A node's session with the coordination service.
#[derive(Clone, Debug, Deserialize)]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub struct Coordination {
    pub session_timeout_ms: u64,
}

/// A task, as far as tests use it.
#[derive(Clone, Debug, Deserialize)]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub struct Task {
    pub id: String,
    pub state: String,
    pub submitted_ms: u64,
    pub finished_ms: Option<u64>,
    pub attempt_count: u32,
    #[serde(default)]
    pub spec: Spec,
    /// The newest ones, oldest first.
    pub attempts: Vec<Attempt>,
}

/// The submission of a task.
#[derive(Clone, Debug, Default, Deserialize)]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub struct Spec {
    #[serde(default)]
    pub name: Option<String>,
}

/// An attempt of a task.
#[derive(Clone, Debug, Deserialize)]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub struct Attempt {
    pub number: u32,
    pub node: String,
    pub end: Option<End>,
}

/// End of an attempt.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub enum End {
    Exited { code: i32 },
    Signaled { signal: i32 },
    TimedOut,
    Cancelled,
    Lost { reason: String },
    Failed { message: String },
}

impl Task {
    /// Returns whether the task has reached a final state.
    pub fn is_final(&self) -> bool {
        !matches!(self.state.as_str(), "queued" | "running" | "retrying" | "cancelling")
    }
}

#[derive(Deserialize)]
struct Page {
    tasks: Vec<Task>,
}

/// A task to submit.
#[derive(Clone, Debug)]
pub struct Submission {
    /// Its name.
    pub name: String,
    /// Program and arguments.
    pub argv: Vec<String>,
}

impl Client {
    /// Returns a client of whichever of `addresses` answers. `taskd` starts the program, without arguments for it.
    pub fn new(taskd: &Command, addresses: Vec<String>, patience: Duration) -> Self {
        let words = std::iter::once(taskd.get_program()).chain(taskd.get_args());
        Self { taskd: words.map(ToOwned::to_owned).collect(), addresses, patience }
    }

    /// `taskd` with these arguments, asking the first of `addresses` that answers.
    pub fn command(&self, addresses: &[String], args: &[&str]) -> Command {
        let mut command = Command::new(&self.taskd[0]);
        without_settings(&mut command)
            .args(&self.taskd[1..])
            .args(args)
            .args(["--addr", &addresses.join(",")]);
        command
    }

    /// Runs `taskd` and fails unless it exits with one of `codes`.
    fn run(&self, args: &[&str], within: Duration, codes: &[i32]) -> Result<Output> {
        let output = process::output(&mut self.command(&self.addresses, args), within)?;
        if !output.status.code().is_some_and(|code| codes.contains(&code)) {
            bail!("taskd {} failed ({}): {}", args.join(" "), output.status, output.stderr.trim());
        }
        Ok(output)
    }

    fn read<T: DeserializeOwned>(&self, args: &[&str], within: Duration, codes: &[i32]) -> Result<T> {
        let output = self.run(&[args, &["-o", "json"]].concat(), within, codes)?;
        serde_json::from_str(&output.stdout).with_context(|| {
            format!("failed to read what taskd {} printed: {:?}", args.join(" "), output.stdout)
        })
    }

    /// Asks for the state of the cluster, healthy or not.
    ///
    /// # Errors
    /// No node answers.
    pub fn status(&self) -> Result<Status> {
        // 3 = an answer that is not healthy.
        self.read(&["cluster", "status"], self.patience, &[0, 3])
    }

    /// Asks for the leader; `None` if none serves.
    ///
    /// # Errors
    /// No node answers.
    pub fn leader(&self) -> Result<Option<Leader>> {
        Ok(self.status()?.leader.filter(|leader| leader.serving))
    }

    /// Polls the status until `accept` returns `true`, and returns that status. `accept` receives `None` while no node responds.
    ///
    /// # Errors
    /// The timeout expires, which reports `what` and the last response; `accept` fails; or the wait is interrupted.
    pub fn wait(
        &self,
        what: &str,
        within: Duration,
        interrupt: &Interrupt,
        mut accept: impl FnMut(Option<&Status>) -> Result<bool>,
    ) -> Result<Status> {
        let mut last = String::new();
        let found = interrupt.until(within, || {
            let status = self.status();
            last = match &status {
                Ok(status) => format!("{} ({} members)", status.summary, status.members.len()),
                Err(error) => format!("{error:#}"),
            };
            Ok(if accept(status.as_ref().ok())? { status.ok() } else { None })
        })?;
        found.with_context(|| format!("timed out after {within:?} waiting for {what}; last status: {last}"))
    }

    /// Has another node lead, and returns when it does.
    ///
    /// # Errors
    /// No other node leads in time.
    pub fn handover(&self) -> Result<()> {
        self.run(&["cluster", "handover"], HANDOVER, &[0]).map(drop)
    }

    /// Submits one task and returns its id, once it is accepted durably.
    ///
    /// # Errors
    /// The task is not accepted `within` that time.
    pub fn submit(&self, submission: &Submission, within: Duration) -> Result<String> {
        let patience = format!("{}s", within.as_secs());
        let name = submission.name.as_str();
        let args = ["task", "submit", "--name", name, "--submit-timeout", &patience];
        let mut command = self.command(&self.addresses, &args);
        command.arg("--").args(&submission.argv);
        let output = process::output(&mut command, within + LIST)?;
        let id = output.stdout.trim();
        if !output.status.success() || id.is_empty() {
            bail!("taskd task submit failed ({}): {}", output.status, output.stderr.trim());
        }
        Ok(id.to_owned())
    }

    /// Submits several tasks at once. Calls `accepted` with each (index, id) as soon as it is acknowledged. Stops at the
    /// first failure, or when interrupted.
    ///
    /// # Errors
    /// The first failure.
    pub fn submit_all(
        &self,
        submissions: &[Submission],
        within: Duration,
        interrupt: &Interrupt,
        accepted: &(dyn Fn(usize, String) + Sync),
    ) -> Result<()> {
        let next = Mutex::new(submissions.iter().enumerate());
        let failure = Mutex::new(None);
        thread::scope(|scope| {
            for _ in 0..SUBMITTERS {
                scope.spawn(|| {
                    while lock(&failure).is_none() && !interrupt.is_set() {
                        let Some((index, submission)) = lock(&next).next() else { break };
                        match self.submit(submission, within) {
                            Ok(id) => accepted(index, id),
                            Err(error) => *lock(&failure) = Some(error),
                        }
                    }
                });
            }
        });
        failure.into_inner().unwrap_or_default().map_or(Ok(()), Err)
    }

    /// Lists every task that the cluster knows.
    ///
    /// # Errors
    /// No leader answers.
    pub fn tasks(&self) -> Result<Vec<Task>> {
        let page: Page = self.read(&["task", "list", "--limit", "10000"], LIST, &[0])?;
        Ok(page.tasks)
    }

    /// Returns those of `ids` that are not final yet, according to a leader.
    ///
    /// # Errors
    /// No leader answers.
    pub fn unfinished(&self, ids: &BTreeSet<String>) -> Result<BTreeSet<String>> {
        let tasks = self.tasks()?;
        let done: BTreeSet<&str> =
            tasks.iter().filter(|task| task.is_final()).map(|task| task.id.as_str()).collect();
        Ok(ids.iter().filter(|id| !done.contains(id.as_str())).cloned().collect())
    }
}

/// Locks a mutex. A poisoned one means that another thread panicked, which its owner reports; the data is whole.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_of_a_task_is_read() {
        let text = r#"{"tasks":[{"id":"0123","revision":4,"spec":{"kind":"exec","payload":[]},"state":"succeeded",
            "submitted_ms":1,"finished_ms":9,"not_before_ms":null,"attempt_count":2,"attempts":[
            {"number":1,"node":"n1","assigned_ms":2,"ended_ms":3,"end":{"lost":{"reason":"the node was stopped"}}},
            {"number":2,"node":"n2","assigned_ms":4,"ended_ms":9,"end":{"exited":{"code":0}}}]}],"total":1}"#;
        let page: Page = serde_json::from_str(text).unwrap();
        let task = &page.tasks[0];
        assert!(task.is_final());
        assert_eq!(task.attempts[0].end, Some(End::Lost { reason: "the node was stopped".to_owned() }));
        assert_eq!(task.attempts[1].end, Some(End::Exited { code: 0 }));
    }
}
