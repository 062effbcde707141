//! Schedules: tasks that run at the ticks of cron expressions.

use std::time::Duration;

use proto::ScheduleId;
use proto::api::call;
use proto::backfill::{BackfillPlan, BackfillRequest, Repetition};
use proto::schedule::{
    Misfire, Overlap, ScheduleDone, ScheduleName, ScheduleOrder, ScheduleSpec, ScheduleView,
};

use super::{CallError, Client, Handle, Repeat, Task, TimeLimits, draw_id};

/// A schedule to be added to a cluster.
///
/// ```
/// # mod taskd { pub use ::{client, proto}; }
/// # use taskd::client::{PayloadError, Schedule, Task};
/// # use taskd::proto::schedule::Overlap;
/// # fn nightly() -> Result<Schedule, Box<dyn std::error::Error>> {
/// let rotate = Task::new("rotate", &"v1")?.lock("volume/v1");
/// let nightly = Schedule::new("rotate-v1".parse()?, "30 2 * * *", rotate)
///     .zone("Europe/Berlin")
///     .overlap(Overlap::Forbid);
/// # Ok(nightly)
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a schedule does nothing until it is added with `Client::put_schedule`"]
pub struct Schedule {
    name: ScheduleName,
    spec: ScheduleSpec,
}

impl Schedule {
    /// Creates a schedule that runs `task` according to a cron expression: `MINUTE HOUR DAY MONTH WEEKDAY` with an optional
    /// leading seconds field, or an alias such as `@hourly`. The time zone is UTC unless set with [`zone`](Self::zone).
    pub fn new(name: ScheduleName, cron: impl Into<String>, task: Task) -> Self {
        Self { name, spec: ScheduleSpec::new(cron, task.into()) }
    }

    /// Sets the time zone by its IANA name, for example `Europe/Berlin`.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.spec.zone = zone.into();
        self
    }

    /// Sets the policy for a run that is due while the previous run is still in progress. By default, both run concurrently.
    pub const fn overlap(mut self, overlap: Overlap) -> Self {
        self.spec.overlap = overlap;
        self
    }

    /// Sets the policy for runs that are more than `grace` late because the cluster had no leader. By default, the grace period
    /// is one minute and only the most recent missed run is started.
    pub fn misfire(mut self, misfire: Misfire, grace: Duration) -> Self {
        self.spec.misfire = misfire;
        self.spec.misfire_grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        self
    }
}

impl Client {
    /// Adds a schedule to the cluster, replacing any schedule that has the same name and a different specification.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn put_schedule(&self, schedule: Schedule) -> Result<ScheduleView, CallError> {
        let Schedule { name, spec } = schedule;
        let order = ScheduleOrder::Add { name, id: draw_schedule_id(), spec: Box::new(spec), replace: true };
        Ok(*self.schedule_order(order).await?.schedule)
    }

    /// Runs the schedule's task once, immediately. Regular runs are not affected.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn trigger_schedule(&self, name: &ScheduleName) -> Result<Handle<'_>, CallError> {
        let task = draw_id();
        let done = self.schedule_order(ScheduleOrder::Trigger { name: name.clone(), task }).await?;
        Ok(self.task(done.task.unwrap_or(task)))
    }

    /// Adds, changes or removes a schedule. Requests other than removals are resent if the response is lost. This is safe
    /// because a request contains the IDs of the objects that it creates.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn schedule_order(&self, order: ScheduleOrder) -> Result<ScheduleDone, CallError> {
        let repeat = match order {
            // A repeated removal would report that the schedule does not exist.
            ScheduleOrder::Remove(_) => Repeat::No,
            _ => Repeat::Yes,
        };
        self.call(TimeLimits::short(), repeat, call::schedule_order(order)).await
    }

    /// Returns the schedule with the given name.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn schedule(&self, name: &ScheduleName) -> Result<ScheduleView, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::schedule(name.clone())).await
    }

    /// Returns every schedule, sorted by name, without payloads.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn schedules(&self) -> Result<Vec<ScheduleView>, CallError> {
        let mut schedules: Vec<ScheduleView> = Vec::new();
        loop {
            let after = schedules.last().map(|last| last.name.clone());
            let page = self.call(TimeLimits::short(), Repeat::Yes, call::schedules(after)).await?;
            if page.schedules.is_empty() {
                return Ok(schedules);
            }
            schedules.extend(page.schedules);
            if schedules.len() as u64 >= page.total {
                return Ok(schedules);
            }
        }
    }
}

/// Starts, previews or cancels the backfill of a schedule.
///
/// # Errors
/// Returns an error if the leader or the contacted node runs a release before 0.4.0. See [`CallError`] for other errors.
pub async fn backfill(
    client: &Client,
    name: ScheduleName,
    request: BackfillRequest,
) -> Result<BackfillPlan, CallError> {
    client.call(TimeLimits::short(), Repeat::Yes, call::backfill(name, request)).await
}

/// Runs a schedule's current definition for the time of one of its runs.
///
/// # Errors
/// Returns an error if the cluster is below feature level 7. See [`CallError`] for other errors.
pub async fn repeat_run(
    client: &Client,
    name: ScheduleName,
    request: Repetition,
) -> Result<ScheduleDone, CallError> {
    client.call(TimeLimits::short(), Repeat::Yes, call::repeat_run(name, Box::new(request))).await
}

/// Returns a new random schedule ID.
pub fn draw_schedule_id() -> ScheduleId {
    ScheduleId::from_u128(rand::random())
}
