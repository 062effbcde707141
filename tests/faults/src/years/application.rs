//! The application: its deployments, schedules, delayed tasks and workflows, and the worker that runs them.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, ensure};
use harness::worker::{End, Start, Worker};
use serde_json::json;

use super::clock::{DAY_S, HOUR_S};
use super::ledger::Ledger;
use super::site::{Site, WITHIN};

/// The time without any attempt after which due work counts as lost.
const STALL: Duration = Duration::from_secs(45);
const WAIT_MS: u32 = 100;
/// The number of kinds that each deployment replaces.
const VERSIONED_KINDS: u32 = 4;

/// Returns the ID of the task with this name, which makes its submission safe to repeat.
pub(super) fn id(name: &str) -> String {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    format!("{0:016x}{0:016x}", hasher.finish())
}

#[derive(Debug)]
pub(super) struct Application {
    pub(super) ledger: Ledger,
    /// The ID of the task that a schedule started last.
    pub(super) last_scheduled: String,
    version: u32,
    worker: Worker,
    /// The name and the interval in seconds of each schedule whose runs the ledger tracks.
    schedules: [(&'static str, i64); 2],
    /// The time up to which scheduled runs were added to the ledger.
    scheduled_until_s: i64,
}

impl Application {
    pub(super) fn new(site: &Site) -> Self {
        let [poll_s, report_s] = if site.is_sample { [30 * DAY_S, 180 * DAY_S] } else { [6 * HOUR_S, DAY_S] };
        Self {
            ledger: Ledger::default(),
            last_scheduled: String::new(),
            version: 0,
            worker: Worker::new("shop", &[]),
            schedules: [("poll", poll_s), ("report", report_s)],
            scheduled_until_s: site.clock.now_s(),
        }
    }

    /// Applies a new configuration, replaces the worker, and runs tasks with new kinds and keys.
    pub(super) fn deploy(&mut self, site: &Site) -> Result<()> {
        self.version += 1;
        let version = self.version;
        let mut config = include_str!("cluster.toml").replace("@VERSION@", &version.to_string());
        for (name, interval_s) in self.schedules {
            config = config.replace(&format!("@{}_S@", name.to_uppercase()), &interval_s.to_string());
        }
        std::fs::write(site.cluster.dir().join("cluster.toml"), config)?;
        site.retry(WITHIN, || site.taskd(&["config", "apply", "cluster.toml", "--remove"]))?;
        site.retry(WITHIN, || site.get(&format!("/v1/schedules/cleanup-{version}")))?;

        let versioned: Vec<_> = (0..VERSIONED_KINDS).map(|n| format!("shop.migrate{n}_v{version}")).collect();
        let mut kinds = vec!["shop.tick", "shop.mark", "shop.subscription"];
        kinds.extend(versioned.iter().map(String::as_str));
        self.worker = Worker::new(&format!("shop-v{version}"), &kinds);
        for kind in &versioned {
            let task = json!({
                "id": id(kind), "kind": kind, "worker": true, "payload": kind,
                "rate": "10/h", "lock": [kind], "fair": kind, "unique": kind,
            });
            site.submit(&[task.to_string()])?;
            self.ledger.expect(kind.clone(), 0);
        }
        self.work(site)
    }

    /// Submits a task that starts in `delay_s`, and a workflow that sleeps as long before each of its steps.
    pub(super) fn defer(&mut self, site: &Site, name: &str, delay_s: i64, steps: u32) -> Result<()> {
        let due_s = site.clock.now_s() + delay_s;
        let at =
            humantime::format_rfc3339(UNIX_EPOCH + Duration::from_secs(due_s.unsigned_abs())).to_string();
        let task = format!("task-{name}-v{}", self.version);
        let flow = format!("workflow-{name}-v{}", self.version);
        let payload = json!([flow, delay_s, steps]).to_string();
        let documents = [
            json!({"id": id(&task), "kind": "shop.mark", "worker": true, "payload": task, "at": at}),
            json!({
                "id": id(&flow), "kind": "shop.subscription", "worker": true, "workflow": true,
                "payload": payload,
            }),
        ];
        site.submit(&documents.map(|document| document.to_string()))?;
        self.ledger.expect(task, due_s);
        self.ledger.expect(format!("{flow}/decision-0"), 0);
        self.work(site)
    }

    /// Excludes the scheduled times up to now from the ledger.
    pub(super) fn skip_missed(&mut self, site: &Site) {
        self.scheduled_until_s = site.clock.now_s();
    }

    /// Runs the worker until all due work has finished, and reports the ledger's errors.
    pub(super) fn work(&mut self, site: &Site) -> Result<()> {
        let now_s = site.clock.now_s();
        for (name, interval_s) in self.schedules {
            for tick in self.scheduled_until_s / interval_s + 1..=now_s / interval_s {
                self.ledger.expect(format!("{name}@{}", tick * interval_s), tick * interval_s);
            }
        }
        self.scheduled_until_s = self.scheduled_until_s.max(now_s);
        let mut progress = Instant::now();
        loop {
            site.retry(WITHIN, || {
                self.worker.sync(site.http(), WAIT_MS, |start| {
                    progress = Instant::now();
                    if start.origin.is_some() {
                        self.last_scheduled.clone_from(&start.attempt.task);
                    }
                    handle(start, &mut self.ledger, site.clock.now_s())
                })
            })?;
            if self.worker.is_idle() && !self.ledger.has_due(now_s) && is_quiet(site)? {
                break;
            }
            if progress.elapsed() > STALL {
                ensure!(self.ledger.has_due(now_s), "tasks are stuck: {}", site.get("/v1/status")?);
                break;
            }
        }
        let errors = self.ledger.take_errors(now_s);
        if !errors.is_empty() {
            site.report(&format!("{} ({} in total)", errors[..errors.len().min(4)].join("; "), errors.len()));
        }
        Ok(())
    }
}

/// Returns whether only sleeping workflows and delayed tasks remain. A change of the clock would otherwise
/// fence a running attempt, or precede the start of a sleep.
fn is_quiet(site: &Site) -> Result<bool> {
    let page = site.call("GET", "/v1/tasks?state=queued,running,retrying,blocked&limit=100", "")?;
    let rules: Vec<_> =
        page["tasks"].as_array().into_iter().flatten().map(|task| &task["spec"]["rules"]).collect();
    let workflows = rules.iter().filter(|rules| rules["workflow"] == true).count();
    let sleeps = rules.iter().filter(|rules| rules["step"]["gate"].is_object()).count();
    Ok(sleeps == workflows && rules.len() == workflows + sleeps)
}

fn handle(start: &Start, ledger: &mut Ledger, now_s: i64) -> End {
    if let Some(workflow) = &start.workflow {
        return decide(&start.payload, workflow.steps.len(), ledger, now_s);
    }
    match &start.origin {
        Some(origin) => ledger.record_run(&format!("{}@{}", origin.schedule, origin.tick_ms / 1_000), now_s),
        None => ledger.record_run(&start.payload, now_s),
    }
    End::Result("null".to_owned())
}

/// Returns the next decision of a workflow that alternates between a sleep and a task.
fn decide(payload: &str, seen: usize, ledger: &mut Ledger, now_s: i64) -> End {
    let Ok((flow, sleep_s, tasks)) = serde_json::from_str::<(String, i64, usize)>(payload) else {
        return End::Failure("the payload is corrupt".to_owned());
    };
    ledger.record_run(&format!("{flow}/decision-{seen}"), now_s);
    if seen == 2 * tasks {
        return End::Decision(json!({"seen": seen, "outcome": {"result": "null"}}).to_string());
    }
    let name = format!("step-{seen}");
    let next = format!("{flow}/decision-{}", seen + 1);
    let step = if seen.is_multiple_of(2) {
        ledger.expect(next, now_s + sleep_s);
        json!({"name": name, "sleep_ms": sleep_s * 1_000})
    } else {
        let payload = format!("{flow}/{name}");
        ledger.expect(next, 0);
        ledger.expect(payload.clone(), 0);
        json!({"name": name, "task": {"kind": "shop.mark", "worker": true, "payload": payload}})
    };
    End::Decision(json!({"seen": seen, "steps": [step], "wait": {"all": [name]}}).to_string())
}
