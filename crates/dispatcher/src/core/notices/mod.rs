//! Notifications: matches events against the routes of the configuration, and stores a notice for each target. The `notify` crate
//! delivers them.
//!
//! **Invariant:** a notice is written before the change that it reports. If only the notice survives, the next leader reports the
//! event again, so each event is reported at least once.

mod deadlines;
mod outbox;

use std::collections::BTreeMap;

use proto::api::{ApiError, ApiErrorKind};
use proto::notify::{Event, Notice, Route};
use proto::operate::Said;
use proto::schedule::ScheduleName;
use proto::task::{TaskState, TaskView};
use proto::{NodeId, TaskId, level};
use task_store::{Owner, Task};

use self::deadlines::Deadlines;
use self::outbox::Outbox;
use super::Core;
use super::feed::label;
use super::operations::stamp;
use super::runs::TAIL;
use crate::effect::Now;
use crate::outcome::why_ended;

/// Maximum length of a notice's reason, in bytes.
const REASON_BYTES_MAX: usize = 700;

/// The leader's in-memory state of notifications.
#[derive(Debug, Default)]
pub(super) struct Notices {
    routes: BTreeMap<String, Route>,
    outbox: Outbox,
    late: Deadlines,
    overlong: Deadlines,
}

/// The properties of a task or a schedule by which routes select it.
#[derive(Debug, Default)]
struct Scope {
    schedule: Option<String>,
    job: Option<String>,
    kind: String,
    is_run: bool,
}

impl Scope {
    fn of(spec: &proto::task::TaskSpec, schedule: Option<&ScheduleName>) -> Self {
        Self {
            schedule: schedule.map(ToString::to_string),
            job: spec.rules().job.as_ref().map(ToString::to_string),
            kind: spec.kind.clone(),
            is_run: schedule.is_some() || proto::job::is_run(spec),
        }
    }

    fn is_in(&self, route: &Route) -> bool {
        let any = |patterns: &[String], name: Option<&str>| {
            name.is_some_and(|name| patterns.iter().any(|pattern| text::matches_pattern(pattern, name)))
        };
        let Route { schedules, jobs, kinds, .. } = route;
        if schedules.is_empty() && jobs.is_empty() && kinds.is_empty() {
            return self.is_run;
        }
        any(schedules, self.schedule.as_deref())
            || any(jobs, self.job.as_deref())
            || any(kinds, Some(&self.kind))
    }

    /// Returns the subject of a schedule or a job, whose runs follow each other. Returns `None` for a single task.
    fn series(&self) -> Option<String> {
        let schedule = self.schedule.as_ref().map(|name| format!("schedule {name}"));
        schedule.or_else(|| self.job.as_ref().map(|name| format!("job {name}")))
    }
}

impl Core {
    /// Reads the routes and the undelivered notices from the log.
    pub(super) fn recover_notices(&mut self) {
        self.notices.routes =
            self.db.entries(Owner::Routes).map(|(name, route)| (name.to_owned(), route)).collect();
        self.notices.outbox = Outbox::recover(&self.db);
        self.db.collect_concluded(!self.notices.routes.is_empty());
    }

    pub(super) fn present_routes(&self) -> BTreeMap<String, Route> {
        self.notices.routes.clone()
    }

    /// Replaces the routes, and deletes the state of targets, schedules and jobs that no longer exist.
    pub(super) fn configure_routes(&mut self, routes: BTreeMap<String, Route>) {
        let is_stale = |name: &&str| match name.split_once(' ') {
            _ if routes.is_empty() => true,
            Some(("schedule", name)) => !name.parse().is_ok_and(|name| self.db.schedule(&name).is_some()),
            Some(("job", name)) => !self.runs.has_job(name),
            Some((_, node)) => !self.db.has_entry(Owner::Nodes, node),
            None => true,
        };
        let mut stale: Vec<_> = self
            .db
            .entry_names(Owner::Failing)
            .filter(is_stale)
            .map(|it| (Owner::Failing, it.to_owned()))
            .collect();
        stale.extend(
            self.db
                .entry_names(Owner::Vips)
                .filter(|_| routes.is_empty())
                .map(|it| (Owner::Vips, it.to_owned())),
        );
        stale.extend(
            self.notices
                .routes
                .keys()
                .filter(|name| !routes.contains_key(*name))
                .map(|it| (Owner::Routes, it.clone())),
        );
        for (owner, name) in stale {
            self.db.remove_entry(owner, &name);
        }
        if routes == self.notices.routes {
            return;
        }
        for (name, route) in
            routes.iter().filter(|(name, route)| self.notices.routes.get(*name) != Some(route))
        {
            self.db.put_entry(Owner::Routes, name, route);
        }
        self.notices.outbox.retain(&mut self.db, |target| routes.contains_key(target));
        self.db.collect_concluded(!routes.is_empty());
        self.notices.routes = routes;
        self.watch_unfinished();
    }

