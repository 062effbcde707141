//! A cluster with virtual IPs and long commands, which both suites use.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use checkers::journal;
use checkers::tasks::{self, Evidence, Job, Lost, Report, View, facts};
use harness::cluster::{Host, Kind, NodeConfig, Settings};
use harness::{Interrupt, process};
use nix::sys::stat::Mode;
use serde_json::{Value, json};

use super::machines::Machine;
use super::plan::NEW_NODE;
use crate::lab::{PEOPLE, prepare_nodes, prepare_service};
use crate::node::Program;
use crate::progress::SCRIPT;
use crate::time::{between, boot_ns};
use crate::vips::cluster::{Cluster, Services};
use crate::vips::ground::{Ground, VIPS};
use crate::vips::observer::Observer;

/// The timeout of each wait for the cluster. It includes TCP's backoff after a partition.
pub(super) const WITHIN: Duration = Duration::from_secs(90);
/// The interval between two queries. Each starts the command line, in up to 16 clusters.
const QUERY_INTERVAL: Duration = Duration::from_millis(700);
/// The longest time between two lines of a running attempt, which writes five per second.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The prefix of the names of tasks with a disconnect tolerance.
pub(super) const TOLERANT: &str = "tolerant";

/// The process of an attempt, with times on the boot-time clock.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) job: String,
    pub(super) node: String,
    pub(super) started_ns: u64,
    pub(super) last_seen_ns: u64,
    pub(super) is_finished: bool,
}

/// A running cluster and its tasks. Dropping it kills everything.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) machines: Vec<Machine>,
    /// The binary.
    pub(super) taskd: PathBuf,
    /// The exits of daemons with an error.
    pub(super) exits: BTreeSet<String>,
    jobs: Vec<Job>,
}

impl Site {
    /// Starts the coordination service and the first three nodes, with the default session timeout.
    pub(super) fn start(
        ground: Ground,
        dir: &Path,
        (program, kind): (&Program, Kind),
        configure: &dyn Fn(&mut NodeConfig),
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let program = Program { faketime: None, holds_addresses: true, ..program.clone() };
        let (net, timing) = (&ground.net, crate::vips::DEFAULT);
        let people = Host::on(net, PEOPLE);
        let mut servers = prepare_service(net, dir, &ground.servers, &program, kind, Settings::DEFAULT)?;
        servers.start(interrupt)?;
        net.ip("net", "link add br2 type bridge\nlink set br2 up\n")?;
        let mut nodes = prepare_nodes(net, dir, &ground.nodes, &program, &servers, timing)?;
        let mut machines = Vec::new();
        for node in &mut nodes {
            node.configure(configure)?;
            machines.push(Machine::prepare(node, dir)?);
        }
        let addresses = nodes[..NEW_NODE].iter().map(|node| node.listen().to_owned()).collect();
        let client = people.client(&program.taskd, addresses, WITHIN);
        let (dir, interrupt, services) = (dir.to_owned(), interrupt.clone(), Services::Both);
        let cluster = Cluster { dir, timing, nodes, servers, client, interrupt, services, ground };
        let mut site =
            Self { cluster, machines, taskd: program.taskd, exits: BTreeSet::new(), jobs: Vec::new() };
        (0..NEW_NODE).try_for_each(|node| site.start_daemon(node))?;
        Ok(site)
    }

