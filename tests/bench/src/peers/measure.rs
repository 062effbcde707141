//! Runs the contenders of one group in turns: first all rounds of throughput, and then all rounds of latency.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::{Interrupt, process, stats};
use nix::sys::signal::Signal;
use serde::de::DeserializeOwned;
use tooling::local::Plan;
use tooling::workspace::Workspace;

use super::contender::{Contender, Group, Layout, Store};
use super::nodes::Nodes;
use super::replication::Quorum;
use super::report::Row;
use super::server::Server;
use super::tools::Tools;
use crate::companion::Companion;
use crate::cpu::{self, Snapshot};
use crate::owned::Owned;

/// The time for which each contender works before the first round of each kind, so that Node.js has compiled its code.
const WARM_UP: Duration = Duration::from_secs(3);
/// The warm-up on ZooKeeper. Its JVM compiles a method after about 15,000 calls, and occupies a core for milliseconds to do so.
const JVM_WARM_UP: Duration = Duration::from_secs(7);
/// The warm-up on an ensemble, whose three JVMs compile on the same cores, and on the replicated peers.
const ENSEMBLE_WARM_UP: Duration = Duration::from_secs(15);
/// The number of single submissions that precede that warm-up. Batches cause too few writes for the JVMs to
/// compile their code.
const ENSEMBLE_WARM_UP_WRITES: u32 = 15_000;
const QUICK_WARM_UP: Duration = Duration::from_millis(500);
/// The factor by which BullMQ runs fewer tasks than the others, so that its rounds take a similar time.
const BULLMQ_DIVISOR: u32 = 5;
/// The same for the workers with default settings.
const DEFAULTS_DIVISOR: u32 = 25;
/// The number of tasks between two checks for the steady state.
const FILL_TASKS: u32 = 50_000;
/// The number of tasks after which a leader that purges too few of them is an error.
const FILL_TASKS_MAX: u32 = 2_000_000;
const WITHIN: Duration = Duration::from_secs(300);

/// The size of the measurements.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) tasks: u32,
    pub(super) samples: u32,
    /// The mean number of arrivals per second.
    pub(super) rate: u32,
    pub(super) rounds: u32,
    pub(super) concurrency: u32,
    pub(super) is_quick: bool,
}

impl Load {
    fn warm_up(self, contender: Contender) -> Duration {
        match contender.store() {
            _ if self.is_quick => QUICK_WARM_UP,
            Store::Taskd(Layout::ZooKeeper) => JVM_WARM_UP,
            Store::Taskd(Layout::Ensemble) | Store::PostgresQuorum => ENSEMBLE_WARM_UP,
            _ => WARM_UP,
        }
    }

    /// Returns the concurrency of a contender, unless it uses its default.
    fn concurrency_of(self, contender: Contender) -> Option<u32> {
        match contender {
            Contender::GraphileQuorum24 => Some(24),
            _ if contender.has_defaults() => None,
            _ => Some(self.concurrency),
        }
    }

    fn tasks_of(self, contender: Contender) -> u32 {
        match contender {
            _ if contender.has_defaults() => self.tasks / DEFAULTS_DIVISOR,
            Contender::BullmqMemory | Contender::BullmqFsync => self.tasks / BULLMQ_DIVISOR,
            _ => self.tasks,
        }
    }

    pub(super) fn describe(self) -> String {
        let Self { tasks, samples, rate, rounds, concurrency, .. } = self;
        let [bullmq, defaults] =
            [Contender::BullmqFsync, Contender::WorkerDefaults].map(|it| self.tasks_of(it));
        format!(
            "{rounds} rounds of {tasks} tasks in batches ({bullmq} for BullMQ, {defaults} at default settings) and of {samples} \
             random arrivals at {rate} per second; concurrency {concurrency}, except at default settings"
        )
    }
}

#[derive(Debug)]
enum Backend {
    Taskd(Box<Nodes>),
    Peer(Server),
    Quorum(Box<Quorum>),
}

