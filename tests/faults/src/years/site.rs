//! A single node or a TLS cluster on loopback, with its clock and the violations found in it.

use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::cluster::{Choice, Cluster, Host, Kind, RunDir, Service};
use harness::http::{self, Rejected};
use harness::{Interrupt, Interrupted, free_ports, process};
use serde_json::Value;

use super::Layout;
use super::clock::{Clock, HOUR_S, MINUTE_S};
use super::limits::Limits;
use crate::files::children;

/// The deadline of each expected event. The archive needs up to three flush intervals to apply a limit.
pub(super) const WITHIN: Duration = Duration::from_secs(120);
/// The deadline for archiving half a gibibyte of output on a busy machine.
pub(super) const UPLOADS_WITHIN: Duration = Duration::from_secs(600);
const LOG_INTERVAL: Duration = Duration::from_secs(15);
/// A leader that still serves this long after the clock has advanced has renewed its lease.
const RESIGNS_WITHIN: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(150);

/// The place in which a finished task is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stored {
    Log,
    Archive,
    Nowhere,
}

#[derive(Debug)]
pub(super) struct Site {
    pub(super) layout: Layout,
    pub(super) is_sample: bool,
    pub(super) limits: Limits,
    pub(super) clock: Clock,
    pub(super) cluster: Cluster,
    /// The index of the node that receives requests.
    leader: usize,
    started: Instant,
    violations: RefCell<Vec<String>>,
}

impl Site {
    /// Configures the nodes without starting them.
    pub(super) fn prepare(
        layout: Layout,
        is_sample: bool,
        binary: &Path,
        dir: RunDir,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let (mut clock, binary) = Clock::create(dir.path(), binary)?;
        clock.advance(HOUR_S)?;
        let (nodes, choice, limits) = match layout {
            Layout::Single => (1, Choice::Hosts(String::new()), Limits::DEFAULT),
            Layout::Cluster => (3, Choice::Own(Kind::Keeper), Limits::CLUSTER),
        };
        let limits = if is_sample { Limits::SAMPLE } else { limits };
        let service = Service::loopback(&choice, &binary, dir.path())?;
        let mut cluster = Cluster::new(binary, service, dir, interrupt)?;
        let ports = (free_ports(Ipv4Addr::LOCALHOST, 3 * nodes)?..).step_by(3);
        for (number, port) in (1..=nodes).zip(ports) {
            let mut config = cluster.config(&format!("n{number}"), &format!("127.0.0.1:{port}"));
            config.set_quoted("http.listen", format!("127.0.0.1:{}", port + 1));
            config.set("exec.allow", "true");
            limits.configure(&mut config);
            if layout == Layout::Single {
                config.embed();
                // `snapshot save` reads the port from the configuration.
                config.set_quoted("coordination.embedded_listen", format!("127.0.0.1:{}", port + 2));
            } else {
                config.set_quoted("tls.cert", cluster.certificate(&config.id)?);
                std::fs::create_dir_all(cluster.dir().join("archive"))?;
                config.set_quoted("archive.url", cluster.dir().join("archive"));
            }
            if is_sample || layout == Layout::Cluster {
                config.set("archive.retention_bytes", &limits.archive_bytes.to_string());
            }
            if is_sample {
                config.set_quoted("archive.flush_interval", "200ms");
                config.set_quoted("election.hold_down", "200ms");
                config.set_quoted("election.hold_down_max", "1s");
            }
            cluster.add(config, Host::Loopback)?;
        }
        let violations = RefCell::default();
        Ok(Self { layout, is_sample, limits, clock, cluster, leader: 0, started: Instant::now(), violations })
    }

    pub(super) fn log(&self, message: &str) {
        println!("{:>7.1} s  {:?}: {message}", self.started.elapsed().as_secs_f64(), self.layout);
    }

    pub(super) fn report(&self, violation: &str) {
        self.log(&format!("VIOLATION: {violation}"));
        self.violations.borrow_mut().push(format!("{:?}: {violation}", self.layout));
    }

    pub(super) fn take_violations(&self) -> Vec<String> {
        self.violations.take()
    }

    /// Repeats `attempt` until it succeeds. Returns its last error after the deadline.
    pub(super) fn retry<T>(&self, within: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let start = Instant::now();
        let mut logged = start;
        loop {
            self.cluster.interrupt.check()?;
            match attempt() {
                Err(error) if start.elapsed() < within => {
                    if logged.elapsed() > LOG_INTERVAL {
                        self.log(&format!("  waiting: {:.200}", format!("{error:#}")));
                        logged = Instant::now();
                    }
                    // Frequent polling would take the CPU from long uploads.
                    self.cluster.interrupt.sleep(POLL.max(start.elapsed() / 20))?;
                }
                result => return result,
            }
        }
    }

    /// Reports a violation of `subject` unless `check` succeeds in time. Fails only if it is interrupted.
    pub(super) fn expect(&self, subject: &str, check: impl FnMut() -> Result<()>) -> Result<()> {
        match self.retry(WITHIN, check) {
            Ok(()) => self.log(&format!("  checked {subject}")),
            Err(error) if error.is::<Interrupted>() => return Err(error),
            Err(error) => self.report(&format!("{subject}: {error:#}")),
        }
        Ok(())
    }

