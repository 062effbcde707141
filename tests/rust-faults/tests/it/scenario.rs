//! The steps that all tests share.
//!
//! The victim starts before the other processes of its type, so it receives the first attempts, which run
//! until the test releases them. A second task waits for the lock of each.

use std::time::Duration;

use anyhow::Result;
use harness::until;
use nix::sys::signal::Signal;
use rust_faults::Behavior::{self, Cooperates, Finishes, IgnoresCancellation};
use rust_faults::journal::{self, Run};
use rust_faults::{LEADER, PANIC_FILE, RELEASE_FILE, SERVICE_KIND, Work};
use taskd::client::Task;
use taskd::worker::{Client, TaskId};

use crate::cluster::{Cluster, KEEPER, TIMEOUT};

/// The process that suffers the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Victim {
    Leader,
    Follower,
    Worker,
}

/// The API through which application code runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Handler,
    Service,
    WhileLeader,
}

/// The processes that a partition separates from the victim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unreachable {
    Coordination,
    Peers,
    All,
}

pub(crate) struct Scenario {
    cluster: Cluster,
    victim: &'static str,
    tasks: Vec<TaskId>,
    /// The runs in the victim before the fault.
    targets: Vec<Run>,
    /// The targets that block a thread.
    blocked: Vec<Run>,
}

impl Scenario {
    /// Starts three nodes and two workers. The victim runs code that yields, and the `blocked` code.
    pub(crate) async fn start(victim: Victim, blocked: &[(Code, Behavior)]) -> Result<Self> {
        Self::start_in(Cluster::new(true).await?, victim, blocked).await
    }

    /// Like [`start`](Self::start), with policies that only log a hang.
    pub(crate) async fn start_control(victim: Victim, blocked: &[(Code, Behavior)]) -> Result<Self> {
        Self::start_in(Cluster::new(false).await?, victim, blocked).await
    }

    async fn start_in(mut cluster: Cluster, role: Victim, blocked: &[(Code, Behavior)]) -> Result<Self> {
        let leader =
            blocked.iter().find(|(code, _)| *code == Code::WhileLeader).map(|(_, behavior)| *behavior);
        cluster.start("n1", leader.unwrap_or(IgnoresCancellation)).await?;
        cluster.start("w1", Cooperates).await?;
        let victim = if role == Victim::Worker { "w1" } else { "n1" };
        let mut this = Self { cluster, victim, tasks: Vec::new(), targets: Vec::new(), blocked: Vec::new() };
        for behavior in [Cooperates, IgnoresCancellation] {
            this.occupy_lock(role, Code::Handler, behavior).await?;
            if role != Victim::Worker {
                this.occupy_lock(role, Code::Service, behavior).await?;
            }
        }
        for &(code, behavior) in blocked.iter().filter(|(code, _)| *code != Code::WhileLeader) {
            let run = this.occupy_lock(role, code, behavior).await?;
            this.blocked.push(run);
        }
        for name in ["n2", "n3", "w2"] {
            this.cluster.start(name, Cooperates).await?;
        }
        match role {
            Victim::Leader => {
                let run = this.cluster.wait_for_run(LEADER, "starts", |run| run.process == victim).await;
                this.blocked.extend(leader.map(|_| run.clone()));
                this.targets.push(run);
            }
            Victim::Follower => this.hand_over("n2").await?,
            Victim::Worker => {}
        }
        this.cluster.assert_running(&this.targets).await;
        Ok(this)
    }

    /// Starts a task in the victim, and queues another under its lock for any node or worker.
    async fn occupy_lock(&mut self, role: Victim, code: Code, behavior: Behavior) -> Result<Run> {
        let lock = format!("{code:?}-{behavior:?}").to_lowercase();
        let options = |task: Task| task.lock(&lock).retries(5).retry_backoff(Duration::from_millis(100));
        let client = Client::new(self.cluster.address("n1"))?;
        let work = Work { lock: lock.clone(), behavior };
        self.tasks.push(if code == Code::Service {
            self.cluster.client("n1")?.submit(options(Task::new(SERVICE_KIND, &work)?)).await?.id()
        } else {
            let label = if role == Victim::Worker { "worker" } else { "node" };
            client.enqueue_with(&work, |task| options(task).label("role", label)).await?.id()
        });
        let run = self.cluster.wait_for_run(&lock, "starts", |run| run.process == self.victim).await;
        self.tasks.push(client.enqueue_with(&Work { behavior: Finishes, ..work }, options).await?.id());
        self.targets.push(run.clone());
        Ok(run)
    }

    /// Moves the leadership, and waits until the leader service runs on `node`.
    pub(crate) async fn hand_over(&self, node: &str) -> Result<()> {
        let client = self.cluster.client(node)?;
        let successor = Some(node.parse()?);
        // A new node may not be a candidate yet, and the old leader may exit before it responds.
        let request = async || {
            let leader = client.status().await.ok()?.leader?;
            (leader.node.as_str() == node || client.handover(successor.clone()).await.is_ok()).then_some(())
        };
        until("the handover", TIMEOUT, request).await;
        self.cluster.wait_for_run(LEADER, "moves", |run| run.process == node).await;
        Ok(())
    }

    pub(crate) fn request_stop(&mut self) -> Result<()> {
        self.cluster.process(self.victim).signal(Signal::SIGTERM)
    }