impl Backend {
    fn pids(&self) -> Result<Vec<i32>> {
        match self {
            Self::Taskd(nodes) => nodes.pids(),
            Self::Peer(server) => Ok(vec![server.process.pid()]),
            Self::Quorum(quorum) => Ok(quorum.pids()),
        }
    }

    /// Waits for the work that the servers have deferred for `tasks` more tasks.
    fn settle(&mut self, tasks: u32) -> Result<()> {
        match self {
            Self::Taskd(nodes) => nodes.wait_archived(tasks),
            Self::Peer(_) => Ok(()),
            Self::Quorum(quorum) => quorum.wait_replayed(),
        }
    }
}

/// A contender's submitter and worker, and its figures.
#[derive(Debug)]
struct Entrant {
    submitter: Companion,
    worker: Option<Owned>,
    /// The index of the server, which taskd's contenders with the same layout share.
    backend: usize,
    row: Row,
}

impl Entrant {
    /// Suspends or resumes a worker that may run only during its own requests.
    fn signal_busy_worker(&self, signal: Signal) -> Result<()> {
        match &self.worker {
            Some(worker) if self.row.contender.is_busy_when_idle() => worker.signal(signal),
            _ => Ok(()),
        }
    }

    fn ask<T: DeserializeOwned>(&mut self, request: &str, interrupt: &Interrupt) -> Result<T> {
        self.signal_busy_worker(Signal::SIGCONT)?;
        let response = self.submitter.ask(request, WITHIN, interrupt);
        self.worker.iter_mut().try_for_each(Owned::check)?;
        self.signal_busy_worker(Signal::SIGSTOP)?;
        let response =
            response.with_context(|| format!("failed to measure {}", self.row.contender.name()))?;
        serde_json::from_str(&response)
            .with_context(|| format!("unexpected response to {request}: {response}"))
    }

    /// Returns the response to a request for `tasks` tasks, and the CPU time per task of the server, the worker and the submitter
    /// in microseconds. Returns when these are idle again, after the work that `finish` waits for.
    fn turn<T: DeserializeOwned>(
        &mut self,
        request: &str,
        tasks: u32,
        backend: &mut Backend,
        finish: impl FnOnce(&mut Backend) -> Result<()>,
        interrupt: &Interrupt,
    ) -> Result<(T, f64)> {
        let mut pids = backend.pids()?;
        pids.extend(self.worker.iter().map(Owned::pid).chain([self.submitter.pid()]));
        let before_s = Snapshot::take()?.trees_s(&pids);
        let response = self.ask(request, interrupt)?;
        finish(backend)?;
        let used_s = cpu::when_idle(&pids, interrupt)? - before_s;
        Ok((response, used_s * 1e6 / f64::from(tasks)))
    }

    /// Runs tasks until the leader is in its steady state.
    fn fill(&mut self, nodes: &mut Nodes, interrupt: &Interrupt) -> Result<()> {
        let mut tasks = 0;
        while !nodes.is_steady()? {
            ensure!(tasks < FILL_TASKS_MAX, "retention still purges too little after {tasks} tasks");
            self.ask::<f64>(&format!("throughput {FILL_TASKS}"), interrupt)?;
            nodes.wait_archived(FILL_TASKS)?;
            tasks += FILL_TASKS;
        }
        println!("  {}: retention is purging after {tasks} further tasks", self.row.contender.name());
        Ok(())
    }

    fn throughput(&mut self, backend: &mut Backend, load: Load, interrupt: &Interrupt) -> Result<()> {
        let tasks = load.tasks_of(self.row.contender);
        let request = format!("throughput {tasks}");
        let (took_s, cpu_us): (f64, _) =
            self.turn(&request, tasks, backend, |it| it.settle(tasks), interrupt)?;
        let per_s = f64::from(tasks) / took_s;
        println!("  {}: {per_s:.0} tasks/s, {cpu_us:.0} µs of CPU time each", self.row.contender.name());
        self.row.per_s.push(per_s);
        self.row.cpu_us.push(cpu_us);
        Ok(())
    }

