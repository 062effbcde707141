//! A steady mix of tasks, and the outcomes that their clients observe.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::{Client, draw_id};
use harness::{Interrupt, lock};
use proto::TaskId;
use proto::api::{Submission, Submitted};
use proto::task::{LostPolicy, Rules, TaskSpec, TaskState};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::site::{Site, WITHIN};

/// The variable that every command receives. Its name is archived, and its value must not be.
pub(super) const VARIABLE: &str = "SUITE_TOKEN";
/// The value of [`VARIABLE`], and the standard input of every command.
pub(super) const SECRET: &str = "must-not-be-archived";
/// The steps of the job.
pub(super) const STEPS: [&str; 2] = ["first", "second"];

const SUBMIT_EVERY: Duration = Duration::from_millis(60);
/// The number of unfinished tasks at which submissions pause, so that waiting clients cannot overload a slow machine.
const OPEN_TASKS_MAX: usize = 40;
/// The time between a failure and its retry. It allows the failure to be archived first.
const RETRY_AFTER: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(200);

/// The kinds of tasks in the workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    Noop,
    /// A command that prints its ID and then the numbers up to this one.
    Print(u32),
    /// A command that fails, and succeeds after a manual retry.
    Retried,
    /// A run of the job.
    Run,
    /// A command that prints consecutive numbers until the workload ends.
    Long,
}

/// The final state of each acknowledged task.
pub(super) type Outcomes = BTreeMap<TaskId, (Work, TaskState)>;

#[derive(Debug)]
struct Shared {
    client: Client,
    /// The working directory of the commands, in which they look for marker files.
    dir: PathBuf,
    outcomes: Mutex<Outcomes>,
    stop: Interrupt,
}

/// Submits tasks until it is finished or dropped.
#[derive(Debug)]
pub(super) struct Workload {
    shared: Arc<Shared>,
    clients: JoinSet<Result<()>>,
}

impl Workload {
    pub(super) fn start(site: &Site, seed: u64) -> Result<Self> {
        let dir = site.cluster.dir().join("markers");
        fs::create_dir(&dir)?;
        let [first, second] = STEPS;
        let job = format!(
            "[job.report.step]\n{first} = {{ command = ['echo', 'step'], env = {{ {VARIABLE} = '{SECRET}' }} }}\n\
             {second} = {{ kind = 'noop', after = ['{first}'] }}\n"
        );
        let file = dir.with_file_name("cluster.toml");
        fs::write(&file, job)?;
        site.eventually(|| site.taskd(&["config", "apply", &file.to_string_lossy()]))?;
        let client = site.client(&site.running())?;
        let shared = Arc::new(Shared { client, dir, outcomes: Mutex::default(), stop: Interrupt::default() });
        let mut workload = Self { shared: Arc::clone(&shared), clients: JoinSet::new() };
        workload.clients.spawn_on(generate(shared, seed), site.runtime.handle());
        for node in site.running() {
            workload.start_long(site, node);
        }
        Ok(workload)
    }

    /// Starts a long-running command on one node, and returns its ID.
    pub(super) fn start_long(&mut self, site: &Site, node: usize) -> TaskId {
        let (id, shared) = (draw_id(), Arc::clone(&self.shared));
        let script = "i=1; until [ -e finish ]; do echo $i; i=$((i + 1)); sleep 0.5; done";
        let mut spec = command(script, &shared.dir);
        spec.labels.insert("name".to_owned(), site.cluster.nodes[node].id.clone());
        spec.on_lost = LostPolicy::Fail;
        self.clients.spawn_on(follow(shared, id, Work::Long, spec), site.runtime.handle());
        id
    }

    /// Returns the outcomes so far.
    pub(super) fn outcomes(&self) -> Outcomes {
        lock(&self.shared.outcomes).clone()
    }

    /// Stops submitting, and waits until every task has finished.
    pub(super) fn finish(mut self, site: &Site) -> Result<Outcomes> {
        self.shared.stop.set();
        fs::write(self.shared.dir.join("finish"), "")?;
        let joined = site.runtime.block_on(async { timeout(WITHIN, join(&mut self.clients)).await });
        joined.context("some tasks have not finished")??;
        Ok(self.outcomes())
    }
}

/// Waits for all tasks of a set, or for the first error.
pub(super) async fn join(set: &mut JoinSet<Result<()>>) -> Result<()> {
    while let Some(joined) = set.join_next().await {
        joined??;
    }
    Ok(())
}

async fn generate(shared: Arc<Shared>, seed: u64) -> Result<()> {
    let (mut random, mut clients) = (StdRng::seed_from_u64(seed), JoinSet::new());
    while !shared.stop.is_set() {
        while clients.len() >= OPEN_TASKS_MAX
            && let Some(joined) = clients.join_next().await
        {
            joined??;
        }
        let (work, spec) = match random.random_range(0..100) {
            0..75 => (Work::Noop, TaskSpec::new("noop", Vec::new())),
            75..92 => {
                // About one output in a hundred spans several blocks.
                let count = if random.random_ratio(1, 100) { 60_000 } else { random.random_range(1..100) };
                (Work::Print(count), command(&format!("echo $TASKD_TASK_ID; seq {count}"), &shared.dir))
            }
            92..96 => (Work::Retried, command("echo $TASKD_TASK_ID; test -e $TASKD_TASK_ID", &shared.dir)),
            _ => {
                let mut spec = TaskSpec::new(proto::job::KIND, b"{}".to_vec());
                spec.rules = Some(Box::new(Rules { job: Some("report".parse()?), ..Rules::default() }));
                (Work::Run, spec)
            }
        };
        clients.spawn(follow(Arc::clone(&shared), draw_id(), work, spec));
        sleep(SUBMIT_EVERY).await;
    }
    join(&mut clients).await
}

fn command(script: &str, dir: &Path) -> TaskSpec {
    let payload =
        json!({ "argv": ["sh", "-c", script], "cwd": dir, "env": { VARIABLE: SECRET }, "stdin": SECRET });
    TaskSpec::new("exec", payload.to_string().into_bytes())
}

/// Submits one task, retries it if that is its purpose, and records its outcome.
async fn follow(shared: Arc<Shared>, id: TaskId, work: Work, spec: TaskSpec) -> Result<()> {
    let client = &shared.client;
    submit(client, vec![Submission { id, spec }]).await?;
    let mut state = final_state(client, id).await;
    if work == Work::Retried {
        sleep(RETRY_AFTER).await;
        let name = id.to_string();
        fs::write(shared.dir.join(&name), "")?;
        loop {
            // The response may be lost, so the task's state decides whether the retry took effect.
            let _ = client.retry(&name).await;
            match client.show(&name).await {
                Ok(task) if task.archived || !task.state.is_failure() => break,
                _ => sleep(POLL).await,
            }
        }
        state = final_state(client, id).await;
    }
    lock(&shared.outcomes).insert(id, (work, state));
    Ok(())
}

pub(super) async fn submit(client: &Client, tasks: Vec<Submission>) -> Result<()> {
    for submitted in client.submit_all(tasks, WITHIN).await? {
        if let Submitted::Refused(error) = submitted {
            bail!("a task was rejected: {error}");
        }
    }
    Ok(())
}

/// Waits until a task has finished. The caller sets the deadline.
async fn final_state(client: &Client, id: TaskId) -> TaskState {
    let mut revision = 0;
    loop {
        match client.watch(vec![(id, revision)], Duration::from_secs(10)).await.as_deref() {
            Ok([task]) if task.state.is_final() => return task.state,
            Ok([task]) => revision = task.revision,
            _ => sleep(POLL).await,
        }
    }
}
