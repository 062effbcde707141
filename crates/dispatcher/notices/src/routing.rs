//! The routes of the configuration, and the selection of targets for a notice.

use std::collections::BTreeMap;

use ordered::CollectMap as _;
use proto::notify::{Event, Notice, Route};
use proto::schedule::ScheduleName;
use task_engine::{Control, Engine, label};
use task_store::{Owner, Task, has_own_hook};

use crate::conditions::{self, Conditions};
use crate::outbox::Outbox;
use crate::suspensions::{self, Suspensions};
use crate::{Notices, expiries, targets};

/// Maximum length of a notice's reason, in bytes.
pub(crate) const REASON_BYTES_MAX: usize = 700;

/// The properties of a task or a schedule by which routes select it.
#[derive(Debug, Default)]
pub(crate) struct Scope {
    pub(crate) schedule: Option<String>,
    pub(crate) job: Option<String>,
    kind: String,
    is_run: bool,
}

impl Scope {
    pub(crate) fn of(spec: &proto::task::TaskSpec, schedule: Option<&ScheduleName>) -> Self {
        Self {
            schedule: schedule.map(ToString::to_string),
            job: spec.rules().job.as_ref().map(ToString::to_string),
            kind: spec.kind.clone(),
            is_run: schedule.is_some() || proto::job::is_run(spec),
        }
    }

    pub(crate) fn is_in(&self, route: &Route) -> bool {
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
    pub(crate) fn series(&self) -> Option<String> {
        let schedule = self.schedule.as_ref().map(|name| format!("schedule {name}"));
        schedule.or_else(|| self.job.as_ref().map(|name| format!("job {name}")))
    }
}

impl Notices {
    /// Reads the routes and the undelivered notices from the log.
    pub fn recover(engine: &mut Control<'_>) -> Self {
        let routes =
            engine.db().entries(Owner::Routes).map(|(name, route)| (name.to_owned(), route)).collect_map();
        let mut notices = Self { routes, outbox: Outbox::recover(engine.db()), ..Self::default() };
        notices.conditions = Conditions::recover(engine);
        notices.suspensions = Suspensions::recover(engine);
        notices.watch_unfinished(engine);
        notices
    }

    /// Returns the current routes.
    pub fn current_routes(&self) -> BTreeMap<String, Route> {
        self.routes.clone()
    }

    /// Replaces the routes, and deletes the state of targets, schedules and jobs that no longer exist.
    pub fn configure_routes(&mut self, engine: &mut Control<'_>, routes: BTreeMap<String, Route>) {
        self.observe(engine);
        let is_stale = |name: &&str| match name.split_once(' ') {
            _ if routes.is_empty() => true,
            Some(("schedule", name)) => !name.parse().is_ok_and(|name| engine.db().schedule(&name).is_some()),
            Some(("job", name)) => !name.parse().is_ok_and(|name| engine.jobs().find(&name).is_ok()),
            Some((conditions::PREFIX | expiries::PREFIX | suspensions::PREFIX, _)) => false,
            Some((targets::PREFIX, name)) => !routes.contains_key(name),
            Some((_, node)) => !engine.db().has_entry(Owner::Nodes, node),
            None => true,
        };
        let mut stale: Vec<_> = engine
            .db()
            .entry_names(Owner::Failing)
            .filter(is_stale)
            .map(|it| (Owner::Failing, it.to_owned()))
            .collect();
        stale.extend(
            engine
                .db()
                .entry_names(Owner::Vips)
                .filter(|_| routes.is_empty())
                .map(|it| (Owner::Vips, it.to_owned())),
        );
        stale.extend(
            self.routes
                .keys()
                .filter(|name| !routes.contains_key(*name))
                .map(|it| (Owner::Routes, it.clone())),
        );
        for (owner, name) in stale {
            engine.remove_entry(owner, &name);
        }
        self.conditions.retain(engine, &routes);
        if routes == self.routes {
            return;
        }
        for (name, route) in routes.iter().filter(|(name, route)| self.routes.get(*name) != Some(route)) {
            engine.put_entry(Owner::Routes, name, route);
        }
        self.outbox.retain(engine, |target| routes.contains_key(target));
        self.routes = routes;
        self.watch_unfinished(engine);
    }