    /// Measures the time from arrival to start. The round is the seed, so all contenders have the same arrivals.
    fn latency(
        &mut self,
        backend: &mut Backend,
        load: Load,
        round: u32,
        interrupt: &Interrupt,
    ) -> Result<()> {
        let Load { samples, rate, .. } = load;
        let request = format!("latency {samples} {rate} {round}");
        let (mut start_us, cpu_us): (Vec<f64>, _) =
            self.turn(&request, samples, backend, |_| Ok(()), interrupt)?;
        let (name, count) = (self.row.contender.name(), start_us.len());
        ensure!(count == samples as usize, "{name}: {count} starts were recorded for {samples} tasks");
        start_us.sort_by(f64::total_cmp);
        let [p50, p99] =
            [50, 99].map(|percent| stats::percentile(&start_us, percent).unwrap_or(f64::NAN) / 1e3);
        let cores = cpu_us * f64::from(rate) / 1e6;
        println!("  {name}: p50 {p50:.2} ms, p99 {p99:.2} ms, {cores:.2} cores");
        self.row.p50_ms.push(p50);
        self.row.p99_ms.push(p99);
        self.row.cores.push(cores);
        Ok(())
    }
}

/// All processes of a group. They are idle except in their contender's turn.
#[derive(Debug)]
pub(super) struct Bench<'a> {
    // First, so that the clients are dropped before their servers.
    entrants: Vec<Entrant>,
    backends: Vec<Backend>,
    load: Load,
    interrupt: &'a Interrupt,
}