    /// Stops the victim's node or worker, and checks that the blocked code outlives the call.
    pub(crate) async fn stop(&mut self) -> Result<()> {
        self.request_stop()?;
        self.cluster.wait_for_log(self.victim, "stop returned", 1).await;
        self.cluster.assert_running(&self.blocked).await;
        Ok(())
    }

    pub(crate) fn kill(&mut self) -> Result<()> {
        self.cluster.process(self.victim).kill()
    }

    pub(crate) fn partition(&self, unreachable: Unreachable) {
        for link in self.cluster.links.iter().filter(|link| [link.from, link.to].contains(&self.victim)) {
            let other = if link.to == KEEPER { Unreachable::Coordination } else { Unreachable::Peers };
            if unreachable == Unreachable::All || unreachable == other {
                link.proxy.stall();
            }
        }
    }

    /// Makes the blocked code panic, and checks that its threads outlive the delay of a retry or a restart.
    pub(crate) async fn panic(&self) -> Result<()> {
        self.cluster.create(PANIC_FILE)?;
        self.cluster.wait_for_log(self.victim, "\ninjected panic", self.blocked.len()).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        self.cluster.assert_running(&self.blocked).await;
        Ok(())
    }

    /// Lets the blocked threads return, and waits until their code runs again.
    pub(crate) async fn release_and_expect_retries(&self) -> Result<()> {
        self.cluster.create(RELEASE_FILE)?;
        for old in &self.blocked {
            let is_retry = |run: &Run| run.owner == old.owner && run.first > old.first;
            self.cluster.wait_for_run(&old.resource, "runs again", is_retry).await;
        }
        Ok(())
    }

    /// Checks that the first attempts are still running.
    pub(crate) async fn expect_attempts_to_continue(&self) {
        let attempts: Vec<Run> = self.targets.iter().filter(|run| run.resource != LEADER).cloned().collect();
        self.cluster.assert_running(&attempts).await;
    }

    pub(crate) async fn expect_new_leader(&self) {
        self.cluster.wait_for_run(LEADER, "moves", |run| run.process != self.victim).await;
    }

    /// Waits until other processes run all of the victim's work, and the tasks that waited for it.
    pub(crate) async fn expect_takeover(&self) {
        for old in &self.targets {
            let is_next = |run: &Run| run.process != self.victim && run.owner != old.owner;
            self.cluster.wait_for_run(&old.resource, "has a new owner", is_next).await;
            if old.resource != LEADER {
                let is_retry = |run: &Run| run.process != self.victim && run.owner == old.owner;
                self.cluster.wait_for_run(&old.resource, "is retried", is_retry).await;
            }
        }
    }

    /// Checks that the policy has terminated the victim, and named `cause`.
    pub(crate) async fn expect_exit(&mut self, cause: &str) -> Result<()> {
        let process = self.cluster.process(self.victim);
        let status = until("the victim exits", TIMEOUT, async || process.ended().transpose()).await?;
        assert_eq!(status.code(), Some(70));
        // On a loaded machine, the process may exit before it has printed the message.
        let log = std::fs::read_to_string(process.log())?;
        for message in log.lines().filter(|line| line.contains("terminating the process")) {
            assert!(message.contains(cause), "{message}");
        }
        Ok(())
    }

    /// Ends the faults, and checks that every task succeeds and that no process has exited unexpectedly.
    async fn settle(&mut self) -> Result<Vec<Run>> {
        self.cluster.links.iter().for_each(|link| link.proxy.heal());
        self.cluster.create(RELEASE_FILE)?;
        let client = Client::new(self.cluster.address("n3"))?;
        for &id in &self.tasks {
            let attempt = tokio::time::timeout(TIMEOUT, client.task::<Work>(id).result()).await??;
            let runs = self.cluster.runs().iter().filter(|run| run.owner == id.to_string()).count();
            assert!(
                (1..=attempt as usize).contains(&runs),
                "{id} has {runs} runs, but attempt {attempt} succeeded"
            );
        }
        for (name, process) in &mut self.cluster.processes {
            assert_eq!(process.ended()?, None, "{name} has exited");
        }
        Ok(self.cluster.runs())
    }

    /// Lets all tasks finish, and checks that no runs have overlapped.
    pub(crate) async fn finish(mut self) -> Result<()> {
        let runs = self.settle().await?;
        let overlaps = journal::overlaps(&runs);
        assert!(overlaps.is_empty(), "{overlaps:#?}");
        Ok(())
    }

    /// Lets all tasks finish, and checks that exactly the blocked code has overlapped with its successors.
    pub(crate) async fn finish_control(mut self) -> Result<()> {
        self.cluster.wait_for_log(self.victim, "is hung", 1).await;
        self.cluster.assert_running(&self.blocked).await;
        let runs = self.settle().await?;
        let overlaps = journal::overlaps(&runs);
        for old in &self.targets {
            let is_blocked = self.blocked.iter().any(|run| run.first == old.first);
            let others = || overlaps.iter().filter(|[run, _]| run.first == old.first).map(|[_, other]| other);
            assert_eq!(others().any(|run| run.owner != old.owner), is_blocked, "{old:?}");
            assert_eq!(
                others().any(|run| run.owner == old.owner),
                is_blocked && old.resource != LEADER,
                "{old:?}"
            );
        }
        Ok(())
    }
}