    /// Stores a notice for each target that subscribes to its event and that `selects` accepts.
    pub(crate) fn raise(
        &mut self,
        engine: &mut Control<'_>,
        notice: &Notice,
        selects: impl Fn(&Route) -> bool,
    ) {
        let Notices { routes, outbox, .. } = self;
        let subscribes = |route: &Route| {
            if notice.is_approval { route.wants_approvals() } else { route.events.contains(&notice.event) }
        };
        for (target, route) in routes.iter().filter(|(_, route)| subscribes(route) && selects(route)) {
            let mut notice = notice.clone();
            notice.output.take_if(|_| !route.output);
            outbox.push(engine, target, notice);
        }
    }

    /// Returns true if a hook or a target needs the tail of the task's output.
    pub fn wants_output(&self, engine: &Engine, task: &Task) -> bool {
        let mut routes = self
            .routes
            .values()
            .filter(|route| route.output || route.events.contains(&Event::Output))
            .peekable();
        let has_hook = |task: &Task| has_own_hook(&task.spec);
        has_hook(task)
            || engine.db().run_of(task).is_some_and(has_hook)
            || routes.peek().is_some() && {
                let scope = scope_of(engine, task);
                routes.any(|route| scope.is_in(route))
            }
    }

    /// Returns the number of undelivered notices of each target that has any.
    pub fn pending_notices(&self) -> BTreeMap<String, u64> {
        self.outbox.counts()
    }

    /// Returns the undelivered notices of a target, oldest first.
    pub fn notices_of(&self, target: &str) -> Vec<Notice> {
        self.outbox.of(target)
    }

    /// Deletes notices that were delivered, each given by its ID and its count. They remain for the `deferred` recipients, if any.
    pub fn notices_delivered(
        &mut self,
        engine: &mut Control<'_>,
        target: &str,
        delivered: &[(u64, u64)],
        deferred: &[u32],
    ) {
        for (id, count) in delivered {
            self.outbox.delivered(engine, target, *id, *count, deferred);
        }
    }
}

/// Returns a notice with the current time and without optional fields.
pub(crate) fn new_notice(engine: &Engine, event: Event, subject: String, reason: &str) -> Notice {
    Notice {
        id: 0,
        event,
        at_ms: engine.db().wall_ms(),
        count: 1,
        subject,
        reason: text::excerpt(reason, REASON_BYTES_MAX),
        task: None,
        schedule: None,
        job: None,
        service: None,
        node: None,
        output: None,
        condition: None,
        deferred: Vec::new(),
        merged_id: None,
        is_approval: false,
    }
}

/// Returns the scope of a task. A step has the scope of its run.
pub(crate) fn scope_of(engine: &Engine, task: &Task) -> Scope {
    let spec = &engine.db().run_of(task).unwrap_or(task).spec;
    Scope::of(spec, spec.origin.as_deref().map(|origin| &origin.schedule))
}

pub(crate) fn task_notice(engine: &Engine, event: Event, task: &Task, scope: &Scope, reason: &str) -> Notice {
    let name = || format!("task {}", label(task));
    let prefix = match (task.is_backfill(), task.is_repetition()) {
        (false, _) => "",
        (true, false) => "backfill of ",
        (true, true) => "repetition of ",
    };
    let series = scope.series().map(|series| format!("{prefix}{series}"));
    Notice {
        task: Some(task.id()),
        schedule: scope.schedule.clone(),
        job: scope.job.clone(),
        node: task.attempts.last().map(|attempt| attempt.node.clone()),
        ..new_notice(engine, event, series.unwrap_or_else(name), reason)
    }
}
