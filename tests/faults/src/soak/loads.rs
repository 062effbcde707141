//! The workloads, and the evidence that they produce.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use checkers::tasks::ScheduleView;
use harness::client::Submission;
use harness::{Client, Interrupt, lock};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::cancellations::Cancellations;
use super::history::History;
use super::workers::Submissions;
use crate::installed::journal::Journal;
use crate::installed::{PEOPLE_ADDRESS, Site};
use crate::tasks::pipelines::receiver::{self, Receiver};
use crate::tasks::workload::{TASKS_PER_TURN, Workload};
use crate::tasks::{self, pipelines};

/// The schedules of commands: the name, the period in seconds, and the duration in fifths of a second. The long commands outlast the
/// fence, so they overlap with their next attempt unless they are terminated.
const SCHEDULES: [(&str, u64, u32); 2] = [("short", 2, 0), ("long", 15, 120)];
const COMMANDS_PER_S: f64 = 3.0;
const WORKER_TASK_INTERVAL: Duration = Duration::from_millis(400);
/// The name of the tasks whose output fills the archive with 16 KiB per second.
pub(super) const PRINTER: &str = "printer";
const PRINT: &str = "head -c 65536 /dev/urandom | base64";
const PRINT_INTERVAL: Duration = Duration::from_secs(4);
const SUBMIT_WITHIN: Duration = Duration::from_secs(60);

/// The state that the threads of the workloads share with the checks.
#[derive(Debug)]
pub(super) struct Loads {
    pub(super) dir: PathBuf,
    pub(super) client: Client,
    pub(super) commands: Workload,
    pub(super) submissions: Submissions,
    pub(super) cancellations: Cancellations,
    pub(super) webhook: Receiver,
    pub(super) mail: Receiver,
    /// The runs whose retry was acknowledged.
    pub(super) resumed: Mutex<BTreeSet<String>>,
    /// The acknowledged tasks named [`PRINTER`].
    pub(super) printers: Mutex<BTreeSet<String>>,
    pub(super) history: Mutex<History>,
    /// The cluster configuration of the jobs and their notifications.
    pub(super) jobs_config: String,
}

impl Loads {
    /// Starts the commands and their schedules, and prepares the other workloads.
    pub(super) fn start(site: &Site, submissions: Submissions, seed: u64) -> Result<Self> {
        let (dir, client) = (site.lab.dir.clone(), site.lab.client.clone());
        let webhook = Receiver::bind(&site.lab, PEOPLE_ADDRESS, receiver::http)?;
        let mail = Receiver::bind(&site.lab, PEOPLE_ADDRESS, receiver::smtp)?;
        let jobs_config = pipelines::prepare(&dir.join("jobs"), &webhook, &mail)?;
        // Only the files at the top are retained after a failure.
        fs::hard_link(dir.join("jobs/history"), dir.join("jobs.history"))?;
        fs::write(dir.join("history"), "")?;
        for history in ["history", "jobs.history"] {
            fs::set_permissions(dir.join(history), Permissions::from_mode(0o666))?;
        }
        let commands = Workload::start(&client, &dir, seed, usize::MAX)?;
        for (name, every_s, stalls) in SCHEDULES {
            let options = ["--misfire", "all", "--overlap", "allow", "--name", name];
            tasks::add_schedule(&site.lab, &commands.shared, (name, every_s), stalls, &options)?;
        }
        let cancellations = Cancellations::prepare(&dir)?;
        let (resumed, printers, history) = Default::default();
        Ok(Self {
            dir,
            client,
            commands,
            submissions,
            cancellations,
            webhook,
            mail,
            resumed,
            printers,
            history,
            jobs_config,
        })
    }

    /// Lets the submitters of commands proceed at a constant rate.
    pub(super) fn pace_commands(&self, elapsed: Duration) {
        let turns = elapsed.as_secs_f64() * COMMANDS_PER_S / TASKS_PER_TURN as f64;
        self.commands.shared.turns.store(turns as usize, Ordering::Relaxed);
    }

    /// Submits tasks to the workers until `stop` is set.
    pub(super) fn feed_workers(&self, seed: u64, journal: &Journal, stop: &Interrupt) {
        let mut random = StdRng::seed_from_u64(seed);
        while stop.sleep(WORKER_TASK_INTERVAL).is_ok() {
            journal.tolerate("submit a worker task", self.submissions.submit(&mut random));
        }
    }

    /// Submits commands with incompressible output until `stop` is set.
    pub(super) fn print(&self, stop: &Interrupt) {
        let task =
            Submission { name: PRINTER.to_owned(), argv: ["/bin/sh", "-c", PRINT].map(str::to_owned).into() };
        while stop.sleep(PRINT_INTERVAL).is_ok() {
            // A submission can fail during a fault.
            let id = self.client.submit(&task, SUBMIT_WITHIN);
            lock(&self.printers).extend(id);
        }
    }

    /// Stops submitting commands and pauses their schedules. Returns the counters of the schedules.
    pub(super) fn close_commands(&self, site: &Site) -> Result<Vec<ScheduleView>> {
        self.commands.close();
        let pause = |(name, every_s, _): (&str, u64, u32)| {
            site.order(&["schedule", "pause", name])?;
            Ok(ScheduleView { every_s, all: true, ..site.eventually(|| tasks::shown(&site.lab, name))? })
        };
        SCHEDULES.into_iter().map(pause).collect()
    }
}