impl<'a> Bench<'a> {
    pub(super) fn start(
        workspace: &Workspace,
        plan: &Plan,
        tools: &Tools,
        group: Group,
        contenders: &[Contender],
        load: Load,
        interrupt: &'a Interrupt,
    ) -> Result<Self> {
        let mut bench = Self { entrants: Vec::new(), backends: Vec::new(), load, interrupt };
        let dir = tools.run.join(format!("{group:?}"));
        fs::create_dir(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        for &contender in contenders {
            let shared = bench.entrants.iter().find(|other| other.row.contender.store() == contender.store());
            // On a shared PostgreSQL server, each notification would also wake the other peer's listener.
            let shared = shared.filter(|_| matches!(contender.store(), Store::Taskd(_)));
            let backend = shared.map_or(bench.backends.len(), |other| other.backend);
            if backend == bench.backends.len() {
                bench.backends.push(start_backend(workspace, plan, &dir, contender.store(), interrupt)?);
            }
            bench.entrants.push(bench.start_entrant(tools, &dir, Row::new(group, contender), backend)?);
        }
        Ok(bench)
    }

    fn start_entrant(&self, tools: &Tools, dir: &Path, row: Row, backend: usize) -> Result<Entrant> {
        let contender = row.contender;
        let file = dir.join(format!("{contender:?}"));
        let (url, log) = match &self.backends[backend] {
            Backend::Taskd(nodes) => (
                nodes.address(contender.language()),
                nodes.probe_log().filter(|_| contender == Contender::Noop),
            ),
            Backend::Peer(server) => (server.url.clone(), None),
            Backend::Quorum(quorum) => (quorum.primary.url.clone(), None),
        };
        let client = |args: &[&str]| {
            let mut command = tools.command(contender)?;
            process::without_settings(&mut command).args(args);
            if let Some(concurrency) = self.load.concurrency_of(contender) {
                command.args(["--concurrency", &concurrency.to_string()]);
            }
            command.env("PEERS_URL", &url).env("PEERS_STARTS", log.unwrap_or(&file));
            // graphile-worker logs each job by default.
            command.env("NO_LOG_SUCCESS", "1").env("NODE_ENV", "production");
            anyhow::Ok(command)
        };
        let submitter = Companion::start(&mut client(contender.submitter())?, WITHIN, self.interrupt)?;
        let worker = contender.worker().map(|args| {
            Owned::start(
                contender.name(),
                client(args)?,
                &file.with_extension("log"),
                contender.stop_signal(),
            )
        });
        Ok(Entrant { submitter, worker: worker.transpose()?, backend, row })
    }

    /// Measures all contenders, stops them, and returns their figures.
    pub(super) fn run(mut self) -> Result<Vec<Row>> {
        self.warm_up()?;
        self.throughput()?;
        for backend in &mut self.backends {
            if let Backend::Taskd(nodes) = backend {
                nodes.restart_for_latency()?;
            }
        }
        self.latency()?;
        let rows = self.entrants.into_iter().map(|entrant| entrant.row).collect();
        for backend in self.backends {
            if let Backend::Taskd(nodes) = backend {
                nodes.stop()?;
            }
        }
        Ok(rows)
    }

    fn warm_up(&mut self) -> Result<()> {
        println!("warming up");
        for entrant in &mut self.entrants {
            let contender = entrant.row.contender;
            let mut tasks = 0;
            if contender == Contender::WorkerEnsemble && !self.load.is_quick {
                while tasks < ENSEMBLE_WARM_UP_WRITES {
                    tasks += entrant.ask::<u32>("singles 2000", self.interrupt)?;
                }
            }
            let batch = self.load.tasks_of(contender).div_ceil(10);
            let time = self.load.warm_up(contender);
            let begun = Instant::now();
            while begun.elapsed() < time {
                entrant.ask::<f64>(&format!("throughput {batch}"), self.interrupt)?;
                tasks += batch;
            }
            let backend = &mut self.backends[entrant.backend];
            backend.settle(tasks)?;
            if let (Backend::Taskd(nodes), false) = (backend, self.load.is_quick) {
                entrant.fill(nodes, self.interrupt)?;
            }
        }
        Ok(())
    }

    fn throughput(&mut self) -> Result<()> {
        for round in 1..=self.load.rounds {
            println!("throughput, round {round} of {}", self.load.rounds);
            for entrant in turns(&mut self.entrants, round) {
                entrant.throughput(&mut self.backends[entrant.backend], self.load, self.interrupt)?;
            }
        }
        Ok(())
    }

    fn latency(&mut self) -> Result<()> {
        let is_member = |entrant: &&mut Entrant| entrant.row.contender.group() == entrant.row.group;
        for entrant in self.entrants.iter_mut().filter(is_member) {
            let time = self.load.warm_up(entrant.row.contender);
            entrant.ask::<u32>(&format!("singles {}", time.as_millis()), self.interrupt)?;
        }
        for round in 1..=self.load.rounds {
            println!("latency, round {round} of {}", self.load.rounds);
            for entrant in turns(&mut self.entrants, round).into_iter().filter(is_member) {
                entrant.latency(&mut self.backends[entrant.backend], self.load, round, self.interrupt)?;
            }
        }
        Ok(())
    }
}

/// Returns the order of a round. Even rounds are reversed, so that work that a system defers does not always affect the same one.
fn turns(entrants: &mut [Entrant], round: u32) -> Vec<&mut Entrant> {
    let mut order = Vec::from_iter(entrants);
    if round.is_multiple_of(2) {
        order.reverse();
    }
    order
}

fn start_backend(
    workspace: &Workspace,
    plan: &Plan,
    dir: &Path,
    store: Store,
    interrupt: &Interrupt,
) -> Result<Backend> {
    Ok(match store {
        Store::Taskd(layout) => {
            // The cluster on a keeper runs at the same time as the one on ZooKeeper.
            let base_port =
                plan.base_port.saturating_add(if layout == Layout::Keeper { plan.nodes } else { 0 });
            let plan = Plan { base_port, ..plan.clone() };
            Backend::Taskd(Box::new(Nodes::start(workspace, &plan, dir, layout, interrupt)?))
        }
        Store::Redis { is_durable } => Backend::Peer(Server::redis(dir, is_durable, interrupt)?),
        Store::Postgres => Backend::Peer(Server::postgres(dir, &[], interrupt)?),
        Store::PostgresQuorum => Backend::Quorum(Box::new(Quorum::start(dir, interrupt)?)),
    })
}