    pub(super) fn http(&self) -> &str {
        self.cluster.nodes[self.leader].http()
    }

    pub(super) fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&http::get(self.http(), path)?)?)
    }

    /// Sends a request that is safe to repeat.
    pub(super) fn call(&self, method: &str, path: &str, body: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.retry(WITHIN, || http::call(self.http(), method, path, body))?)?)
    }

    /// Submits task documents with IDs, until all are acknowledged.
    pub(super) fn submit(&self, tasks: &[String]) -> Result<()> {
        let body = format!(r#"{{"tasks":[{}]}}"#, tasks.join(","));
        self.retry(WITHIN, || {
            let response = http::post(self.http(), "/v1/tasks", &body)?;
            ensure!(response.matches(r#""existing""#).count() == tasks.len(), "rejected: {response:.500}");
            Ok(())
        })
    }

    /// Runs the CLI, and returns its output.
    pub(super) fn taskd(&self, args: &[&str]) -> Result<String> {
        let node = &self.cluster.nodes[0];
        let mut command = Host::Child.command(&self.cluster.program);
        command.env("TASKD_ADDR", &node.address).env("TASKD_CONFIG", node.config_path());
        let output = process::output(command.current_dir(self.cluster.dir()).args(args), WITHIN)?;
        ensure!(output.status.success(), "taskd {} failed: {}", args.join(" "), output.stderr.trim());
        Ok(output.stdout)
    }

    /// Fails unless a task is stored in one of `places`.
    pub(super) fn ensure_stored(&self, description: &str, id: &str, places: &[Stored]) -> Result<()> {
        let place = match self.get(&format!("/v1/tasks/{id}")) {
            Ok(task) if task["archived"] == true => Stored::Archive,
            Ok(_) => Stored::Log,
            Err(error) if matches!(error.downcast_ref(), Some(Rejected { status: 404, .. })) => {
                Stored::Nowhere
            }
            Err(error) => return Err(error),
        };
        ensure!(places.contains(&place), "{description} ({id}): expected {places:?}, but found {place:?}");
        Ok(())
    }

    /// Waits until at most `max` outputs on n1 have yet to be archived. Its limits would delete further ones.
    pub(super) fn wait_for_uploads(&self, max: u64) -> Result<()> {
        self.retry(UPLOADS_WITHIN, || {
            let metrics = http::get(self.cluster.nodes[0].http(), "/metrics")?;
            let backlog =
                metrics.lines().find_map(|line| line.strip_prefix("taskd_archive_backlog_outputs "));
            let backlog: f64 = backlog.context("n1 reports no backlog")?.parse()?;
            // The metric is only updated periodically, and the files do not reveal a partial upload.
            let attempts = children(&self.cluster.data_dir("n1").join("runner/attempts"));
            let is_new = |dir: &&PathBuf| {
                !dir.join("archived.json").exists() && dir.join(format!("out.{:020}", 0)).exists()
            };
            let backlog = backlog.max(attempts.iter().filter(is_new).count() as f64);
            ensure!(backlog <= max as f64, "n1 has {backlog} outputs to upload");
            Ok(())
        })
    }

    pub(super) fn archive_dir(&self) -> PathBuf {
        match self.layout {
            Layout::Single => self.cluster.data_dir("n1").join("archive"),
            Layout::Cluster => self.cluster.dir().join("archive"),
        }
    }

    /// Starts the stopped nodes, and waits for a leader.
    pub(super) fn start(&mut self) -> Result<()> {
        self.cluster.nodes.iter_mut().filter(|node| !node.runs()).try_for_each(|node| node.start())?;
        self.wait_for_leader(0)
    }

    /// Lets time pass, which expires every lease, and waits for a leader.
    pub(super) fn advance(&mut self, seconds: i64) -> Result<()> {
        let epoch = self.retry(WITHIN, || {
            self.get("/v1/status")?["leader"]["epoch"].as_u64().context("the cluster has no leader")
        })?;
        self.clock.advance(seconds)?;
        self.wait_for_leader(epoch)?;
        // A new leader retains all finished tasks for 30 s of wall time.
        self.clock.step(MINUTE_S)
    }

    fn wait_for_leader(&mut self, previous_epoch: u64) -> Result<()> {
        let start = Instant::now();
        let leader = self.retry(WITHIN, || {
            let status = self.get("/v1/status")?;
            let leader = &status["leader"];
            let is_settled =
                leader["epoch"].as_u64() > Some(previous_epoch) || start.elapsed() > RESIGNS_WITHIN;
            let is_complete = status["members"].as_array().map(Vec::len) == Some(self.cluster.nodes.len());
            ensure!(
                leader["serving"] == true && is_settled && is_complete,
                "the cluster has not formed: {}",
                status["summary"]
            );
            self.cluster.index_of(leader["node"].as_str().unwrap_or_default())
        });
        self.cluster.nodes.iter_mut().try_for_each(|node| node.check_alive())?;
        self.leader = leader?;
        Ok(())
    }
}