    /// Returns a notice with the present time and without optional fields.
    fn notice(&self, event: Event, subject: String, reason: &str) -> Notice {
        Notice {
            id: 0,
            event,
            at_ms: self.db.wall_ms(),
            count: 1,
            subject,
            reason: text::excerpt(reason, REASON_BYTES_MAX),
            task: None,
            schedule: None,
            job: None,
            service: None,
            node: None,
            output: None,
        }
    }

    /// Returns the scope of a task. That of a step is the scope of its run.
    fn scope(&self, task: &Task) -> Scope {
        let spec = &self.db.run_of(task).unwrap_or(task).spec;
        Scope::of(spec, spec.origin.as_deref().map(|origin| &origin.schedule))
    }

    fn task_notice(&self, event: Event, task: &Task, scope: &Scope, reason: &str) -> Notice {
        let name = || format!("task {}", label(task));
        Notice {
            task: Some(task.id()),
            schedule: scope.schedule.clone(),
            job: scope.job.clone(),
            node: task.attempts.last().map(|attempt| attempt.node.clone()),
            ..self.notice(event, scope.series().unwrap_or_else(name), reason)
        }
    }

    /// Stores a notice for each target that subscribes to its event and that `selects` accepts.
    fn raise(&mut self, notice: &Notice, selects: impl Fn(&Route) -> bool) {
        let Notices { routes, outbox, .. } = &mut *self.notices;
        for (target, route) in
            routes.iter().filter(|(_, route)| route.events.contains(&notice.event) && selects(route))
        {
            let mut notice = notice.clone();
            notice.output.take_if(|_| !route.output);
            outbox.push(&mut self.db, target, notice);
        }
    }

    /// Raises the notices for the tasks that have finished in this turn.
    pub(super) fn notice_outcomes(&mut self) {
        for id in self.db.take_concluded() {
            self.notices.late.clear(id);
            self.notices.overlong.clear(id);
            let Some(task) = self.db.get(id).filter(|task| task.step_of().is_none()) else { continue };
            let (scope, state) = (self.scope(task), task.state);
            let is_routed = self.notices.routes.values().any(|route| scope.is_in(route));
            if !is_routed || !state.is_failure() && state != TaskState::Succeeded {
                continue;
            }
            let event = if state.is_failure() { Event::Failed } else { Event::Succeeded };
            let mut notice = self.task_notice(event, task, &scope, &why_ended(task).0);
            notice.output = self.db.entry(Owner::Task(id), TAIL).filter(|_| state.is_failure());
            self.raise(&notice, |route| scope.is_in(route));
            match scope.series() {
                Some(series) if state.is_failure() && !self.db.has_entry(Owner::Failing, &series) => {
                    self.db.put_entry(Owner::Failing, &series, &());
                }
                Some(series) if !state.is_failure() && self.db.remove_entry(Owner::Failing, &series) => {
                    let reason = "a run succeeded after the previous run had failed".to_owned();
                    self.raise(&Notice { event: Event::Recovered, reason, ..notice }, |route| {
                        scope.is_in(route)
                    });
                }
                _ => {}
            }
        }
    }

    /// Returns true if a target needs the end of the task's output.
    pub(super) fn routes_want_output(&self, task: &Task) -> bool {
        let mut routes = self
            .notices
            .routes
            .values()
            .filter(|route| route.output || route.events.contains(&Event::Output))
            .peekable();
        routes.peek().is_some() && {
            let scope = self.scope(task);
            routes.any(|route| scope.is_in(route))
        }
    }

    /// Reports that a successful command of a schedule has printed output.
    pub(super) fn notice_output(&mut self, id: TaskId, tail: &str) {
        let Some(task) = self.db.get(id).filter(|task| self.origin_of(task).is_some()) else { return };
        let scope = self.scope(task);
        let mut notice =
            self.task_notice(Event::Output, task, &scope, "the command succeeded and printed output");
        notice.output = Some(tail.to_owned());
        self.raise(&notice, |route| scope.is_in(route));
    }

