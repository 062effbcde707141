//! The cluster, its application and its monitoring, with the actions and checks that the operations share.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::process::{self, Output};
use serde_json::Value;
use tooling::workspace::Profile;

use super::addresses::{self, Move, Window};
use super::alerts::Prometheus;
use super::application::Application;
use super::notifications::Notifications;
use super::priority::{self, Policy};
use super::{Tools, mocks, status};
use crate::installed::Site;
use crate::installed::journal::Journal;
use crate::lateness::Lateness;
use crate::node::Node;
use crate::tasks::pipelines::{self, receiver::Receiver};
use crate::time::boot_ns;
use crate::vips::cluster::Services;
use crate::vips::ground::ASKED;

/// The deadline of a command, and of each wait for its effect.
pub(super) const WITHIN: Duration = Duration::from_secs(45);
const QUERY_INTERVAL: Duration = Duration::from_millis(500);

/// Everything that an operation can act on.
#[derive(Debug)]
pub(super) struct Day<'a> {
    pub(super) application: Application,
    pub(super) prometheus: Prometheus,
    pub(super) site: Site,
    pub(super) journal: &'a Journal,
    /// The cluster configuration, which every operation restores.
    pub(super) config: String,
    /// The nodes that are in maintenance.
    pub(super) taken_out: BTreeSet<usize>,
    /// The operations that violations are attributed to.
    pub(super) activity: String,
    notifications: Notifications<'a>,
    /// The periods in which an operation may move addresses.
    windows: Vec<Window>,
    /// The daemon's profile, which determines the latency bounds.
    pub(super) profile: Profile,
}

/// Gives a node the slots for all held commands, a boot ID of its own, and the mocks.
pub(super) fn prepare(node: &mut Node, dir: &Path) -> Result<()> {
    node.configure(&|config| config.set("node.slots", "16"))?;
    // The example of an OS update requires this.
    node.configure(&|config| config.set("exec.machine_processes", "true"))?;
    node.use_boot_id()?;
    mocks::prepare(node, dir)
}

impl<'a> Day<'a> {
    /// Configures the cluster, and starts the application and Prometheus.
    pub(super) fn start(
        site: Site,
        tools: &Tools,
        profile: Profile,
        webhook: &'a Receiver,
        journal: &'a Journal,
    ) -> Result<Self> {
        let (application, prometheus) = (Application::start(&site, tools)?, Prometheus::start(&site, tools)?);
        let rest = include_str!("cluster.toml")
            .replace("@DIR@", &site.lab.dir.to_string_lossy())
            .replace("@WEBHOOK@", &webhook.address.to_string());
        let mut day = Self {
            application,
            prometheus,
            site,
            journal,
            config: Services::Both.text() + &rest,
            taken_out: BTreeSet::new(),
            activity: "start".to_owned(),
            notifications: Notifications::new(webhook),
            windows: Vec::new(),
            profile,
        };
        // A node that joins after the services exist would find them taken, whatever they prefer.
        day.wait(|day| status::check_members(day, &day.status()?))?;
        day.site.apply(&day.config)?;
        day.application.deploy(&day.site.credentials.application.token)?;
        day.expect_healthy("at the start")?;
        day.site.eyes.begin();
        day.notifications.take()?;
        Ok(day)
    }

    pub(super) fn violation(&self, text: &str) {
        self.journal.violation(format!("{}: {text}", self.activity));
    }

    /// Runs a command once, and returns its output even if it fails.
    pub(super) fn attempt(&self, args: &[&str]) -> Result<Output> {
        let client = &self.site.lab.client;
        let (options, program) =
            args.split_at(args.iter().position(|arg| *arg == "--").unwrap_or(args.len()));
        let output = process::output(client.command(&client.addresses, options).args(program), WITHIN)?;
        let Output { status, stdout, stderr } = &output;
        if !args.contains(&"json") {
            self.journal.note(&format!("$ taskd {} ({status})\n{stdout}{stderr}", args.join(" ")));
        }
        Ok(output)
    }

    /// Runs a command once, and returns its standard output. The command must succeed.
    pub(super) fn run(&self, args: &[&str]) -> Result<String> {
        let output = self.attempt(args)?;
        let Output { status, stdout, stderr } = output;
        ensure!(status.success(), "taskd {} failed: {stdout}{stderr}", args.join(" "));
        Ok(stdout)
    }

    /// Returns the JSON output of a command, whatever its exit code.
    pub(super) fn query(&self, args: &[&str]) -> Result<Value> {
        let output = self.attempt(&[args, &["-o", "json"]].concat())?;
        serde_json::from_str(&output.stdout)
            .with_context(|| format!("taskd {} failed: {}", args.join(" "), output.stderr.trim()))
    }

    pub(super) fn status(&self) -> Result<Value> {
        self.query(&["cluster", "status"])
    }

    /// Starts a run of a job, and returns its ID. Each parameter is `NAME=VALUE`.
    pub(super) fn start_run(&self, job: &str, params: &[&str]) -> Result<String> {
        let mut args = vec!["job", "run", job];
        args.extend(params.iter().flat_map(|param| ["--param", *param]));
        Ok(self.run(&args)?.trim().to_owned())
    }

