//! Determines from the connected workers whether a schedule is still in its application's code.
//!
//! A wrong pause loses work, so the rules are asymmetric. Any worker of the application prevents a pause by
//! declaring the schedule, or by sending no declaration. Only a *successor* can cause one: a worker of the
//! schedule's owner that has loaded the same entry point as the code that declared it. Another entry point
//! may import only some of the application's modules.
//!
//! The successor must also define the schedule's task. Otherwise, a deleted task looks exactly like a module
//! that only some workers import, while those are restarting or scaled to zero.

use clock::Instant;
use proto::worker::AppDeclaration;
use task_engine::{Deployment, Engine, Now};
use task_store::{Declaration, Schedule};

/// The relation between a schedule and the connected workers.
#[derive(Debug)]
pub(crate) enum Evidence<'a> {
    /// The schedule belongs to no application, or the application has no workers.
    None,
    /// A worker declares the schedule. The declaration is set if it comes from the schedule's owner.
    Declared(Option<&'a AppDeclaration>),
    /// The application has workers, and none of them declares the schedule.
    Omitted(Omission<'a>),
}

/// The workers of an application that omits a schedule.
#[derive(Debug)]
pub(crate) struct Omission<'a> {
    pub(crate) app: &'a str,
    pub(crate) successor: Option<Successor<'a>>,
    /// True if a worker runs tasks of the application without sending a declaration.
    pub(crate) has_older_worker: bool,
}

/// Another version of the code that has declared a schedule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Successor<'a> {
    pub(crate) app: &'a AppDeclaration,
    /// True if it defines the schedule's task. A declaration also lists the tasks of other queues.
    pub(crate) has_task: bool,
}

/// Compares a schedule with the declarations of the connected workers.
pub(crate) fn about<'a>(engine: &'a Engine, now: Now, schedule: &'a Schedule) -> Evidence<'a> {
    if schedule.configured || !schedule.spec.task.rules().worker {
        return Evidence::None;
    }
    declared(engine, schedule)
        .or_else(|| omission(engine, now, schedule).map(Evidence::Omitted))
        .unwrap_or(Evidence::None)
}

/// Returns the record for a schedule that `app` declares.
pub(crate) fn declaration_of(app: &AppDeclaration, schedule: &Schedule, is_staged: bool) -> Declaration {
    Declaration {
        app: app.name.clone(),
        entry_point: app.entry_point.clone(),
        digest: app.schedules_digest.clone(),
        may_pause: app.pause_undeclared,
        is_exclusive: schedule.declaration.as_ref().is_some_and(|stored| stored.is_exclusive),
        has_paused: false,
        is_staged,
    }
}

/// Returns the times at which workers of `app` that send no declaration have last connected.
pub(crate) fn older_workers<'a>(
    engine: &'a Engine,
    schedule: &'a Schedule,
    app: &'a str,
) -> impl Iterator<Item = Instant> {
    let deployments = engine.workers().deployments();
    let all = [app, &schedule.spec.task.kind].into_iter().flat_map(|it| deployments.without_declaration(it));
    all.filter(move |(it, _)| works_for(it, schedule, app)).map(|(_, joined)| joined)
}

fn declared<'a>(engine: &'a Engine, schedule: &Schedule) -> Option<Evidence<'a>> {
    let stored = schedule.declaration.as_deref();
    let mut evidence = None;
    let mut of_owner = None;
    for deployment in engine.workers().deployments().declaring(schedule.name()) {
        let Some(app) = &deployment.app else { continue };
        if is_owner(deployment, schedule) {
            // The record stays unchanged while any worker matches it, so that it does not alternate.
            if stored.is_some_and(|it| *it == declaration_of(app, schedule, it.is_staged)) {
                return Some(Evidence::Declared(Some(app)));
            }
            of_owner = of_owner.or(Some(app));
        } else if works_for(deployment, schedule, stored.map_or(&app.name, |stored| &stored.app)) {
            evidence = Some(Evidence::Declared(None));
        }
    }
    of_owner.map(|app| Evidence::Declared(Some(app))).or(evidence)
}

fn omission<'a>(engine: &'a Engine, now: Now, schedule: &'a Schedule) -> Option<Omission<'a>> {
    let deployments = engine.workers().deployments();
    let connected = |app: &str| {
        let all = deployments.of_app(app);
        all.filter(|(_, seen)| now.at.since(*seen) <= engine.workers().silence_max()).map(|(it, _)| it)
    };
    let kind = &schedule.spec.task.kind;
    let stored = schedule.declaration.as_deref();
    let app = match stored {
        Some(stored) => &*stored.app,
        // An older SDK may have declared it. Its name and its kind then begin with the application's name.
        None => kind
            .match_indices('.')
            .filter_map(|(end, _)| kind.get(..end))
            .rfind(|app| is_named_after(schedule, app) && connected(app).any(|it| is_owner(it, schedule)))?,
    };
    let has_task =
        |it: &Deployment| it.kinds.contains(kind) || it.app.iter().any(|app| app.other_kinds.contains(kind));
    let successors = connected(app).filter(|it| is_owner(it, schedule)).filter_map(|it| {
        let app = it.app.as_ref().filter(|app| stored.is_some_and(|it| it.entry_point == app.entry_point))?;
        Some(Successor { app, has_task: has_task(it) })
    });
    let successor = successors.max_by_key(|successor| successor.has_task);
    let has_older_worker = older_workers(engine, schedule, app).next().is_some();
    let is_rolled_back = has_older_worker && stored.is_some_and(|stored| stored.is_exclusive);
    // Workers that have nothing to do with the schedule reveal nothing while its own are scaled to zero.
    let is_omitted =
        successor.is_some() || stored.is_none() || is_rolled_back || connected(app).any(has_task);
    is_omitted.then_some(Omission { app, successor, has_older_worker })
}

/// Returns true if the workers have the rights of the schedule's owner, as all do without access rules.
fn is_owner(deployment: &Deployment, schedule: &Schedule) -> bool {
    deployment.principal.is_none() || deployment.principal == schedule.spec.task.owner
}

/// Returns true if the workers run the schedule's task, or any task of `app`.
fn works_for(deployment: &Deployment, schedule: &Schedule, app: &str) -> bool {
    deployment.kinds.iter().any(|kind| {
        *kind == schedule.spec.task.kind || kind.strip_prefix(app).is_some_and(|rest| rest.starts_with('.'))
    })
}

/// Returns true if the schedule has a name that the SDKs derive from `app`.
fn is_named_after(schedule: &Schedule, app: &str) -> bool {
    let prefix = app.to_ascii_lowercase().replace(['.', '_'], "-");
    schedule.name().as_str().strip_prefix(&prefix).is_some_and(|rest| rest.starts_with('-'))
}