    /// Applies the services, and waits until they are held and the tasks are running. A second task waits for each lock.
    pub(super) fn load(
        &mut self,
        services: Services,
        tolerance: Option<&str>,
        eyes: &Observer,
    ) -> Result<()> {
        let unready = |reason| anyhow!("the cluster is not ready after {WITHIN:?}: {reason}");
        self.healthy(NEW_NODE)?.map_err(unready)?;
        self.cluster.apply(services)?;
        fs::write(self.file("sh"), SCRIPT)?;
        fs::write(self.file("log"), "")?;
        nix::unistd::mkfifo(&self.file("fifo"), Mode::empty())?;
        for shared in ["log", "fifo"] {
            fs::set_permissions(self.file(shared), Permissions::from_mode(0o666))?;
        }
        let mut holders = Vec::new();
        for (node, lost) in [("n1", Lost::Requeue), ("n2", Lost::RequeueNow), ("n3", Lost::Requeue)] {
            for (prefix, tolerance) in
                [("plain", None)].into_iter().chain(tolerance.map(|it| (TOLERANT, Some(it))))
            {
                let name = format!("{prefix}-{node}");
                // A tolerance cannot be combined with `requeue-now`.
                let lost = if tolerance.is_some() { Lost::Requeue } else { lost };
                let job = Job { limits: vec![(name.clone(), 1)], name, lost, retries: 20, ..Job::default() };
                holders.push((
                    job,
                    json!({ "prefer": [format!("node={node}")], "disconnect_tolerance": tolerance }),
                ));
            }
        }
        self.submit(&holders)?;
        self.wait(&mut |site| {
            let started = site.attempts()?.len();
            Ok(if started >= holders.len() {
                Ok(())
            } else {
                Err(format!("only {started} tasks have started"))
            })
        })?
        .map_err(unready)?;
        for (job, options) in &mut holders {
            (job.name, *options) = (format!("after-{}", job.name), json!({}));
        }
        self.submit(&holders)?;
        self.held(eyes)?.map_err(unready)
    }

    /// Returns the path of the tasks' history for `log`, and otherwise of a file beside it.
    fn file(&self, extension: &str) -> PathBuf {
        self.cluster.dir.join(if extension == "log" {
            "tasks".to_owned()
        } else {
            format!("tasks.{extension}")
        })
    }