    /// Reports `count` ticks of the schedule with this key. `task` is the run that caused the event, if any.
    pub(super) fn notice_ticks(
        &mut self,
        key: u128,
        event: Event,
        count: u64,
        task: Option<TaskId>,
        reason: &str,
    ) {
        let Some(schedule) =
            self.db.schedule_at(key).filter(|_| count > 0 && !self.notices.routes.is_empty())
        else {
            return;
        };
        let scope = Scope::of(&schedule.spec.task, Some(schedule.name()));
        let notice = self.notice(event, scope.series().unwrap_or_default(), reason);
        let notice =
            Notice { count, task, schedule: scope.schedule.clone(), job: scope.job.clone(), ..notice };
        self.raise(&notice, |route| scope.is_in(route));
    }

    /// Reports that a node is lost for the given reason, or with `None` that it is responding, unless that was reported last.
    pub(super) fn notice_node(&mut self, node: &NodeId, loss: Option<&str>) {
        if self.notices.routes.is_empty() {
            return;
        }
        let subject = format!("node {node}");
        let (event, reason) = match loss {
            Some(reason) if !self.db.has_entry(Owner::Failing, &subject) => (Event::NodeLost, reason),
            None if self.db.remove_entry(Owner::Failing, &subject) => {
                (Event::NodeReturned, "the node is responding again")
            }
            _ => return,
        };
        self.raise(
            &Notice { node: Some(node.clone()), ..self.notice(event, subject.clone(), reason) },
            |_| true,
        );
        if loss.is_some() {
            self.db.put_entry(Owner::Failing, &subject, &());
        }
    }

    /// Records the holder of a virtual IP, and reports it if it differs from the one that was recorded before.
    pub(crate) fn observe_vip(&mut self, service: String, holder: Option<NodeId>, reason: &str) {
        let known = self.db.entry::<Option<NodeId>>(Owner::Vips, &service);
        // A new service has no holder at first, and its first assignment is not a move.
        if self.notices.routes.is_empty() || known.clone().flatten() == holder {
            return;
        }
        if let Some(known) = known {
            let change = match (known, &holder) {
                (Some(from), Some(to)) => format!("moved from {from} to {to}"),
                (None, Some(to)) => format!("is now on {to}"),
                (_, None) => "is not on any node".to_owned(),
            };
            let reason = if reason.is_empty() { change } else { format!("{change}: {reason}") };
            let notice = self.notice(Event::VipMoved, format!("virtual IP {service}"), &reason);
            self.raise(&Notice { service: Some(service.clone()), node: holder.clone(), ..notice }, |_| true);
        }
        self.db.put_entry(Owner::Vips, &service, &holder);
    }

    /// Returns the number of undelivered notices of each target that has any.
    pub(crate) fn pending_notices(&self) -> BTreeMap<String, u64> {
        self.notices.outbox.counts()
    }

    /// Returns the undelivered notices of a target, oldest first.
    pub(crate) fn notices_of(&self, target: &str) -> Vec<Notice> {
        self.notices.outbox.of(target)
    }

    /// Deletes notices that were delivered, each given by its ID and its count.
    pub(crate) fn notices_delivered(&mut self, target: &str, delivered: &[(u64, u64)]) {
        for (id, count) in delivered {
            self.notices.outbox.delivered(&mut self.db, target, *id, *count);
        }
    }

    /// Records that a task's failure needs no further attention. The first acknowledgment remains until the task is retried.
    ///
    /// # Errors
    /// The task does not exist or has not finished unsuccessfully, or the cluster's level is too low.
    pub(crate) fn acknowledge(&mut self, now: Now, prefix: &str, said: Said) -> Result<TaskView, ApiError> {
        self.require(level::THIRD, level::NOTIFICATIONS_ARE)?;
        let (task, said) = (self.db.find(prefix)?, stamp(now, said)?);
        let id = task.id();
        if !task.can_be_retried() {
            let message = format!(
                "cannot acknowledge task {id} in state {}: it has not finished unsuccessfully",
                task.state
            );
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        if task.acknowledged.is_none() {
            self.db.change(id, |task| task.acknowledged = Some(Box::new(said)));
        }
        self.view(id)
    }
}