    /// Waits until a run is in `state`. Its note must then contain `reason`.
    pub(super) fn await_run(&mut self, run: &str, state: &str, reason: &str) -> Result<()> {
        let note = self.wait(|day| {
            let task = day.query(&["task", "show", run])?;
            let note = task["note"].as_str().unwrap_or_default();
            ensure!(task["state"] == state, "run {run} is {} instead of {state}: {note}", task["state"]);
            Ok(note.to_owned())
        })?;
        ensure!(note.contains(reason), "run {run} is {state}, but not because {reason}: {note}");
        Ok(())
    }

    /// Creates a new directory to which commands can write.
    pub(super) fn create_dir(&self, prefix: &str) -> Result<PathBuf> {
        let dir = self.site.lab.dir.join(format!("{prefix}-{}", boot_ns()));
        fs::create_dir(&dir)?;
        fs::set_permissions(&dir, Permissions::from_mode(0o777))?;
        Ok(dir)
    }

    pub(super) fn name(&self, node: usize) -> String {
        self.site.lab.nodes[node].name.clone()
    }

    /// Returns the node whose kernel has the addresses of a service.
    pub(super) fn holder(&self, service: usize) -> Result<usize> {
        self.site.eyes.owners(ASKED[service]).first().copied().context("no node has the address")
    }

    pub(super) fn sleep(&self, time: Duration) -> Result<()> {
        self.site.lab.interrupt.sleep(time)
    }

    /// Repeats `check` until it succeeds, and returns its last error after the deadline. Fails as soon as a node exits.
    pub(super) fn wait<T>(&mut self, check: impl FnMut(&Self) -> Result<T>) -> Result<T> {
        self.wait_within(WITHIN, check)
    }

    /// Like [`wait`](Self::wait), with another deadline.
    pub(super) fn wait_within<T>(
        &mut self,
        within: Duration,
        mut check: impl FnMut(&Self) -> Result<T>,
    ) -> Result<T> {
        let begun = Instant::now();
        loop {
            for node in &mut self.site.lab.nodes {
                let status = node.ended()?;
                ensure!(
                    status.is_none(),
                    "{} exited ({status:?}): {}",
                    node.name,
                    process::tail(node.log(), 1)
                );
            }
            match check(self) {
                Err(_) if begun.elapsed() < within => self.sleep(QUERY_INTERVAL)?,
                result => return result.with_context(|| format!("timed out after {within:?}")),
            }
        }
    }

    /// Waits until the status is healthy and true, and no alert would fire if this state lasted. `step` names the state. A timeout
    /// is a violation, after which the operation continues.
    pub(super) fn expect_healthy(&mut self, step: &str) -> Result<()> {
        let begun = Instant::now();
        let checked = self.wait(status::check).and_then(|()| {
            self.journal.note(&format!("the status was true {step}, after {:.1?}", begun.elapsed()));
            self.prometheus.wait_quiet(&self.site.lab.interrupt)
        });
        self.site.lab.interrupt.check()?;
        checked.unwrap_or_else(|error| self.violation(&format!("{step}: {error:#}")));
        Ok(())
    }

    /// Calls `step`, during which the addresses of `node` may move once.
    pub(super) fn vacating(&mut self, node: usize, step: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        self.schedule(Policy::RealTime);
        let from_ns = boot_ns();
        let result = step(self);
        self.windows.push(Window { node, from_ns, to_ns: boot_ns() });
        self.schedule(Policy::Normal);
        result
    }

    /// Sets the cluster's scheduling policy, except in a debug build, which would starve other processes.
    fn schedule(&self, policy: Policy) {
        if self.profile == Profile::Release {
            priority::set(&self.site.lab, policy, self.journal);
        }
    }

    /// Checks the addresses, the notifications and the alerts since the last call, and returns the moves. `causes` are the events
    /// and alerts that are justified.
    pub(super) fn check_reports(&mut self, causes: &[&str], lateness: &mut Lateness) -> Result<Vec<Move>> {
        let record = self.site.eyes.record()?;
        self.site.eyes.begin();
        let lost = &|from_ns, to_ns| self.site.noise.within(from_ns, to_ns);
        let gap_max = addresses::gap_max(self.profile);
        let (moves, mut harm) =
            addresses::check(&record, &std::mem::take(&mut self.windows), gap_max, lateness, lost);
        harm.iter().for_each(|text| self.violation(text));
        self.wait(|day| {
            pipelines::is_delivered(&day.site.lab.client).then_some(()).context("notifications are pending")
        })?;
        harm = self.notifications.check(causes, &moves)?;
        let fired =
            self.prometheus.take_fired()?.into_iter().filter(|alert| !causes.contains(&alert.as_str()));
        harm.extend(fired.map(|alert| format!("the alert {alert} fired without a cause")));
        harm.iter().for_each(|text| self.violation(text));
        Ok(moves)
    }
}