    fn submit(&mut self, jobs: &[(Job, Value)]) -> Result<()> {
        let mut lines = String::new();
        for (job, options) in jobs {
            let mut line = job.line("", "", "");
            line["command"] =
                json!(["/bin/bash", self.file("sh"), self.file("log"), job.name, self.file("release")]);
            for (key, value) in
                options.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null())
            {
                line[key] = value.clone();
            }
            lines += &format!("{line}\n");
            self.jobs.push(job.clone());
        }
        let client = &self.cluster.client;
        let mut command =
            client.command(&client.addresses, &["task", "submit", "--batch", "-", "-o", "json"]);
        let response: Value = serde_json::from_str(&process::run(&mut command, &lines)?)?;
        let mut history = File::options().append(true).open(self.file("log"))?;
        for task in response["tasks"].as_array().into_iter().flatten() {
            let (name, id) = task["ref"].as_str().zip(task["id"].as_str()).context("a task was rejected")?;
            history.write_all(format!("\tA {name} {id}\n").as_bytes())?;
        }
        Ok(())
    }

    /// Runs a command and returns its JSON output, or null if it has none.
    pub(super) fn query(&self, args: &[&str], within: Duration) -> Value {
        let client = &self.cluster.client;
        let response = process::ask(client.command(&client.addresses, args).args(["-o", "json"]), within);
        response.and_then(|(_, text)| serde_json::from_str(&text).ok()).unwrap_or_default()
    }

    pub(super) fn status(&self) -> Value {
        self.query(&["cluster", "status"], Duration::from_secs(10))
    }

    /// Runs a command and returns true if it succeeds.
    pub(super) fn succeeds(&self, args: &[&str], within: Duration) -> bool {
        let client = &self.cluster.client;
        process::ask(&mut client.command(&client.addresses, args), within).is_some_and(|(code, _)| code == 0)
    }

    /// Repeats `check` until it succeeds, or returns its last complaint at the timeout. Supervises the daemons meanwhile.
    pub(super) fn wait(
        &mut self,
        check: &mut dyn FnMut(&mut Self) -> Result<Result<(), String>>,
    ) -> Result<Result<(), String>> {
        let begun = Instant::now();
        loop {
            self.cluster.interrupt.sleep(QUERY_INTERVAL)?;
            self.supervise()?;
            let result = check(self)?;
            if result.is_ok() || begun.elapsed() >= WITHIN {
                return Ok(result);
            }
        }
    }

    /// Waits until the cluster is [healthy](Self::check_healthy).
    pub(super) fn healthy(&mut self, nodes: usize) -> Result<Result<(), String>> {
        self.wait(&mut |site| Ok(Self::check_healthy(&site.status(), nodes)))
    }

    /// Checks that a status reports a healthy cluster with this number of nodes, all of which are admitted to the roster.
    pub(super) fn check_healthy(status: &Value, nodes: usize) -> Result<(), String> {
        let failsafe = &status["failsafe"];
        let counts = [&status["members"], &failsafe["roster"], &failsafe["pending"]];
        let counts = counts.map(|list| list.as_array().map_or(0, Vec::len));
        let is_healthy = status["health"] == "healthy" && counts == [nodes, nodes, 0];
        if is_healthy { Ok(()) } else { Err(format!("{}; failsafe: {failsafe}", status["summary"])) }
    }

    /// Waits until the addresses are [held](Self::check_held).
    pub(super) fn held(&mut self, eyes: &Observer) -> Result<Result<(), String>> {
        self.wait(&mut |site| Ok(site.check_held(eyes)))
    }

    /// Checks that each configured address is on exactly one machine.
    pub(super) fn check_held(&self, eyes: &Observer) -> Result<(), String> {
        let mask = self.cluster.services.mask();
        let wrong = (0..VIPS.len()).find(|vip| mask & (1 << vip) != 0 && eyes.owners(*vip).len() != 1);
        wrong.map_or(Ok(()), |vip| Err(format!("{} is on the machines {:?}", VIPS[vip], eyes.owners(vip))))
    }

    /// Checks that an attempt is running under each lock.
    pub(super) fn check_running(&self) -> Result<Result<(), String>> {
        let (now_ns, mut attempts) = (boot_ns(), self.attempts()?);
        attempts.retain(|attempt| between(attempt.last_seen_ns, now_ns) <= SILENCE_MAX);
        let mut locks = self.jobs.iter().flat_map(|job| &job.limits);
        let idle = locks.find(|(lock, _)| !attempts.iter().any(|attempt| attempt.job.ends_with(lock)));
        Ok(idle.map_or(Ok(()), |(lock, _)| Err(format!("no task runs under the lock {lock}"))))
    }

    /// Returns the attempts that have started so far.
    pub(super) fn attempts(&self) -> Result<Vec<Attempt>> {
        let text = fs::read_to_string(self.file("log"))?;
        let lines: Vec<_> = journal::records(&text).collect();
        let time = |line: usize| {
            let uptime = lines[line - 1].split(' ').nth(4).and_then(|field| field.parse::<f64>().ok());
            (uptime.unwrap_or_default() * 1e9) as u64
        };
        let attempt = |run: facts::Run| Attempt {
            started_ns: time(run.started),
            last_seen_ns: time(run.heard),
            is_finished: run.code.is_some(),
            job: run.job,
            node: run.node,
        };
        Ok(facts::parse(&text).runs.into_iter().map(attempt).collect())
    }

    /// Lets the tasks finish and checks their history. Adds what is wrong with the tasks or the daemons to `violations`.
    pub(super) fn finish(&mut self, violations: &mut Vec<String>) -> Result<(Report, Vec<View>)> {
        fs::write(self.file("release"), "")?;
        let mut views: Vec<View> = Vec::new();
        let finished = self.wait(&mut |site| {
            let mut page = site.query(&["task", "list"], Duration::from_secs(10));
            views = serde_json::from_value(page["tasks"].take()).unwrap_or_default();
            let is_done = !views.is_empty() && views.iter().all(View::is_final);
            Ok(if is_done { Ok(()) } else { Err(format!("the tasks are not finished after {WITHIN:?}")) })
        })?;
        violations.extend(finished.err());
        let history = fs::read_to_string(self.file("log"))?;
        let report =
            tasks::check(Evidence { jobs: &self.jobs, history: &history, views: &views, schedules: &[] });
        // Without the leader's list, every task would seem lost.
        let found = report.violations.iter().filter(|it| !views.is_empty() || it.rule != tasks::Rule::Lost);
        violations.extend(found.map(ToString::to_string));
        let failed = views.iter().filter(|view| view.is_final() && view.state != "succeeded");
        violations.extend(failed.map(|view| format!("task {} is {}", view.id, view.state)));
        for node in &self.cluster.nodes {
            let log = fs::read_to_string(node.log()).unwrap_or_default();
            violations.extend(
                log.lines()
                    .find(|line| line.contains("panicked"))
                    .map(|line| format!("{}: {line}", node.name)),
            );
        }
        Ok((report, views))
    }
}
